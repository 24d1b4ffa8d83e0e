//! Runs an election, writes, a power loss on all nodes and recovery twice with the same seed, and
//! compares the traces.

use super::mode::test_in_both_modes;
use super::world::{World, rows, simulated};
use sqlrep_core::ReadLevel;
use sqlrep_core::memory::RuntimeTimer;
use sqlrep_disk::Loss;
use sqlrep_env::Timer;
use sqlrep_node::Node;
use sqlrep_sql::{Request, Value};
use std::fmt::Write;
use std::time::Duration;

const WRITES: usize = 1000;
const LINEARIZABLE: ReadLevel = ReadLevel::Linearizable;

/// Returns the simulated duration of a worker's tick: one sync for workers that sync, and almost
/// nothing for the others.
fn cost(worker: &'static str) -> Duration {
    match worker {
        "log-writer" | "checkpoint" => Duration::from_millis(2),
        _ => Duration::from_micros(50),
    }
}

async fn write(node: &Node, sql: String, trace: &mut String) {
    let response = Box::pin(node.execute(Request::execute(sql))).await.unwrap();
    let at = response.entry.unwrap();
    writeln!(trace, "{at} {:?}", response.reply.outcomes.len()).unwrap();
}

fn trace_status(nodes: &[Node], timer: &RuntimeTimer, trace: &mut String) {
    for node in nodes {
        let status = node.status();
        let (applied, checksum) = (status.log.applied, status.sqlite.checksum);
        let now = timer.now();
        writeln!(
            trace,
            "{now:?} {} {:?} {applied:?} {checksum:x}",
            node.id(),
            status.role
        )
        .unwrap();
    }
}

async fn run_scenario(seed: u64) -> String {
    let (mut world, mut trace) = (World::new(seed), String::new());
    world.cost = cost;
    let nodes = world.ready().await;
    let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, at TEXT DEFAULT CURRENT_TIMESTAMP, r)";
    write(&nodes[0], create.to_owned(), &mut trace).await;
    for number in 0..WRITES {
        let sql = format!("INSERT INTO t (id, r) VALUES ({number}, random())");
        write(&nodes[number % 3], sql, &mut trace).await;
    }
    trace_status(&nodes, &world.timer, &mut trace);
    for (at, number) in (0..nodes.len()).zip(1..) {
        let seed = seed + number;
        world.power_loss(at, Loss::Random { seed });
    }
    drop(nodes);
    let nodes = world.ready().await;
    for node in &nodes {
        let found = rows(node, "SELECT count(*), sum(id) FROM t", LINEARIZABLE).await;
        let expected = i64::try_from(WRITES * (WRITES - 1) / 2).unwrap();
        let count = i64::try_from(WRITES).unwrap();
        let expected = vec![vec![Value::Integer(count), Value::Integer(expected)]];
        assert_eq!(found, Some(expected));
    }
    let all = "SELECT group_concat(r), group_concat(at) FROM t";
    let generated = rows(&nodes[0], all, LINEARIZABLE).await.unwrap();
    writeln!(trace, "{generated:?}").unwrap();
    write(&nodes[1], "DELETE FROM t".to_owned(), &mut trace).await;
    trace_status(&nodes, &world.timer, &mut trace);
    trace
}

fn trace_of(seed: u64) -> String {
    simulated(async || run_scenario(seed).await)
}

/// Data that a majority has synced survives a power loss on all nodes, and the same seed produces
/// the same history.
fn recovery_from_power_loss_is_deterministic() {
    let first = trace_of(7);
    let second = trace_of(7);
    assert!(first.lines().count() > WRITES);
    for (one, other) in first.lines().zip(second.lines()) {
        assert_eq!(one, other);
    }
    assert_eq!(first, second);
}

test_in_both_modes!(recovery_from_power_loss_is_deterministic,);
