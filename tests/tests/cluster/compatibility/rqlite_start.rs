//! Nodes that start in rqlited's place: on its data directories, on fresh volumes, with its
//! `peers.json`, and after they were removed.
//!
//! rqlited wrote the directories in `tests/rqlite/data.tar.xz`, for two clusters of three nodes
//! with one table `t`. `stopped` was shut down gracefully with 2,000 rows on each node. `killed`
//! has 2,001 rows in its WALs, of which `n2` lacks the last, and has no snapshots.

use crate::clients::invalid_input::assert_fails;
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, run};
use crate::harness::process::NodeProcess;
use crate::harness::trap::{Trap, is_trapped};
use crate::harness::waiting::until;
use liblzma::read::XzDecoder;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

const COUNT: &str = "SELECT count(*) FROM t";

/// Creates the directories `stopped/n1` to `killed/n3` in `directory`.
pub(crate) fn unpack_rqlite_data(directory: &Path) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/rqlite/data.tar.xz");
    let mut archive = tar::Archive::new(XzDecoder::new(File::open(path).unwrap()));
    archive.unpack(directory).unwrap();
}

/// Gives each node a copy of the named directory of rqlite.
fn on_rqlite_data(names: &[&str]) -> Cluster {
    let cluster = Cluster::new(names.len());
    for (node, name) in cluster.nodes.iter().zip(names) {
        let unpacked = tempfile::tempdir().unwrap();
        unpack_rqlite_data(unpacked.path());
        fs::rename(unpacked.path().join(name), &node.directory).unwrap();
    }
    cluster
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.extend([(path.clone(), fs::read(path).unwrap())]),
        }
    }
    found
}

/// Returns a command line without a node ID or a mode.
pub(crate) fn rqlited(node: &NodeProcess, flags: &[String]) -> Command {
    let mut command = program();
    command.args([
        "rqlited",
        "-http-addr",
        &node.http,
        "-raft-addr",
        &node.raft,
    ]);
    command.args(flags).arg(&node.directory);
    command
}

fn spawn(cluster: &mut Cluster, at: usize, flags: &[String]) {
    let command = rqlited(&cluster.nodes[at], flags);
    cluster.nodes[at].spawn_as(command);
}

fn join(node: &NodeProcess) -> Vec<String> {
    vec![format!("-join={}", node.raft)]
}

fn wait_for_log(node: &NodeProcess, text: &str) {
    until(text, || node.stderr().contains(text).then_some(()));
}

/// Waits until the members are exactly the nodes of `cluster`, named by their Raft addresses, and
/// the first `voters` of them vote.
fn wait_for_members(cluster: &Cluster, voters: usize) {
    let nodes = cluster.nodes.iter().enumerate();
    let expected = BTreeMap::from_iter(nodes.map(|(at, node)| (node.raft.clone(), at < voters)));
    until("the cluster has the expected members", || {
        let (_, text) = cluster.nodes[0].get("/nodes?nonvoters")?;
        let listed: BTreeMap<String, Value> = serde_json::from_str(&text).ok()?;
        let roles = listed
            .into_iter()
            .map(|(id, node)| (id, node["voter"] == true));
        (BTreeMap::from_iter(roles) == expected).then_some(())
    });
    cluster.wait_until_ready();
}

