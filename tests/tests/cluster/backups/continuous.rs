//! Continuous backup (`--backup`), which survives the loss of the whole cluster.

use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::load::Load;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rusqlite::Connection;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

fn cluster(destination: &Path, more: &[&str]) -> Cluster {
    let backup = format!("--backup={}", destination.display());
    let flags = [&[&*backup, "--backup-interval=20ms"], more].concat();
    Cluster::with_flags(3, &flags)
}

fn backup(node: &NodeProcess) -> Value {
    node.client.status()["sqlrep"]["backup"].clone()
}

/// Executes a write that is acknowledged only once it is in the backup. Returns its log index.
pub(crate) fn write_durably(node: &NodeProcess, sql: &str) -> u64 {
    let path = "/db/execute?durable=backup&raft_index";
    let (status, response) = node.client.post(path, &json!([sql])).unwrap();
    assert_eq!(
        (status, &response["error"]),
        (200, &Value::Null),
        "{response}"
    );
    response["raft_index"].as_u64().unwrap()
}

pub(crate) fn restore(destination: &Path, options: &[&str]) -> (TempDir, PathBuf) {
    let temp_dir = tempfile::tempdir().unwrap();
    let to = temp_dir.path().join("restored.db");
    let from = [to.to_str().unwrap(), destination.to_str().unwrap()];
    let run = sqlrep(&[&["restore", "-o"], &from[..], options].concat(), "");
    assert_eq!(run.code, Some(0), "{}", run.err);
    (temp_dir, to)
}

pub(crate) fn ids(database: &Path) -> BTreeSet<u64> {
    let database = Connection::open(database).unwrap();
    let mut ids = database.prepare("SELECT id FROM ledger").unwrap();
    let ids = ids.query_map([], |row| row.get::<_, i64>(0)).unwrap();
    ids.map(|id| u64::try_from(id.unwrap()).unwrap()).collect()
}

fn count_full_copies(destination: &Path) -> usize {
    fs::read_dir(destination.join("ltx/9")).map_or(0, Iterator::count)
}

/// Leaders are killed under load, and each new leader continues the backup incrementally. After all
/// nodes are lost, the backup contains every acknowledged write. A new cluster is restored from the
/// backup and continues it at the same destination.
fn backup_survives_loss_of_the_cluster() {
    let destination = tempfile::tempdir().unwrap();
    // `--restore-from` is allowed on the first start, when the destination is still empty.
    let origin = format!("--restore-from={}", destination.path().display());
    let mut cluster = cluster(destination.path(), &[&origin]);
    cluster.start_all();
    cluster.nodes[0]
        .client
        .execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    let wait_for_writes = || {
        let before = load.acknowledged();
        until("writes", || {
            (load.acknowledged() > before + 50).then_some(())
        });
    };
    for _ in 0..2 {
        wait_for_writes();
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        wait_for_writes();
        cluster.start_all();
    }
    let (done, _) = load.finish();
    let early = write_durably(&cluster.nodes[0], "INSERT INTO ledger VALUES (1000000)");
    let late = write_durably(&cluster.nodes[1], "INSERT INTO ledger VALUES (1000001)");
    assert!(early < late);
    for node in &mut cluster.nodes {
        node.kill();
    }
    assert_eq!(
        count_full_copies(destination.path()),
        1,
        "expected only one full copy"
    );

    let (_temp_dir, database) = restore(destination.path(), &[]);
    let found = ids(&database);
    assert!(found.is_superset(&done), "acknowledged writes were lost");
    assert!(found.contains(&1_000_001));
    let (_temp_dir, before) = restore(destination.path(), &["-raft-index", &early.to_string()]);
    let before = ids(&before);
    assert!(before.contains(&1_000_000) && !before.contains(&1_000_001));

    let mut next = self::cluster(destination.path(), &[&origin]);
    next.start_all();
    let rows = next.query_all("SELECT count(*) FROM ledger");
    assert_eq!(rows, json!([[found.len()]]));
    write_durably(&next.nodes[2], "INSERT INTO ledger VALUES (1000002)");
    let (_temp_dir, database) = restore(destination.path(), &[]);
    assert!(ids(&database).contains(&1_000_002));
}

/// The destination becomes unavailable, and later one of its files is corrupted. Writes continue,
/// both failures are reported, and the backup recovers from both.
#[test]
fn failing_destination_does_not_block_writes_and_is_repaired() {
    let temp_dir = tempfile::tempdir().unwrap();
    let (destination, away) = (temp_dir.path().join("place"), temp_dir.path().join("away"));
    let mut cluster = cluster(&destination, &["--backup-proof-interval=1s"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.client.execute_ok("CREATE TABLE ledger (id INTEGER)");
    write_durably(node, "INSERT INTO ledger VALUES (1)");
    let wait_until_verified = |at_least: u64| {
        let index = || backup(node)["proven_index"].as_u64();
        until("the backup is verified", || {
            index().filter(|index| *index >= at_least)
        })
    };
    wait_until_verified(1);

    fs::rename(&destination, &away).unwrap();
    fs::write(&destination, "not a directory").unwrap();
    node.client.execute_ok("INSERT INTO ledger VALUES (2)");
    until("every node reports the backup failure", || {
        let fails = |node: &NodeProcess| backup(node)["failing"].is_string();
        cluster.nodes.iter().all(fails).then_some(())
    });
    let path = "/db/execute?durable=backup&timeout=3s";
    let insert = json!(["INSERT INTO ledger VALUES (3)"]);
    let (status, response) = node.client.post(path, &insert).unwrap();
    let error = response["error"].as_str().unwrap();
    assert!(
        status == 200 && error.contains("committed, but not in the backup"),
        "{response}"
    );
    assert_eq!(response["results"][0]["rows_affected"], 1);
    fs::remove_file(&destination).unwrap();
    fs::rename(&away, &destination).unwrap();
    let index = write_durably(node, "INSERT INTO ledger VALUES (4)");
    assert_eq!(
        ids(&restore(&destination, &[]).1),
        BTreeSet::from([1, 2, 3, 4])
    );

    wait_until_verified(index);
    let full_copy = fs::read_dir(destination.join("ltx/9")).unwrap().next();
    let full_copy = full_copy.unwrap().unwrap().path();
    let mut bytes = fs::read(&full_copy).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&full_copy, bytes).unwrap();
    let index = write_durably(node, "INSERT INTO ledger VALUES (5)");
    wait_until_verified(index);
    assert_eq!(
        ids(&restore(&destination, &[]).1),
        BTreeSet::from([1, 2, 3, 4, 5])
    );
    let name = full_copy.file_name().unwrap().to_str().unwrap();
    let log = cluster.nodes.iter().map(NodeProcess::stderr);
    assert!(
        log.into_iter().any(|log| log.contains(name)),
        "no node logged the name of the corrupt file"
    );
}

#[test]
fn durable_write_is_rejected_without_a_backup() {
    let mut cluster = Cluster::new(1);
    cluster.start_all();
    let path = "/db/execute?durable=backup";
    let response = cluster.nodes[0]
        .client
        .send(path, "[\"CREATE TABLE t (x)\"]");
    let response = response.unwrap();
    assert_eq!(response.status, 400);
    assert!(response.text.contains("--backup"), "{}", response.text);
    let tables = cluster.nodes[0].rows("SELECT count(*) FROM sqlite_schema", "weak");
    assert_eq!(tables.unwrap()[0][0], 0);
}

test_in_both_modes!(backup_survives_loss_of_the_cluster,);
