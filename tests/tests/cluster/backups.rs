//! Continuous backup (`--backup`), which survives the loss of the whole cluster.

use crate::cluster::Cluster;
use crate::command::sqlrep;
use crate::load::Load;
use crate::mode::test_in_both_modes;
use crate::process::NodeProcess;
use crate::waiting::until;
use rusqlite::Connection;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

fn cluster(place: &Path, more: &[&str]) -> Cluster {
    let backup = format!("--backup={}", place.display());
    let flags = [&[&*backup, "--backup-interval=20ms"], more].concat();
    Cluster::with(3, &flags)
}

fn backup(node: &NodeProcess) -> Value {
    node.client.status()["sqlrep"]["backup"].clone()
}

/// Executes a write that is acknowledged only once it is in the backup. Returns its log index.
pub(crate) fn safe(node: &NodeProcess, sql: &str) -> u64 {
    let path = "/db/execute?durable=backup&raft_index";
    let (status, answer) = node.client.post(path, &json!([sql])).unwrap();
    assert_eq!((status, &answer["error"]), (200, &Value::Null), "{answer}");
    answer["raft_index"].as_u64().unwrap()
}

pub(crate) fn restored(place: &Path, how: &[&str]) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let to = folder.path().join("restored.db");
    let from = [to.to_str().unwrap(), place.to_str().unwrap()];
    let run = sqlrep(&[&["restore", "-o"], &from[..], how].concat(), "");
    assert_eq!(run.code, Some(0), "{}", run.err);
    (folder, to)
}

fn ids(database: &Path) -> BTreeSet<u64> {
    let database = Connection::open(database).unwrap();
    let mut ids = database.prepare("SELECT id FROM ledger").unwrap();
    let ids = ids.query_map([], |row| row.get::<_, i64>(0)).unwrap();
    ids.map(|id| u64::try_from(id.unwrap()).unwrap()).collect()
}

fn whole_copies(place: &Path) -> usize {
    fs::read_dir(place.join("ltx/9")).map_or(0, Iterator::count)
}

/// Leaders are killed under load, and each new leader continues the backup incrementally. After all
/// nodes are lost, the backup contains every acknowledged write. A new cluster is restored from the
/// backup and continues it at the same destination.
fn a_cluster_is_lost_and_its_backup_is_not() {
    let place = tempfile::tempdir().unwrap();
    // `--restore-from` is allowed on the first start, when the destination is still empty.
    let origin = format!("--restore-from={}", place.path().display());
    let mut cluster = cluster(place.path(), &[&origin]);
    cluster.start_all();
    cluster.nodes[0]
        .client
        .must("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    let goes_on = || {
        let before = load.acknowledged();
        until("writes", || {
            (load.acknowledged() > before + 50).then_some(())
        });
    };
    for _ in 0..2 {
        goes_on();
        let leader = cluster.leader();
        cluster.nodes[leader].kill();
        goes_on();
        cluster.start_all();
    }
    let (done, _) = load.end();
    let early = safe(&cluster.nodes[0], "INSERT INTO ledger VALUES (1000000)");
    let late = safe(&cluster.nodes[1], "INSERT INTO ledger VALUES (1000001)");
    assert!(early < late);
    for node in &mut cluster.nodes {
        node.kill();
    }
    assert_eq!(whole_copies(place.path()), 1, "expected only one full copy");

    let (_folder, database) = restored(place.path(), &[]);
    let found = ids(&database);
    assert!(found.is_superset(&done), "acknowledged writes were lost");
    assert!(found.contains(&1_000_001));
    let (_folder, before) = restored(place.path(), &["-raft-index", &early.to_string()]);
    let before = ids(&before);
    assert!(before.contains(&1_000_000) && !before.contains(&1_000_001));

    let mut next = self::cluster(place.path(), &[&origin]);
    next.start_all();
    let rows = next.agree("SELECT count(*) FROM ledger");
    assert_eq!(rows, json!([[found.len()]]));
    safe(&next.nodes[2], "INSERT INTO ledger VALUES (1000002)");
    let (_folder, database) = restored(place.path(), &[]);
    assert!(ids(&database).contains(&1_000_002));
}

/// The destination becomes unavailable, and later one of its files is corrupted. Writes continue,
/// both failures are reported, and the backup recovers from both.
fn a_place_that_fails_holds_nothing_up_and_is_mended() {
    let folder = tempfile::tempdir().unwrap();
    let (place, away) = (folder.path().join("place"), folder.path().join("away"));
    let mut cluster = cluster(&place, &["--backup-proof-interval=1s"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    node.client.must("CREATE TABLE ledger (id INTEGER)");
    safe(node, "INSERT INTO ledger VALUES (1)");
    let proven = |at_least: u64| {
        let index = || backup(node)["proven_index"].as_u64();
        until("the backup is verified", || {
            index().filter(|index| *index >= at_least)
        })
    };
    proven(1);

    fs::rename(&place, &away).unwrap();
    fs::write(&place, "not a directory").unwrap();
    node.client.must("INSERT INTO ledger VALUES (2)");
    until("every node reports the backup failure", || {
        let fails = |node: &NodeProcess| backup(node)["failing"].is_string();
        cluster.nodes.iter().all(fails).then_some(())
    });
    let path = "/db/execute?durable=backup&timeout=3s";
    let insert = json!(["INSERT INTO ledger VALUES (3)"]);
    let (status, answer) = node.client.post(path, &insert).unwrap();
    let error = answer["error"].as_str().unwrap();
    assert!(
        status == 200 && error.contains("committed, but not in the backup"),
        "{answer}"
    );
    assert_eq!(answer["results"][0]["rows_affected"], 1);
    fs::remove_file(&place).unwrap();
    fs::rename(&away, &place).unwrap();
    let index = safe(node, "INSERT INTO ledger VALUES (4)");
    assert_eq!(ids(&restored(&place, &[]).1), BTreeSet::from([1, 2, 3, 4]));

    proven(index);
    let whole = fs::read_dir(place.join("ltx/9")).unwrap().next();
    let whole = whole.unwrap().unwrap().path();
    let mut bytes = fs::read(&whole).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&whole, bytes).unwrap();
    let index = safe(node, "INSERT INTO ledger VALUES (5)");
    proven(index);
    assert_eq!(
        ids(&restored(&place, &[]).1),
        BTreeSet::from([1, 2, 3, 4, 5])
    );
    let name = whole.file_name().unwrap().to_str().unwrap();
    let said = cluster.nodes.iter().map(NodeProcess::said);
    assert!(
        said.into_iter().any(|said| said.contains(name)),
        "no node logged the name of the corrupt file"
    );
}

fn without_a_backup_nothing_is_promised() {
    let mut cluster = Cluster::of(1);
    cluster.start_all();
    let path = "/db/execute?durable=backup";
    let answer = cluster.nodes[0]
        .client
        .send(path, "[\"CREATE TABLE t (x)\"]");
    let answer = answer.unwrap();
    assert_eq!(answer.status, 400);
    assert!(answer.text.contains("--backup"), "{}", answer.text);
    let tables = cluster.nodes[0].rows("SELECT count(*) FROM sqlite_schema", "weak");
    assert_eq!(tables.unwrap()[0][0], 0);
}

test_in_both_modes!(
    a_cluster_is_lost_and_its_backup_is_not,
    a_place_that_fails_holds_nothing_up_and_is_mended,
    without_a_backup_nothing_is_promised,
);