/// The first node has no `-join`, so only rqlite's snapshot tells it that there are other nodes.
#[test]
#[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
fn equal_data_is_taken_over_in_place_once_all_voters_have_started() {
    let mut cluster = on_rqlite_data(&["stopped/n1", "stopped/n2", "stopped/n3", "killed/n2"]);
    let before: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| files(&node.directory))
        .collect();
    let join = join(&cluster.nodes[0]);
    let replica = [&join[..], &["-raft-non-voter".to_owned()]].concat();
    let flags = [Vec::new(), join.clone(), join, replica];
    for at in [0, 1, 3] {
        spawn(&mut cluster, at, &flags[at]);
    }
    wait_for_log(&cluster.nodes[0], "2 of 3 voters have started");
    assert!(cluster.nodes[0].stop().success());
    assert!(files(&cluster.nodes[0].directory) == before[0]);

    // The loading node is killed after it has recorded its role, and before it has loaded anything.
    let mut command = rqlited(&cluster.nodes[0], &flags[0]);
    command.envs(Trap::Opened.environment(&cluster.nodes[0]));
    cluster.nodes[0].spawn_as(command);
    spawn(&mut cluster, 2, &flags[2]);
    until("the node has opened its directory", || {
        is_trapped(&cluster.nodes[0]).then_some(())
    });
    cluster.nodes[0].kill();
    let record = fs::read_to_string(cluster.nodes[0].directory.join("rqlite-import")).unwrap();
    assert!(record.contains("\"loading\""), "{record}");
    spawn(&mut cluster, 0, &flags[0]);
    wait_for_members(&cluster, 3);
    assert_eq!(cluster.query_all(COUNT), json!([[2000]]));
    assert_eq!(cluster.nodes[0].status()["sqlrep"]["mode"], "page");

    cluster.nodes[1].execute_ok("DELETE FROM t WHERE rowid > 10");
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    for (at, flags) in flags.iter().enumerate() {
        spawn(&mut cluster, at, flags);
    }
    wait_for_members(&cluster, 3);
    assert_eq!(cluster.query_all(COUNT), json!([[10]]));
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    for (node, before) in cluster.nodes.iter().zip(before) {
        let after = files(&node.directory);
        for (path, bytes) in before {
            assert!(after[&path] == bytes, "{} changed", path.display());
        }
    }
}

#[test]
fn different_data_is_rejected_with_a_command_that_works() {
    let mut cluster = on_rqlite_data(&["killed/n1", "killed/n2", "killed/n3"]);
    let before: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| files(&node.directory))
        .collect();
    let alone = run(rqlited(&cluster.nodes[0], &[]), "");
    assert_fails(
        &alone,
        3,
        "the number of nodes in the rqlite cluster is unknown",
    );

    let flags = cluster.bootstrap_flags();
    for at in 0..3 {
        spawn(&mut cluster, at, &flags);
    }
    let stale = format!("{}: 2000 rows", cluster.nodes[1].raft);
    for (node, before) in cluster.nodes.iter_mut().zip(before) {
        assert_eq!(node.wait_for_exit().code(), Some(3));
        assert!(node.stderr().contains(&stale), "{}", node.stderr());
        assert!(files(&node.directory) == before);
    }

    let log = cluster.nodes[2].stderr();
    let mut printed = Command::new("sh");
    printed.envs(crate::harness::command::TEST_ENVIRONMENT);
    printed.args(["-c", &format!("exec {}", log.lines().last().unwrap())]);
    cluster.nodes[2].spawn_as(printed);
    for at in 0..2 {
        spawn(&mut cluster, at, &flags);
    }
    wait_for_members(&cluster, 3);
    assert_eq!(cluster.query_all(COUNT), json!([[2001]]));
}

#[test]
fn single_node_is_taken_over_and_notices_when_rqlite_has_run_again() {
    let mut cluster = on_rqlite_data(&["killed/n1"]);
    let directory = cluster.nodes[0].directory.clone();
    let snapshot = directory.join("wsnapshots/2-5-1");
    let servers = json!([{ "Suffrage": 0, "ID": "1", "Address": cluster.nodes[0].raft }]);
    let meta = json!({ "Index": 5, "Configuration": { "Servers": servers } });
    fs::create_dir(&snapshot).unwrap();
    fs::write(snapshot.join("meta.json"), meta.to_string()).unwrap();
    let serves = |cluster: &mut Cluster, rows: u64| {
        spawn(cluster, 0, &[]);
        cluster.wait_until_ready();
        assert_eq!(cluster.query_all(COUNT), json!([[rows]]));
        assert!(cluster.nodes[0].stop().success());
    };
    let run_rqlite = |sql| {
        let sqlite = rusqlite::Connection::open(directory.join("db.sqlite")).unwrap();
        sqlite.execute_batch(sql).unwrap();
    };
    serves(&mut cluster, 2001);
    run_rqlite("VACUUM");
    serves(&mut cluster, 2001);
    run_rqlite("DELETE FROM t WHERE rowid > 7");
    let rejected = run(rqlited(&cluster.nodes[0], &[]), "");
    assert_fails(&rejected, 3, "has changed since sqlrep took it over");
    for name in ["rqlite-import", "identity"] {
        fs::remove_file(directory.join(name)).unwrap();
    }
    for name in ["log", "db", "tmp"] {
        fs::remove_dir_all(directory.join(name)).unwrap();
    }
    serves(&mut cluster, 7);
}

