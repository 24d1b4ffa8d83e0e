//! The state that all parts of a simulation share: the seed, history, trace, violations and current
//! stage.

use crate::check::feed::Ledger;
use crate::client::SharedSession;
use crate::client::singleton::Instance;
use crate::history::History;
use sqlrep_env::Lock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

/// The names of the databases. Most simulations use only the first.
pub(crate) const DATABASES: [&str; 3] = ["default", "a", "b"];

pub(crate) const QUARANTINED: &str = "quarantined nodes";

/// The stage of a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Faults are injected while clients run.
    Faults,
    /// All faults have ended and clients still run. Every node must recover.
    Healed,
    /// Only one disk is faulty, and clients do nothing that stops other clients for long.
    DiskTrial,
    /// Clients finish their last writes, and then read all data once more on each node.
    Quiet,
}

/// The timeline in which the cluster committed a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lineage {
    Current,
    /// The state was discarded when the data directories were replaced with earlier copies (a
    /// *rewind*).
    Abandoned,
}

/// For each database and applied index, the checksum and the node that first reported it.
type Checksums = BTreeMap<(usize, u64), (u64, u64)>;

/// The recorded state of the cluster at the time its data directories were copied.
pub(crate) struct SavedWorld {
    leaders: BTreeMap<u64, u64>,
    checksums: Checksums,
    /// The length of the history, and the feed, of each database.
    databases: Vec<(usize, Ledger)>,
}

struct State {
    stage: Stage,
    now: Duration,
    trace: Vec<String>,
    problems: Vec<String>,
    counts: BTreeMap<&'static str, u64>,
    /// Whether a client has successfully created the tables.
    formed: bool,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    checksums: Checksums,
    /// The checksum that each node last reported for each database.
    latest: BTreeMap<(usize, u64), u64>,
    /// Sessions of each database that are waiting for another client to continue them.
    lent: [VecDeque<SharedSession>; DATABASES.len()],
    /// Whether a node's databases can be ahead of its applied index.
    has_lookahead: bool,
    /// The databases and checksums of the states from before a rewind.
    abandoned: BTreeSet<(usize, u64)>,
    load_began: bool,
    /// The starts of each database's singleton, in order.
    instances: [Vec<Instance>; DATABASES.len()],
    /// The machine whose singleton writes until its node leads.
    steady_writer: Option<u64>,
}

