//! The last release has another SQLite, which gives every write here another result. Checksums
//! don't reveal a changed row, because repairs make them agree again, so the clients keep a record.

use super::{spawn, spawn_released};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use crate::harness::waiting::{pause, until};
use serde_json::{Value, json};
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// The result is 1 in SQLite 3.54.1, and 0 in 3.55.0.
const CHANGED: &str = "CAST(round(0.49999999999999994) AS INTEGER)";

const CREATE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, x)";

/// The acknowledged rows, by their IDs.
type Record = Lock<BTreeMap<u64, Value>>;

fn insert(client: &Client, id: u64, record: &Record) {
    let sql = format!("INSERT INTO t VALUES ({id}, {CHANGED}) RETURNING x");
    if let Ok((200, response)) = client.post("/db/request", &json!([sql]))
        && let Some(x) = response.pointer("/results/0/values/0/0")
    {
        record.lock().insert(id, x.clone());
    }
}

fn check_rows(cluster: &Cluster, record: &Record) {
    let rows: Vec<(u64, Value)> =
        serde_json::from_value(cluster.query_all("SELECT id, x FROM t")).unwrap();
    let (rows, record) = (BTreeMap::from_iter(rows), record.lock());
    let changed = record.iter().filter(|(id, x)| rows.get(id) != Some(x));
    assert_eq!(changed.count(), 0, "of {} rows", record.len());
    cluster.assert_same_checksums();
}

fn wait_for_rows(record: &Record, x: u64) {
    let count = || record.lock().values().filter(|it| **it == x).count();
    let wanted = count() + 100;
    until("writes continue", || (count() >= wanted).then_some(()));
}

/// Stops the writers even if the test fails.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// Runs `upgrade` on a cluster of the last release, while a client of each node keeps writing.
fn upgrade_under_writes(upgrade: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::new(3);
    spawn_released(&mut cluster, 0..3);
    cluster.nodes[0].execute_ok(CREATE);
    let (record, is_over) = (Record::default(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(&is_over);
        for node in &cluster.nodes {
            let (client, ids) = (Client::new(&node.http), (node.id..).step_by(3));
            let (record, is_over) = (&record, &is_over);
            scope.spawn(move || {
                for id in ids.take_while(|_| !is_over.load(SeqCst)) {
                    insert(&client, id, record);
                    pause();
                }
            });
        }
        wait_for_rows(&record, 1);
        upgrade(&mut cluster);
        wait_for_rows(&record, 0);
    });
    check_rows(&cluster, &record);
}

/// Rule 32: an upgrade changes no acknowledged row.
fn an_upgrade_that_kills_each_leader_changes_no_row() {
    upgrade_under_writes(|cluster| {
        let mut remaining = vec![0, 1, 2];
        while let Some(&first) = remaining.first() {
            let leader = cluster.leader();
            cluster.nodes[leader].kill();
            spawn(cluster, leader);
            if !remaining.contains(&leader) {
                cluster.nodes[first].kill();
                spawn(cluster, first);
                remaining.remove(0);
            }
            remaining.retain(|at| *at != leader);
        }
    });
}

fn an_upgrade_that_stops_the_leader_last_changes_no_row() {
    upgrade_under_writes(|cluster| {
        let leader = cluster.leader();
        for at in [1, 2, 0].map(|after| (leader + after) % 3) {
            cluster.nodes[at].stop();
            spawn(cluster, at);
        }
    });
}

/// Rule 32: the remedy in the error loses nothing.
#[test]
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn a_replay_with_other_results_stops_the_node() {
    let mut cluster = Cluster::with_flags(1, &["--mode=statement"]);
    spawn_released(&mut cluster, 0..1);
    cluster.nodes[0].execute_ok(CREATE);
    let record = Record::default();
    (1..=20).for_each(|id| insert(&cluster.nodes[0], id, &record));
    assert_eq!(record.lock().len(), 20);
    cluster.nodes[0].kill();

    let flags = cluster.bootstrap_flags();
    for _ in 0..2 {
        let node = &mut cluster.nodes[0];
        node.spawn(&flags);
        node.expect_exit();
        assert!(!node.wait_for_exit().success());
        let remedy = "start all nodes with release 0.1.7";
        assert!(node.stderr().contains(remedy), "{}", node.stderr());
    }
    spawn_released(&mut cluster, 0..1);
    cluster.nodes[0].stop();
    spawn(&mut cluster, 0);
    check_rows(&cluster, &record);
}

test_in_both_modes!(
    #[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
    an_upgrade_that_kills_each_leader_changes_no_row,
    #[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
    an_upgrade_that_stops_the_leader_last_changes_no_row,
);