/// Runs `sql` on the node's `db.sqlite`, and returns flags that declare the node the only voter.
fn as_only_voter_after(node: &NodeProcess, sql: &str) -> Vec<String> {
    let sqlite = rusqlite::Connection::open(node.directory.join("db.sqlite")).unwrap();
    sqlite.execute_batch(sql).unwrap();
    [join(node), vec!["-bootstrap-expect=1".to_owned()]].concat()
}

#[test]
fn write_through_a_node_with_an_empty_directory_does_not_displace_the_data() {
    let mut cluster = on_rqlite_data(&["killed/n1", "killed/n2"]);
    replace_volume(&cluster.nodes[1]);
    // The padding makes the load last longer than a join.
    let padding = "CREATE TABLE padding AS SELECT zeroblob(20000000)";
    let voter = as_only_voter_after(&cluster.nodes[0], padding);
    let replica = [join(&cluster.nodes[0]), vec!["-raft-non-voter".to_owned()]].concat();
    spawn(&mut cluster, 1, &replica);
    spawn(&mut cluster, 0, &voter);
    until("the read replica accepts a write", || {
        let sent = cluster.nodes[1].send("/db/execute", r#"["CREATE TABLE IF NOT EXISTS u (x)"]"#);
        (sent.ok()?.status == 200).then_some(())
    });
    wait_for_members(&cluster, 1);
    assert_eq!(cluster.query_all(COUNT), json!([[2001]]));
}

#[test]
fn automatic_backup_replaces_rqlites_outdated_upload() {
    let mut cluster = on_rqlite_data(&["stopped/n1"]);
    let directory = cluster.nodes[0].directory.clone();
    fs::remove_dir_all(directory.join("wsnapshots")).unwrap();
    let store = tempfile::tempdir().unwrap();
    let (upload, config) = (store.path().join("app.db"), store.path().join("config"));
    let sql = format!("VACUUM INTO '{}'; DELETE FROM t", upload.display());
    let mut flags = as_only_voter_after(&cluster.nodes[0], &sql);
    let outdated = fs::read(&upload).unwrap();
    let sub = json!({ "dir": store.path(), "name": "app.db" });
    let backup = json!({ "version": 1, "type": "file", "interval": "200ms", "sub": sub });
    fs::write(&config, backup.to_string()).unwrap();
    flags.push(format!("-auto-backup={}", config.display()));
    spawn(&mut cluster, 0, &flags);
    until("the upload is replaced", || {
        (fs::read(&upload).ok()? != outdated).then_some(())
    });
}

/// Gives the node a new disk that isn't entirely empty.
fn replace_volume(node: &NodeProcess) {
    if node.directory.exists() {
        fs::remove_dir_all(&node.directory).unwrap();
    }
    fs::create_dir_all(node.directory.join("lost+found")).unwrap();
    fs::write(node.directory.join("rqlited.log"), "").unwrap();
}

#[test]
fn nodes_without_an_id_or_a_mode_replace_lost_disks_in_a_statement_mode_cluster() {
    let mut cluster = Cluster::new(3);
    cluster.nodes.iter().for_each(replace_volume);
    let join = join(&cluster.nodes[0]);
    for at in 1..3 {
        spawn(&mut cluster, at, &join);
        // The node has created its directory in page mode before there is a cluster.
        until("the node answers", || cluster.nodes[at].get("/readyz"));
    }
    spawn(&mut cluster, 0, &["-mode=statement".to_owned()]);
    wait_for_members(&cluster, 3);
    cluster.nodes[0].execute_ok("CREATE TABLE t AS SELECT 1");

    for (at, flags) in [(2, &join[..]), (0, &[])] {
        cluster.nodes[at].kill();
        replace_volume(&cluster.nodes[at]);
        let mut command = rqlited(&cluster.nodes[at], flags);
        // The wait ends as soon as the cluster is found. It is long for the sake of a busy machine.
        command.env("SQLREP_REJOIN_WAIT", "60s");
        cluster.nodes[at].spawn_as(command);
        cluster.wait_until_ready();
        wait_for_members(&cluster, 3);
        assert_eq!(cluster.nodes[at].status()["sqlrep"]["mode"], "statement");
    }
    assert_eq!(cluster.query_all(COUNT), json!([[1]]));
}

fn start_three() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::new(3);
    let flags = cluster.bootstrap_flags();
    for at in 0..3 {
        spawn(&mut cluster, at, &flags);
    }
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE t AS SELECT 1");
    (cluster, flags)
}

