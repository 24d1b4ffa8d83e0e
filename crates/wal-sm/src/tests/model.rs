//! A randomized model test with three state machines and one log. Leaders change, proposals are
//! lost, page sets are split and abandoned, and nodes crash, install snapshots and restart epochs.
//! The model predicts which sets are accepted and what every node contains after every entry.
//! In half of the scenarios, the first entry turns the change feed on.

use super::fixture::{Entry, Fixture, Payload, id};
use crate::body::Body;
use crate::{PageEpoch, PageSet, Tail};
use proptest::prelude::*;
use sqlrep_core::{Applied, Epoch, Sealed, Step};
use sqlrep_disk::Loss;
use sqlrep_sql::{Outcome, Request};
use sqlrep_state_machine::RecordedChanges;
use std::collections::{BTreeMap, VecDeque};

const NODES: usize = 3;

/// The IDs of rows inserted into `t`. Each request inserts its own sequence number.
type Ids = Vec<i64>;

struct Leadership {
    node: usize,
    term: u64,
    epoch: PageEpoch,
    /// Ids inserted since the last seal.
    open: Ids,
}

/// A sealed set and its next part to be appended. Each later part is encoded once the previous part
/// is in the log.
struct Pending {
    term: u64,
    epoch: u64,
    next: Sealed,
}

/// The state that every node must have after an entry.
#[derive(Clone, Default)]
struct Expected {
    tail: Option<Tail>,
    /// The partly applied set and its next expected part.
    staged: Option<(Tail, u32)>,
    ids: Ids,
}

struct World {
    nodes: Vec<Fixture>,
    log: Vec<Entry>,
    term: u64,
    epochs: u64,
    next: i64,
    leadership: Option<Leadership>,
    pending: VecDeque<Pending>,
    /// The IDs that each set inserts, keyed by the set's identifier.
    sets: BTreeMap<(u64, u64, u64), Ids>,
    /// The expected state after each entry.
    expected: Vec<Expected>,
    rejected: u32,
    parted: u32,
    /// The events of each entry, from the first node that applied it. `None` if the feed is off.
    changes: Option<RecordedChanges>,
    /// Whether a node has ever installed a snapshot, and may therefore lack events.
    has_installed: [bool; NODES],
}

fn name(tail: &Tail) -> (u64, u64, u64) {
    (tail.term.0, tail.epoch, tail.sequence)
}

impl World {
    fn new(captures: bool) -> Self {
        Self {
            nodes: (1..=NODES as u64).map(Fixture::new).collect(),
            log: Vec::new(),
            term: 0,
            epochs: 0,
            next: 1,
            leadership: None,
            pending: VecDeque::new(),
            sets: BTreeMap::new(),
            expected: vec![Expected::default()],
            rejected: 0,
            parted: 0,
            changes: captures.then(RecordedChanges::default),
            has_installed: [false; NODES],
        }
    }

    /// Appends an entry and computes its expected effect from the acceptance rule alone.
    fn append(&mut self, term: u64, payload: Payload) {
        let mut next = self.expected.last().unwrap().clone();
        if next.staged.is_some_and(|(tail, _)| tail.term.0 < term) {
            next.staged = None;
        }
        if let Payload::Set(body) = &payload {
            let (header, part) = PageSet::decode_header(&Body::decode(body).unwrap().part).unwrap();
            let due = match next.staged.take() {
                Some((tail, due)) if tail == header.tail && part.number == due => true,
                _ => {
                    part.number == 1
                        && Tail::accepts(
                            next.tail,
                            header.predecessor,
                            header.tail.term,
                            id(term, 0).term,
                        )
                }
            };
            if due && part.number == part.of {
                next.tail = Some(header.tail);
                next.ids.extend(&self.sets[&name(&header.tail)]);
            } else if due {
                next.staged = Some((header.tail, part.number + 1));
                self.parted += 1;
            } else {
                self.rejected += 1;
            }
        }
        self.log
            .push((id(term, self.log.len() as u64 + 1), payload));
        self.expected.push(next);
    }

