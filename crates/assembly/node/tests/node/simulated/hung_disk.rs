//! Rule 52: a leader whose disk hangs reports the problem and passes the leadership on.

use super::mode::test_in_both_modes;
use super::sessions::{assert_same_state, leader, start_with_rows};
use super::world::{LIMIT, World, rows, simulated, write};
use sqlrep_core::{NodeId, ReadLevel, WriteError};
use sqlrep_env::{Executor, Turn, Wake, Worker};
use sqlrep_node::{Node, NodeOptions};
use sqlrep_service::{Role, WriteOptions};
use sqlrep_sql::Request;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const INSERT: &str = "INSERT INTO t (x) VALUES (1)";

/// The workers of one node that make no progress.
#[derive(Clone, Copy)]
struct Hang {
    node: NodeId,
    workers: &'static [&'static str],
}

thread_local! {
    static HANG: Cell<Option<Hang>> = const { Cell::new(None) };
}

struct HangingExecutor {
    node: NodeId,
    inner: Arc<dyn Executor>,
}

struct HangingWorker {
    node: NodeId,
    name: &'static str,
    inner: Box<dyn Worker>,
}

impl Executor for HangingExecutor {
    fn start(&self, name: &'static str, inner: Box<dyn Worker>) -> Arc<dyn Wake> {
        let node = self.node;
        let worker = HangingWorker { node, name, inner };
        self.inner.start(name, Box::new(worker))
    }
}

impl Worker for HangingWorker {
    fn turn(&mut self) -> Turn {
        match HANG.get() {
            Some(hang) if hang.node == self.node && hang.workers.contains(&self.name) => {
                Turn::After(SECOND / 20)
            }
            _ => self.inner.turn(),
        }
    }
}

fn allow_hangs(id: u64, options: &mut NodeOptions) {
    let env = &mut options.platform.as_mut().unwrap().env;
    env.executor = Arc::new(HangingExecutor {
        node: NodeId::new(id).unwrap(),
        inner: env.executor.clone(),
    });
}

async fn is_ready(node: &Node) -> bool {
    let health = node.admin().health(false, SECOND).await;
    health.leader && health.store
}

/// Returns the kinds of the problems that `observer` reports for `node`.
async fn problems(observer: &Node, node: &Node) -> Vec<String> {
    let gathered = observer.admin().monitor().unwrap().problems().await;
    let all = gathered.items.into_iter();
    let own = all.filter(|(id, _)| *id == node.id().name());
    own.map(|(_, problem)| problem.kind).collect()
}

async fn assert_cluster_survives(workers: &'static [&'static str]) {
    let mut world = World::new(52);
    world.configure = allow_hangs;
    let nodes = start_with_rows(&mut world).await;
    let hung = &nodes[leader(&nodes)];
    let other = &nodes[(leader(&nodes) + 1) % 3];
    let node = hung.id();
    HANG.set(Some(Hang { node, workers }));

    let began = Instant::now();
    while began.elapsed() < 8 * SECOND {
        write(other, INSERT.to_owned()).await;
        sleep(SECOND / 10).await;
    }
    assert!(began.elapsed() < 10 * SECOND, "{:?}", began.elapsed());
    let status = hung.status();
    assert_eq!((status.role, status.leader), (Role::Follower, None));
    assert!(!is_ready(hung).await);
    assert_eq!(problems(other, hung).await, ["disk_stalled"]);

    let began = Instant::now();
    let database = hung.database();
    let rejected = database.execute(Request::execute(INSERT), WriteOptions::default());
    let error = rejected.await.unwrap_err();
    assert_eq!(error, WriteError::NotLeader { leader: None });
    for level in [ReadLevel::Weak, ReadLevel::Linearizable, ReadLevel::Strong] {
        assert_eq!(rows(hung, "SELECT 1", level).await, None);
    }
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());

    HANG.set(None);
    Box::pin(hung.ready(LIMIT)).await.unwrap();
    write(hung, INSERT.to_owned()).await;
    assert!(is_ready(hung).await);
    assert_eq!(problems(other, hung).await, [""; 0]);
    assert_same_state(&nodes).await;
}

fn cluster_survives_a_leader_whose_syncs_hang() {
    simulated(async || assert_cluster_survives(&["log-writer", "log-files", "checkpoint"]).await);
}

/// A write hangs while it reads a page, so it never reaches the log.
fn cluster_survives_a_leader_whose_reads_hang_too() {
    let workers = &["log-writer", "log-files", "checkpoint", "writer", "apply"];
    simulated(async || assert_cluster_survives(workers).await);
}

test_in_both_modes!(
    cluster_survives_a_leader_whose_syncs_hang,
    cluster_survives_a_leader_whose_reads_hang_too,
);