#[test]
fn removed_node_returns_with_its_directory() {
    let (mut cluster, flags) = start_three();
    cluster.nodes[2].kill();
    let id = json!({ "id": cluster.nodes[2].raft });
    until("the node is removed", || {
        let removed = cluster.nodes[0].delete("/remove", &id);
        (removed.ok()?.status == 200).then_some(())
    });
    cluster.nodes[0].execute_ok("INSERT INTO t VALUES (2)");
    spawn(&mut cluster, 2, &flags);
    wait_for_members(&cluster, 3);
    assert_eq!(cluster.query_all(COUNT), json!([[2]]));
    cluster.assert_same_checksums();
}

/// Writes a `peers.json` that lists all nodes of `cluster`, and starts the node `at` without any
/// other hint about its cluster.
fn spawn_with_peers(cluster: &mut Cluster, at: usize) {
    let entry = |node: &NodeProcess| json!({ "id": node.raft, "address": node.raft });
    let peers = Value::from_iter(cluster.nodes.iter().map(entry));
    let raft = cluster.nodes[at].directory.join("raft");
    fs::create_dir_all(&raft).unwrap();
    fs::write(raft.join("peers.json"), peers.to_string()).unwrap();
    spawn(cluster, at, &[]);
}

fn wait_for_recovery(cluster: &Cluster, rows: u64) -> Value {
    wait_for_members(cluster, cluster.nodes.len());
    assert_eq!(cluster.query_all(COUNT), json!([[rows]]));
    for node in &cluster.nodes {
        let file = node.directory.join("raft/peers.json");
        until("the file is renamed", || (!file.exists()).then_some(()));
        assert!(file.with_extension("info").exists());
    }
    cluster.nodes[0].status()["sqlrep"]["cluster"].clone()
}

#[test]
fn peers_file_with_several_nodes_recovers_one_cluster_from_the_newest_log() {
    let (mut cluster, _) = start_three();
    assert_eq!(cluster.query_all(COUNT), json!([[1]]));
    let original = cluster.nodes[0].status()["sqlrep"]["cluster"].clone();

    // A rolling restart with the file leaves a healthy cluster as it is.
    for at in 0..3 {
        assert!(cluster.nodes[at].stop().success());
        spawn_with_peers(&mut cluster, at);
        cluster.wait_until_ready();
    }
    assert_eq!(wait_for_recovery(&cluster, 1), original);

    // The file drops the third node, and the first node has missed a write.
    assert!(cluster.nodes[0].stop().success());
    cluster.nodes[1].execute_ok("INSERT INTO t VALUES (2)");
    cluster.nodes[1].kill();
    let mut third = cluster.nodes.pop().unwrap();
    third.kill();
    spawn_with_peers(&mut cluster, 0);
    wait_for_log(&cluster.nodes[0], "waiting for the voters that it lists");
    spawn_with_peers(&mut cluster, 1);
    assert_ne!(wait_for_recovery(&cluster, 2), original);

    // Two of the three listed nodes have no data.
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    cluster.nodes.push(third);
    cluster.nodes[1..].iter().for_each(replace_volume);
    for at in [2, 1, 0] {
        spawn_with_peers(&mut cluster, at);
    }
    wait_for_recovery(&cluster, 2);
}