    /// Applies the next entry on a node and checks the result against the model.
    fn apply(&mut self, node: usize) {
        let at = self.nodes[node].applied();
        let Some(entry) = self.log.get(at).cloned() else {
            return;
        };
        let foreign = |led: &Leadership| led.node == node && led.term != entry.0.term.0;
        if self.leadership.as_ref().is_some_and(foreign) {
            self.leadership = None;
        }
        if at == 0 {
            let replica = self.nodes[node].machine.replica();
            replica.set_change_feed(self.changes.is_some());
        }
        let effect = self.nodes[node].apply(&entry);
        if let Some(changes) = self.changes.as_mut().filter(|_| at > 0) {
            let (index, recorded) = (entry.0.index.0, self.nodes[node].sink.recorded());
            let own = &recorded.entries[&index];
            assert_eq!(changes.entries.entry(index).or_insert(own.clone()), own);
        }
        let (before, after) = (&self.expected[at], &self.expected[at + 1]);
        match effect {
            None => {}
            Some(Applied::Accepted) => assert_ne!(before.tail, after.tail),
            Some(Applied::Part) => assert!(after.staged.is_some()),
            Some(Applied::Refused) => {
                assert_eq!(before.tail, after.tail);
                assert!(after.staged.is_none());
            }
            Some(Applied::Replies(_)) => {
                panic!("page mode must not execute requests while applying")
            }
        }
        self.assert_matches_model(node, at + 1);
    }

    fn assert_matches_model(&self, node: usize, at: usize) {
        let mut ids = self.expected[at].ids.clone();
        ids.sort_unstable();
        assert_eq!(
            self.nodes[node].numbers("SELECT id FROM t ORDER BY id"),
            ids
        );
    }

    fn apply_all(&mut self, node: usize) {
        while self.nodes[node].applied() < self.log.len() {
            self.apply(node);
        }
    }

    /// Elects `node`, which appends a blank entry, applies its whole log and then starts an epoch.
    fn elect(&mut self, node: usize) {
        self.leadership = None;
        self.term += 1;
        self.append(self.term, Payload::Blank);
        self.apply_all(node);
        self.lead(node);
    }

    /// Starts a new epoch in the same term. Like the real proposer, it first settles all earlier
    /// proposals: each is either committed or never will be.
    fn lead(&mut self, node: usize) {
        while self.epochs.is_multiple_of(2) && !self.pending.is_empty() {
            self.commit();
        }
        self.pending.clear();
        self.apply_all(node);
        self.epochs += 1;
        let (epoch, _) = self.nodes[node].lead(self.term, self.epochs);
        self.leadership = Some(Leadership {
            node,
            term: self.term,
            epoch,
            open: Vec::new(),
        });
    }

    fn run(&mut self, kind: u8) {
        if self.is_split() {
            return;
        }
        let Some(led) = &mut self.leadership else {
            return;
        };
        let number = self.next;
        self.next += 1;
        let insert = format!("INSERT INTO t VALUES ({number}, randomblob(abs(random() % 300)))");
        let statements: &[&str] = match kind {
            0 => &[
                "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, x)",
                &insert,
            ],
            1 => &[
                "UPDATE t SET x = randomblob(50) WHERE id % 3 = random() % 3",
                &insert,
            ],
            2 => &["INSERT INTO nowhere VALUES (1)", &insert],
            3 => &[
                "CREATE TABLE IF NOT EXISTS big (x)",
                "INSERT INTO big VALUES (randomblob(70000))",
                &insert,
            ],
            4 => &["DELETE FROM big", "DROP TABLE IF EXISTS big", &insert],
            _ => &[&insert],
        };
        let mut request = Request {
            statements: statements
                .iter()
                .map(|sql| sqlrep_sql::Statement::text(*sql))
                .collect(),
            ..Request::default()
        };
        if kind == 5 {
            request = Request::execute("VACUUM");
        }
        let done = match led.epoch.run(request) {
            Step::Executed { reply, .. } | Step::Answered(reply) => {
                matches!(reply.outcomes.last(), Some(Outcome::Written(_)))
            }
            step => panic!("{step:?}"),
        };
        if done && kind != 5 {
            led.open.push(number);
        }
    }

    fn seal(&mut self) {
        if self.is_split() {
            return;
        }
        let Some(led) = &mut self.leadership else {
            return;
        };
        let sealed = led.epoch.seal();
        let ids = std::mem::take(&mut led.open);
        let Some(next) = sealed else {
            assert_eq!(ids, []);
            return;
        };
        let (header, _) = PageSet::decode_header(&Body::decode(&next.body).unwrap().part).unwrap();
        self.sets.insert(name(&header.tail), ids);
        let (term, epoch) = (led.term, self.epochs);
        self.pending.push_back(Pending { term, epoch, next });
    }

    /// Returns whether the leader's newest set has parts left to encode. The leader accepts no
    /// other work until that set is complete.
    fn is_split(&self) -> bool {
        let newest = self.pending.back();
        let split = newest.is_some_and(|set| set.epoch == self.epochs && set.next.parts_left > 0);
        split && self.leadership.is_some()
    }

