//! A new, empty cluster doesn't serve beside the backup of another cluster.

use crate::backups::continuous::{ids, restore, write_durably};
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use tempfile::TempDir;

const CREATE: &str = "CREATE TABLE ledger AS SELECT 1 AS id";
const EMPTY: &str = "this cluster is empty, and serves no clients";

fn flag(name: &str, path: &Path) -> String {
    format!("--{name}={}", path.display())
}

/// Runs a cluster with `flag`, which stores a table in its backup, and is then lost.
fn lose_cluster(flag: &str) {
    let mut cluster = Cluster::with_flags(1, &[flag]);
    cluster.start_all();
    cluster.nodes[0].execute_ok(CREATE);
    assert!(cluster.nodes[0].stop().success());
}

/// Returns the backup of a lost cluster, and a new cluster that has only `--backup`.
fn start_beside_backup(size: usize) -> (TempDir, Cluster) {
    let destination = tempfile::tempdir().unwrap();
    let backup = flag("backup", destination.path());
    lose_cluster(&backup);
    let mut cluster = Cluster::with_flags(size, &[&backup]);
    let flags = cluster.bootstrap_flags();
    cluster.nodes.iter_mut().for_each(|node| node.spawn(&flags));
    (destination, cluster)
}

/// Checks that the node rejects clients, and returns the reason.
fn expect_rejection(node: &NodeProcess) -> String {
    until("the node has decided", || {
        assert!(!node.is_ready(), "the empty cluster is ready");
        node.stderr().find(EMPTY)
    });
    let read = node.rows("SELECT 1", "none").unwrap_err();
    assert!(read.contains(EMPTY), "{read}");
    let write = node.send("/db/execute", &json!([CREATE]).to_string());
    let write = write.unwrap().text;
    assert!(write.contains(EMPTY) && !node.is_ready(), "{write}");
    write
}

fn restart_first(cluster: &mut Cluster, more: String) {
    let flags = [cluster.bootstrap_flags(), vec![more]].concat();
    cluster.nodes[0].kill();
    cluster.nodes[0].spawn(&flags);
    cluster.wait_until_ready();
}

#[test]
fn all_members_wait_until_one_restores_the_backup() {
    let (destination, mut cluster) = start_beside_backup(3);
    let mut replica = cluster.new_node(4);
    let join = format!("--join={}", cluster.nodes[1].raft);
    replica.spawn(&[join, "--non-voter".to_owned()]);
    for node in &cluster.nodes {
        assert!(expect_rejection(node).contains("--restore-from"));
    }
    expect_rejection(&replica);

    restart_first(&mut cluster, flag("restore-from", destination.path()));
    assert_eq!(cluster.query_all("SELECT id FROM ledger"), json!([[1]]));
    until("the replica is ready", || replica.is_ready().then_some(()));
}

#[test]
fn a_takeover_on_one_member_releases_all() {
    let (destination, mut cluster) = start_beside_backup(3);
    let reason = expect_rejection(&cluster.nodes[0]);
    let takeover = &reason[reason.find("--backup-takeover=").unwrap()..];
    let takeover = takeover.split(['"', '\n']).next().unwrap();
    restart_first(&mut cluster, takeover.to_owned());
    write_durably(&cluster.nodes[1], "CREATE TABLE ledger AS SELECT 2 AS id");
    assert_eq!(
        ids(&restore(destination.path(), &[]).1),
        BTreeSet::from([2])
    );
}

#[test]
fn a_load_of_the_newest_state_continues_the_backup() {
    let (destination, cluster) = start_beside_backup(1);
    let node = &cluster.nodes[0];
    expect_rejection(node);
    let (_directory, file) = restore(destination.path(), &[]);
    let loaded = sqlrep(&["load", "--addr", &node.http, file.to_str().unwrap()], "");
    assert_eq!(loaded.code, Some(0), "{loaded:?}");
    write_durably(node, "INSERT INTO ledger VALUES (2)");
    let stored = ids(&restore(destination.path(), &[]).1);
    assert_eq!(stored, BTreeSet::from([1, 2]));
}

#[test]
fn a_scheduled_backup_is_guarded_too() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("config.json");
    let sub = json!({"dir": directory.path(), "name": "app.db.gz"});
    let upload = json!({"type": "file", "interval": "1h", "sub": sub});
    fs::write(&config, upload.to_string()).unwrap();
    lose_cluster(&flag("auto-backup", &config));
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    node.spawn(&[flag("auto-backup", &config)]);
    assert!(expect_rejection(node).contains("--auto-restore"));
}

#[test]
fn an_unreadable_destination_delays_only_an_empty_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let volume = directory.path().join("volume");
    fs::write(&volume, "not a directory").unwrap();
    let mut cluster = Cluster::with_flags(1, &[&flag("backup", &volume.join("app"))]);
    let flags = cluster.bootstrap_flags();
    cluster.nodes[0].spawn(&flags);
    assert!(expect_rejection(&cluster.nodes[0]).contains("can't be read"));
    fs::remove_file(&volume).unwrap();
    cluster.wait_until_ready();
    write_durably(&cluster.nodes[0], CREATE);

    cluster.nodes[0].kill();
    fs::remove_dir_all(&volume).unwrap();
    fs::write(&volume, "not a directory").unwrap();
    cluster.start_all();
    assert_eq!(cluster.query_all("SELECT id FROM ledger"), json!([[1]]));
}

#[test]
fn a_missing_directory_is_neither_an_empty_backup_nor_created() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("backup");
    let flags = [flag("backup", &missing), flag("restore-from", &missing)];
    let mut cluster = Cluster::new(1);
    let node = &mut cluster.nodes[0];
    for _ in 0..2 {
        node.spawn(&flags);
        node.expect_exit();
        assert_eq!(node.wait_for_exit().code(), Some(3));
        assert!(node.stderr().contains("mkdir"), "{}", node.stderr());
        assert!(!missing.exists());
    }
    fs::create_dir(&missing).unwrap();
    node.spawn(&flags);
    until("the node is ready", || node.is_ready().then_some(()));
    write_durably(node, CREATE);

    fs::rename(&missing, directory.path().join("unmounted")).unwrap();
    node.execute_ok("INSERT INTO ledger VALUES (2)");
    assert_eq!(node.stop().code(), Some(1));
    assert!(!missing.exists());
}
