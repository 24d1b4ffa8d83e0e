//! One set of files for every way in which sqlrep takes over an application's database.
#![cfg(target_os = "linux")]

use super::directory;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use sqlrep_launcher::Process;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

/// Commits one row with `x = 7`, begins a transaction that spills to the disk, and waits.
const WRITER: &str = "import sqlite3, sys, time
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.executescript(f'PRAGMA journal_mode = {sys.argv[2]}; CREATE TABLE t AS SELECT 7 x')
db.executescript(sys.argv[3])
print(flush=True)
time.sleep(600)";

const UNFINISHED: &str = "PRAGMA cache_size = 1; BEGIN; UPDATE t SET x = 8; \
                          CREATE TABLE u AS SELECT zeroblob(200000)";

/// The name, the journal mode and the last statements of each file, whose writer is then killed.
const INPUTS: [[&str; 3]; 3] = [
    ["plain", "delete", ""],
    ["journal", "delete", UNFINISHED],
    ["wal", "wal", UNFINISHED],
];

/// Calls `take` for each input. It returns the node's error or the database's name. Unless it
/// `only_reads`, it must first fail because of the writer.
fn check(
    cluster: &mut Cluster,
    directory: &Path,
    only_reads: bool,
    take: impl Fn(&mut NodeProcess, &'static str, &str) -> Result<&'static str, String>,
) {
    let node = &mut cluster.nodes[0];
    for [name, mode, last] in INPUTS {
        let path = directory.join(name).display().to_string();
        let mut python = Command::new("python3");
        python
            .args(["-c", WRITER, &path, mode, last])
            .stdout(Stdio::piped());
        let mut writer = Process::spawn(&mut python).unwrap();
        writer.read_line().unwrap().unwrap();
        if !only_reads {
            let error = take(node, name, &path).unwrap_err();
            assert!(error.contains("; stop "), "{name}: {error}");
        }
        writer.kill().unwrap();
        let database = take(node, name, &path).unwrap_or_else(|error| panic!("{name}: {error}"));
        let sql = json!([
            "SELECT x, name, integrity_check FROM t, sqlite_schema, pragma_integrity_check"
        ]);
        let (_, body) = node
            .post(&format!("/dbs/{database}/db/query"), &sql)
            .unwrap();
        assert_eq!(
            body["results"][0]["values"],
            json!([[7, "t", "ok"]]),
            "{name}"
        );
    }
}

fn command(words: &[&str]) -> Result<(), String> {
    let ran = sqlrep(words, "");
    (ran.code == Some(0)).then_some(()).ok_or(ran.err)
}

fn has_cluster(path: &str) -> bool {
    let parse = |text: Vec<u8>| sqlrep_pages_wire::Marker::parse(&text).ok();
    (fs::read(path).ok().and_then(parse)).is_some_and(|marker| !marker.cluster.is_empty())
}

/// Restarts the node, and waits until the marker at `path` names its cluster.
fn restart(node: &mut NodeProcess, path: &str, flags: &[String]) -> Result<(), String> {
    if node.is_running() {
        node.kill();
    }
    node.spawn(&[flags, &["--mode=page".to_owned(), "--databases".to_owned()]].concat());
    node.expect_exit();
    until("the node serves its mount or exits", || {
        if !node.is_running() {
            node.wait_for_exit();
            return Some(Err(node.stderr().lines().last()?.to_owned()));
        }
        (has_cluster(path) && node.is_ready()).then_some(Ok(()))
    })
}

#[test]
fn a_load_has_exactly_the_committed_transactions() {
    let files = tempfile::tempdir().unwrap();
    check(
        &mut directory::start(1),
        files.path(),
        true,
        |node, _, path| command(&["load", path, "--addr", &node.http]).map(|()| "default"),
    );
}

#[test]
fn an_import_has_exactly_the_committed_transactions() {
    let mut cluster = directory::start(1);
    let files = directory::directory(&cluster, 0);
    check(&mut cluster, &files, false, |_, name, _| {
        command(&["db", "import", files.to_str().unwrap()]).map(|()| name)
    });
}

#[test]
fn a_move_into_the_default_database_has_exactly_the_committed_transactions() {
    let files = tempfile::tempdir().unwrap();
    check(
        &mut Cluster::new(1),
        files.path(),
        false,
        |node, _, path| {
            if node.is_running() {
                node.kill();
                fs::remove_dir_all(&node.directory).unwrap();
            }
            let flags = [format!("--mount={path}"), format!("--init-from={path}")];
            restart(node, path, &flags).map(|()| "default")
        },
    );
}

#[test]
fn a_move_into_a_named_database_has_exactly_the_committed_transactions_and_replaces_nothing() {
    let (mut cluster, files) = (Cluster::new(1), tempfile::tempdir().unwrap());
    let take = |node: &mut NodeProcess, name, path: &str| {
        let flags = [
            format!("--mount-database={name}={path}"),
            format!("--init-from={path}"),
        ];
        // The flags can stay.
        (0..2)
            .try_for_each(|_| restart(node, path, &flags))
            .map(|()| name)
    };
    check(&mut cluster, files.path(), false, take);

    let other = files.path().join("other");
    super::unreplicated::create_local(&other);
    let before = fs::read(&other).unwrap();
    let error = take(&mut cluster.nodes[0], "plain", other.to_str().unwrap()).unwrap_err();
    assert!(error.contains("already has data"), "{error}");
    assert_eq!(fs::read(other).unwrap(), before);
}

#[test]
fn a_named_move_needs_the_cluster_of_the_other_markers_and_can_enable_databases() {
    let (mut cluster, files) = (Cluster::new(1), tempfile::tempdir().unwrap());
    let [first, path] = ["first", "second"].map(|it| files.path().join(it).display().to_string());
    let flags = [
        format!("--mount={first}"),
        format!("--mount-database=second={path}"),
        format!("--init-from={path}"),
    ];
    let node = &mut cluster.nodes[0];
    node.spawn(&[flags[0].clone(), "--mode=page".to_owned()]);
    until("the marker has its cluster", || {
        has_cluster(&first).then_some(())
    });
    node.kill();
    super::unreplicated::create_local(path.as_ref());
    let (before, real) = (
        fs::read(&path).unwrap(),
        node.directory.with_extension("real"),
    );
    fs::rename(&node.directory, &real).unwrap();
    let error = restart(node, &path, &flags).unwrap_err();
    assert!(error.contains("its former --data-dir"), "{error}");
    assert_eq!(fs::read(&path).unwrap(), before);

    fs::remove_dir_all(&node.directory).unwrap();
    fs::rename(&real, &node.directory).unwrap();
    restart(node, &path, &flags).unwrap();
}

/// Is run among the tests of FUSE.
pub(super) fn assert_a_daemon_moves_exactly_the_committed_transactions() {
    let files = tempfile::tempdir().unwrap();
    check(
        &mut Cluster::new(1),
        files.path(),
        false,
        |node, name, path| {
            let marker = format!("{path}.marker");
            restart(
                node,
                &marker,
                &[format!("--mount-database={name}={marker}")],
            )?;
            command(&["mount", &marker, path, "--", "true"]).map(|()| name)
        },
    );
}
