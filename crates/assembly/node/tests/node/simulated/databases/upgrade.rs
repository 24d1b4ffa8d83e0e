//! Upgrades to another SQLite in statement mode, under writes. A node that is limited to
//! `Rules::V10` stands for the earlier release.

use super::{assert_equal, open, start, sum, sum_at, try_write};
use crate::simulated::mode::test_in_mode;
use crate::simulated::world::{LIMIT, World, simulated};
use sqlrep_core::{ReadLevel, Retry};
use sqlrep_disk::Loss;
use sqlrep_node::Node;
use sqlrep_service::Role;
use sqlrep_sql::Rules;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const NAMES: [&str; 2] = ["default", "named"];

#[derive(Default)]
struct Outcomes {
    acknowledged: AtomicI64,
    unknown: AtomicI64,
}

/// A cluster in which a client of each running node writes to each database.
struct Busy {
    world: World,
    nodes: Vec<Option<Node>>,
    writers: Vec<JoinSet<()>>,
    outcomes: Arc<Outcomes>,
}

impl Busy {
    async fn start(seed: u64, size: u64, rules: Rules) -> Self {
        let mut world = World::with_size(seed, size);
        world.rules_max = rules;
        world.network.set_latency(Duration::from_millis(1));
        let nodes = start(&mut world, &NAMES).await;
        let mut busy = Self {
            world,
            writers: nodes.iter().map(|_| JoinSet::new()).collect(),
            nodes: nodes.into_iter().map(Some).collect(),
            outcomes: Arc::default(),
        };
        for at in 0..busy.nodes.len() {
            busy.write_through(at).await;
        }
        busy.wait_for_writes().await;
        busy
    }

    fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().unwrap()
    }

    fn leader(&self) -> Option<usize> {
        let leads = |node: &Node| node.status().role == Role::Leader;
        (self.nodes.iter()).position(|node| node.as_ref().is_some_and(leads))
    }

    fn acknowledged(&self) -> i64 {
        self.outcomes.acknowledged.load(SeqCst)
    }

    async fn write_through(&mut self, at: usize) {
        for name in NAMES {
            let database = open(self.node(at), name).await;
            let outcomes = self.outcomes.clone();
            self.writers[at].spawn(async move {
                loop {
                    // The task may be aborted during the write.
                    outcomes.unknown.fetch_add(1, SeqCst);
                    let written = try_write(&database, "INSERT INTO t (x) VALUES (1)").await;
                    let is_unknown = matches!(&written, Err(it) if it.retry() == Retry::Ambiguous);
                    outcomes.unknown.fetch_sub((!is_unknown).into(), SeqCst);
                    (outcomes.acknowledged).fetch_add(written.is_ok().into(), SeqCst);
                    sleep(Duration::from_millis(40)).await;
                }
            });
        }
    }

    async fn wait_for_writes(&self) {
        let wanted = self.acknowledged() + 20;
        let written = async {
            while self.acknowledged() < wanted {
                sleep(Duration::from_millis(7)).await;
            }
        };
        timeout(LIMIT, written).await.expect("writes must continue");
    }

    async fn stop(&mut self, at: usize) {
        Box::pin(self.nodes[at].take().unwrap().stop()).await;
        self.writers[at].shutdown().await;
    }

    async fn crash(&mut self, at: usize) {
        self.world.power_loss(at, Loss::Everything);
        self.writers[at].shutdown().await;
        self.nodes[at] = None;
    }

    async fn launch(&mut self, at: usize, rules: Rules) {
        self.world.rules_max = rules;
        self.nodes[at] = Some(self.world.start_one(at).await.unwrap());
    }

    /// Starts three nodes of the earlier release, and upgrades the first two.
    async fn with_upgraded_majority() -> Self {
        let mut busy = Self::start(1, 3, Rules::V10).await;
        for at in 0..2 {
            busy.stop(at).await;
            busy.restart(at, Rules::default()).await;
        }
        busy
    }

    async fn restart(&mut self, at: usize, rules: Rules) {
        self.launch(at, rules).await;
        Box::pin(self.node(at).ready(LIMIT)).await.unwrap();
        self.write_through(at).await;
    }

    /// Returns the number of rows that one node has by itself.
    async fn local_rows(&self, at: usize) -> i64 {
        let mut rows = 0;
        for name in NAMES {
            rows += sum_at(&open(self.node(at), name).await, ReadLevel::None).await;
        }
        rows
    }

    async fn check_rows(mut self) {
        for at in 0..self.nodes.len() {
            Box::pin(self.node(at).ready(LIMIT)).await.unwrap();
        }
        self.wait_for_writes().await;
        self.writers.clear();
        sleep(Duration::from_secs(5)).await;
        let least = self.acknowledged();
        let most = least + self.outcomes.unknown.load(SeqCst);
        let nodes = Vec::from_iter(self.nodes.into_iter().flatten());
        let rows = sum(&nodes, NAMES[0]).await + sum(&nodes, NAMES[1]).await;
        assert!((least..=most).contains(&rows), "{least} {rows} {most}");
        assert_equal(&nodes).await;
    }
}