    /// Appends the next pending part, unless the log already contains entries of a later term.
    fn commit(&mut self) {
        let newest = self.log.last().map_or(0, |(id, _)| id.term.0);
        self.pending.retain(|pending| pending.term >= newest);
        let Some(pending) = self.pending.front_mut() else {
            return;
        };
        let (term, part) = (pending.term, pending.next.clone());
        // An epoch that has ended encodes no further parts.
        let led = self.leadership.as_mut();
        let led = led.filter(|_| pending.epoch == self.epochs && part.parts_left > 0);
        match led.map(|led| led.epoch.next_part().unwrap()) {
            Some(next) => pending.next = next,
            None => drop(self.pending.pop_front()),
        }
        self.append(term, Payload::Set(part.body));
    }

    /// Drops the next proposal and the rest of its set, as if Raft had rejected it. Later proposals
    /// may still commit.
    fn lose(&mut self) {
        if self.pending.pop_front().is_some() {
            self.leadership = None;
        }
    }

    fn crash(&mut self, node: usize, seed: u64) {
        if self.leadership.as_ref().is_some_and(|led| led.node == node) {
            self.leadership = None;
        }
        self.nodes[node] = self.nodes[node].crashed(Loss::Random { seed });
        self.assert_matches_model(node, self.nodes[node].applied());
    }

    fn install(&mut self, node: usize, from: usize) {
        let leads = self.leadership.as_ref().is_some_and(|led| led.node == node);
        if node != from && !leads {
            self.nodes[node].install(&self.nodes[from]);
            self.has_installed[node] = true;
            self.assert_matches_model(node, self.nodes[node].applied());
        }
    }

    fn step(&mut self, kind: u8, random: u64) {
        let node = node_index(random);
        match kind {
            0..=24 => self.run((random % 12) as u8),
            25..=49 => self.seal(),
            50..=62 => self.commit(),
            63..=82 => self.apply(node),
            83..=87 => self.lose(),
            88..=90 => self.elect(node),
            91..=92 => self.leadership = None,
            93..=94 => {
                // The same leader starts a new epoch.
                if let Some(led) = self.leadership.take() {
                    drop(led.epoch);
                    self.lead(led.node);
                }
            }
            95..=96 => self.nodes[node].checkpoint(),
            97..=98 => self.crash(node, random),
            _ => self.install(node, node_index(random / 7)),
        }
    }

    /// Applies the whole log on all nodes and asserts that they are equal.
    fn end(&mut self) {
        self.elect(0);
        self.run(0);
        self.seal();
        while !self.pending.is_empty() {
            self.commit();
        }
        self.leadership = None;
        for node in 0..NODES {
            self.apply_all(node);
        }
        if let Some(changes) = &self.changes {
            changes
                .check_reproduces(self.nodes[0].machine.replica())
                .unwrap();
            for (fixture, has_installed) in self.nodes.iter().zip(self.has_installed) {
                let recorded = fixture.sink.recorded();
                assert_eq!(recorded.since, Some(1));
                assert!(has_installed || recorded.entries == changes.entries);
            }
        }
        let first = self.nodes[0].pages();
        for fixture in &self.nodes {
            assert!(
                fixture.pages() == first,
                "the databases must be byte-identical"
            );
            assert_eq!(fixture.machine.checksum_mismatches(), 0);
            assert_eq!(
                fixture.rows("PRAGMA integrity_check").unwrap(),
                [[sqlrep_sql::Value::Text("ok".to_owned())]]
            );
        }
    }
}

/// Maps a random number to a node index.
fn node_index(random: u64) -> usize {
    usize::try_from(random % NODES as u64).expect("a node index is below 3")
}

fn run_scenario(steps: &[(u8, u64)]) -> World {
    let mut world = World::new(steps[0].1.is_multiple_of(2));
    world.elect(0);
    world.run(0);
    world.seal();
    world.commit();
    for (kind, random) in steps {
        world.step(*kind, *random);
    }
    world.end();
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// Rules 22 to 26: despite leader changes, aborts at any point, split sets, lost proposals,
    /// crashes and snapshots, every node contains a committed prefix after every entry, and all
    /// nodes end up equal.
    #[test]
    fn nodes_match_the_model(
        steps in proptest::collection::vec((0u8..100, any::<u64>()), 60..160),
    ) {
        run_scenario(&steps);
    }
}

/// Checks that the random scenarios actually include rejected and split sets.
#[test]
fn scenarios_include_rejections_and_split_sets() {
    use sqlrep_env::{Entropy, SimulatedEntropy};
    let entropy = SimulatedEntropy::new(7);
    let (mut rejected, mut parted) = (0, 0);
    for _ in 0..40 {
        let steps: Vec<(u8, u64)> = (0..150)
            .map(|_| ((entropy.next() % 100) as u8, entropy.next()))
            .collect();
        let world = run_scenario(&steps);
        rejected += world.rejected;
        parted += world.parted;
    }
    assert!(
        rejected >= 5 && parted >= 10,
        "{rejected} rejected sets, {parted} parts"
    );
}