/// A handle to the shared state of a simulation, and to the history of one database.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) history: History,
    /// An index of [`DATABASES`].
    pub(crate) database: usize,
    histories: [History; DATABASES.len()],
    state: Arc<Lock<State>>,
    values: Arc<AtomicU64>,
    feeds: Arc<[Lock<Ledger>; DATABASES.len()]>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let histories: [History; DATABASES.len()] = Default::default();
        Self {
            seed,
            history: histories[0].clone(),
            database: 0,
            histories,
            state: Arc::new(Lock::new(State {
                stage: Stage::Faults,
                now: Duration::ZERO,
                trace: Vec::new(),
                problems: Vec::new(),
                counts: BTreeMap::new(),
                formed: false,
                leaders: BTreeMap::new(),
                checksums: BTreeMap::new(),
                latest: BTreeMap::new(),
                lent: Default::default(),
                has_lookahead: false,
                abandoned: BTreeSet::new(),
                load_began: false,
                instances: Default::default(),
                steady_writer: None,
            })),
            values: Arc::default(),
            feeds: Arc::default(),
        }
    }

    /// Returns the handles of the first `count` databases.
    pub(crate) fn databases(&self, count: usize) -> impl Iterator<Item = Self> {
        (0..count).map(|database| Self {
            history: self.histories[database].clone(),
            database,
            ..self.clone()
        })
    }

    pub(crate) const fn name(&self) -> &'static str {
        DATABASES[self.database]
    }

    pub(crate) fn expect_lookahead(&self) {
        self.state.lock().has_lookahead = true;
    }

    pub(crate) fn with_instances<T>(&self, access: impl FnOnce(&mut Vec<Instance>) -> T) -> T {
        access(&mut self.state.lock().instances[self.database])
    }

    pub(crate) fn steady_writer(&self) -> Option<u64> {
        self.state.lock().steady_writer
    }

    pub(crate) fn set_steady_writer(&self, machine: Option<u64>) {
        self.state.lock().steady_writer = machine;
    }

    pub(crate) fn has_quarantined(&self) -> bool {
        self.state.lock().counts.contains_key(QUARANTINED)
    }

    /// Returns what the consumers of the change feed have seen.
    pub(crate) fn feed(&self) -> MutexGuard<'_, Ledger> {
        self.feeds[self.database].lock()
    }

    /// Returns the simulated time: the exact time on a turmoil host, and the time of the current
    /// tick elsewhere.
    pub(crate) fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| self.state.lock().now)
    }

    /// Sets the time that code outside the hosts sees.
    pub(crate) fn set_now(&self, now: Duration) {
        self.state.lock().now = now;
    }

    pub(crate) fn stage(&self) -> Stage {
        self.state.lock().stage
    }

    pub(crate) fn begin(&self, stage: Stage) {
        self.state.lock().stage = stage;
        self.note(format_args!("stage {stage:?}"));
    }

    /// Returns whether the cluster has served at least one request.
    pub(crate) fn formed(&self) -> bool {
        self.state.lock().formed
    }

    pub(crate) fn set_formed(&self) {
        self.state.lock().formed = true;
    }

    /// Returns a number that is unique within the simulation.
    pub(crate) fn unique(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Offers a session to the next client that is ready for one.
    pub(crate) fn lend(&self, session: SharedSession) {
        self.state.lock().lent[self.database].push_back(session);
    }

    /// Takes a session that another client has offered.
    pub(crate) fn borrow(&self) -> Option<SharedSession> {
        self.state.lock().lent[self.database].pop_front()
    }

    /// Adds a line to the trace.
    pub(crate) fn note(&self, what: impl Display) {
        let line = format!("{:>10.3} {what}", self.now().as_secs_f64() * 1e3);
        tracing::debug!(target: "sim", "{line}");
        self.state.lock().trace.push(line);
    }

    /// Records a violated guarantee.
    pub(crate) fn problem(&self, what: impl Display) {
        let what = match self.database {
            0 => what.to_string(),
            _ => format!("database {}: {what}", self.name()),
        };
        self.note(format_args!("PROBLEM {what}"));
        self.state.lock().problems.push(what);
    }

    /// Increments an event counter of the report.
    pub(crate) fn count(&self, what: &'static str) {
        *self.state.lock().counts.entry(what).or_default() += 1;
    }

    /// Records the leader of a term, and checks that no term has two leaders.
    pub(crate) fn leads(&self, node: u64, term: u64) {
        let known = *self.state.lock().leaders.entry(term).or_insert(node);
        if known != node {
            self.problem(format_args!(
                "nodes {known} and {node} were both leader in term {term}"
            ));
        }
    }

    pub(crate) fn has_leader_after(&self, term: u64) -> bool {
        self.state.lock().leaders.range(term + 1..).next().is_some()
    }

    /// Returns whether more than one node has been the leader.
    pub(crate) fn has_failed_over(&self) -> bool {
        let leaders = &self.state.lock().leaders;
        leaders.values().min() != leaders.values().max()
    }

    /// Records a node's checksum at an index, and checks that all nodes agree. With the lookahead,
    /// the index is unknown, and the comparison is left to the nodes and to the final checks.
    pub(crate) fn checksum(&self, node: u64, index: u64, checksum: u64) {
        let index = if self.state.lock().has_lookahead {
            checksum
        } else {
            index
        };
        self.state
            .lock()
            .latest
            .insert((self.database, node), checksum);
        let known = *self
            .state
            .lock()
            .checksums
            .entry((self.database, index))
            .or_insert((checksum, node));
        if known.0 != checksum {
            let (theirs, other) = known;
            self.problem(format_args!(
                "checksum mismatch at index {index}: node {node} has {checksum:016x}, node \
                 {other} has {theirs:016x}"
            ));
        }
    }

    pub(crate) fn latest_checksum(&self, node: u64) -> Option<u64> {
        self.state
            .lock()
            .latest
            .get(&(self.database, node))
            .copied()
    }

    /// Returns the timeline of the state with this checksum, or `None` if no node ever applied such
    /// a state.
    pub(crate) fn lineage(&self, checksum: u64) -> Option<Lineage> {
        let state = self.state.lock();
        let mut own = (state.checksums).range((self.database, 0)..(self.database + 1, 0));
        if own.any(|(_, known)| known.0 == checksum) {
            return Some(Lineage::Current);
        }
        let is_abandoned = state.abandoned.contains(&(self.database, checksum));
        is_abandoned.then_some(Lineage::Abandoned)
    }

    pub(crate) fn save(&self) -> SavedWorld {
        let (state, save) = (self.state.lock(), |it: Self| {
            (it.history.len(), it.feed().clone())
        });
        SavedWorld {
            leaders: state.leaders.clone(),
            checksums: state.checksums.clone(),
            databases: self.databases(DATABASES.len()).map(save).collect(),
        }
    }

    /// Forgets the terms and log indexes recorded since `saved`, because the rewound cluster will
    /// use them again.
    pub(crate) fn rewind(&self, saved: SavedWorld) {
        self.state.lock().instances = Default::default();
        for (world, (calls, feed)) in self.databases(DATABASES.len()).zip(saved.databases) {
            world.history.rewind(calls);
            *world.feed() = feed;
        }
        let mut state = self.state.lock();
        state.leaders = saved.leaders;
        let abandoned = std::mem::replace(&mut state.checksums, saved.checksums);
        state.abandoned = abandoned
            .into_iter()
            .map(|(at, known)| (at.0, known.0))
            .collect();
    }

    /// Announces that a load is about to begin, so that a fault can target it.
    pub(crate) fn announce_load(&self) {
        self.state.lock().load_began = true;
    }

    /// Returns whether a load was announced since the last call.
    pub(crate) fn take_load_announcement(&self) -> bool {
        std::mem::take(&mut self.state.lock().load_began)
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.state.lock().problems.clone()
    }

    pub(crate) fn trace(&self) -> Vec<String> {
        self.state.lock().trace.clone()
    }

    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.state.lock().counts.clone()
    }
}