/// Rule 32: once the node that completes the majority is ready, no result exists only on a node of
/// the earlier release.
fn an_upgraded_majority_has_all_results_before_it_is_ready() {
    for (seed, size) in [(1, 3), (2, 3), (3, 3), (4, 5), (5, 5)] {
        simulated(async || {
            let mut busy = Busy::start(seed, size, Rules::V10).await;
            let size = busy.nodes.len();
            for at in 0..size {
                match (at + usize::try_from(seed).unwrap()) % 2 {
                    0 => busy.stop(at).await,
                    _ => busy.crash(at).await,
                }
                busy.restart(at, Rules::default()).await;
                if at < size / 2 {
                    busy.wait_for_writes().await;
                    let least = busy.acknowledged();
                    Box::pin(busy.node(at).ready(LIMIT)).await.unwrap();
                    assert!(busy.local_rows(at).await >= least, "seed {seed}");
                } else if at < size - 1 {
                    let rows = busy.local_rows(at).await;
                    sleep(Duration::from_secs(3)).await;
                    assert!(busy.acknowledged() <= rows, "seed {seed}");
                    assert_eq!(busy.local_rows(size - 1).await, rows, "seed {seed}");
                }
            }
            busy.check_rows().await;
        });
    }
}

fn a_crash_at_any_time_of_the_switch_only_delays_it() {
    for (seed, victim) in (0..12).zip((0..3).cycle()) {
        simulated(async || {
            let mut busy = Busy::start(seed, 3, Rules::V10).await;
            busy.stop(0).await;
            busy.restart(0, Rules::default()).await;
            busy.stop(1).await;
            busy.launch(1, Rules::default()).await;
            sleep(Duration::from_millis(seed * 130)).await;
            busy.crash(victim).await;
            sleep(Duration::from_millis(seed % 2 * 3000)).await;
            let rules = [Rules::default(), Rules::default(), Rules::V10][victim];
            busy.restart(victim, rules).await;
            Box::pin(busy.node(1).ready(LIMIT)).await.unwrap();
            assert!(busy.local_rows(1).await >= busy.acknowledged());
            busy.crash(2).await;
            busy.restart(2, Rules::default()).await;
            busy.check_rows().await;
        });
    }
}

fn writes_resume_if_the_upgraded_majority_is_rolled_back() {
    simulated(async || {
        let mut busy = Busy::with_upgraded_majority().await;
        let problems = busy.node(1).admin().monitor().unwrap().own_problems();
        let expected = "node 3 has an earlier SQLite; writes wait until it is upgraded or removed";
        assert!(problems.iter().any(|it| it.message == expected));
        let follower = 1 - busy.leader().unwrap();
        busy.stop(follower).await;
        busy.restart(follower, Rules::V10).await;
        busy.check_rows().await;
    });
}

fn writes_resume_if_the_last_earlier_node_is_removed() {
    simulated(async || {
        let mut busy = Busy::with_upgraded_majority().await;
        let last = busy.node(2).id();
        busy.crash(2).await;
        busy.node(0).admin().remove(last, LIMIT).await.unwrap();
        busy.nodes.pop();
        busy.check_rows().await;
    });
}

/// Rule 32: the missing voter may have results that the others could only compute differently.
fn entries_are_replayed_only_if_no_voter_has_their_results() {
    simulated(async || {
        let mut busy = Busy::start(1, 3, Rules::V10).await;
        for at in 0..3 {
            busy.crash(at).await;
        }
        for at in 0..2 {
            busy.launch(at, Rules::default()).await;
        }
        let ready = Box::pin(busy.node(0).ready(Duration::from_secs(10))).await;
        assert!(ready.is_err());
        let problems = busy.node(0).admin().monitor().unwrap().own_problems();
        assert!((problems.iter()).any(|it| it.message.contains("may exist only on node 3")));
        let missing = sqlrep_core::NodeId::new(3).unwrap();
        let removed = busy.node(0).admin().remove(missing, LIMIT).await;
        assert!(removed.unwrap_err().to_string().contains("only on node 3"));
        busy.restart(2, Rules::default()).await;
        busy.check_rows().await;
    });
}

/// A node that stops well before the others lacks their later writes, so it catches up.
fn nodes_that_stop_together_leave_nothing_to_replay() {
    for seed in 0..24 {
        simulated(async || {
            let mut busy = Busy::start(seed, 3, Rules::default()).await;
            let latency = Duration::from_millis(1 + seed % 4 * 4);
            busy.world.network.set_latency(latency);
            busy.wait_for_writes().await;
            let spacing = seed.saturating_sub(8) * 2;
            let nodes = (0..).zip(&mut busy.nodes).map(async |(at, node)| {
                sleep(Duration::from_millis((seed + at) % 3 * spacing)).await;
                Box::pin(node.take().unwrap().stop()).await;
            });
            futures_util::future::join_all(nodes).await;
            busy.writers.iter_mut().for_each(JoinSet::abort_all);

            // A node that starts alone shows only what its checkpoint has.
            let mut stored = Vec::new();
            for at in 0..3 {
                busy.launch(at, Rules::default()).await;
                stored.push(busy.local_rows(at).await);
                busy.crash(at).await;
            }
            let nodes = busy.world.ready().await;
            let rows = sum(&nodes, NAMES[0]).await + sum(&nodes, NAMES[1]).await;
            let complete = stored.iter().filter(|it| **it == rows).count();
            let least = if spacing == 0 { 3 } else { 2 };
            assert!(complete >= least, "seed {seed}: {stored:?} of {rows}");
        });
    }
}

/// A node that starts alone can't commit, so it shows only what its checkpoint has.
fn a_graceful_stop_of_all_nodes_leaves_nothing_to_replay() {
    for (seed, size) in [(1, 1), (2, 3), (3, 3), (4, 3), (5, 5)] {
        simulated(async || {
            let mut busy = Busy::start(seed, size, Rules::default()).await;
            let last = busy.nodes.len() - 1;
            for at in 0..last {
                busy.stop(at).await;
            }
            let node = busy.nodes[last].take().unwrap();
            Box::pin(node.retire()).await;
            let applied = node.status().log.applied;
            Box::pin(node.stop()).await;
            busy.writers.clear();
            busy.launch(last, Rules::default()).await;
            assert_eq!(busy.node(last).status().log.durable, applied, "seed {seed}");
        });
    }
}

test_in_mode!(
    statement, Statement:
    an_upgraded_majority_has_all_results_before_it_is_ready,
    a_crash_at_any_time_of_the_switch_only_delays_it,
    writes_resume_if_the_upgraded_majority_is_rolled_back,
    writes_resume_if_the_last_earlier_node_is_removed,
    entries_are_replayed_only_if_no_voter_has_their_results,
    a_graceful_stop_of_all_nodes_leaves_nothing_to_replay,
    nodes_that_stop_together_leave_nothing_to_replay,
);
