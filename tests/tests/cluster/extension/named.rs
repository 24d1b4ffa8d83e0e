//! `--mount-database`: several databases as files.

use super::application::Application;
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::waiting::until;
use rusqlite::ffi::SQLITE_FULL;
use std::path::{Path, PathBuf};

pub(super) const NAMES: [&str; 3] = ["default", "cache", "queue"];
const READ: &str = "SELECT v FROM t";

pub(super) fn marker(cluster: &Cluster, node: usize, name: &str) -> PathBuf {
    cluster.nodes[node].directory.with_extension(name)
}

pub(super) fn spawn(cluster: &mut Cluster, node: usize) {
    let mut flags = cluster.bootstrap_flags();
    let flag = |name| {
        format!(
            "--mount-database={name}={}",
            marker(cluster, node, name).display()
        )
    };
    flags.extend(NAMES.map(flag));
    cluster.nodes[node].spawn(&flags);
}

pub(super) fn start() -> Cluster {
    let mut cluster = Cluster::with_flags(3, &["--mode=page", "--databases"]);
    (0..3).for_each(|node| spawn(&mut cluster, node));
    cluster.wait_until_ready();
    db(&cluster, 0, &["create", "cache"]);
    db(&cluster, 0, &["create", "queue"]);
    for (node, name) in (0..3).flat_map(|node| NAMES.map(|name| (node, name))) {
        until("the marker exists", || {
            marker(&cluster, node, name).exists().then_some(())
        });
    }
    cluster
}

pub(super) fn db(cluster: &Cluster, node: usize, words: &[&str]) -> String {
    let run = sqlrep(
        &[
            &["db"],
            words,
            &["--addr", &cluster.nodes[node].client.http],
        ]
        .concat(),
        "",
    );
    assert_eq!(run.code, Some(0), "{words:?}: {}", run.err);
    run.out
}

#[test]
fn connections_follow_their_name_through_a_failover_and_a_replacement() {
    let (mut cluster, application) = (start(), Application::python());
    let leader = cluster.leader();
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    let open = |node| NAMES.map(|name| application.open(marker(&cluster, node, name)));
    let (writers, readers) = (open(one), open(two));
    for (writer, name) in writers.iter().zip(NAMES) {
        writer.run(&format!(
            "BEGIN IMMEDIATE; CREATE TABLE t AS SELECT '{name}' v"
        ));
    }
    for ((writer, reader), name) in writers.iter().zip(&readers).zip(NAMES) {
        writer.run("COMMIT");
        assert_eq!(reader.run(READ), name);
    }
    cluster.nodes[leader].kill();
    for ((writer, reader), name) in writers.iter().zip(&readers).zip(NAMES) {
        writer.run("UPDATE t SET v = v || '!'");
        assert_eq!(reader.run(READ), format!("{name}!"));
    }
    db(&cluster, one, &["limit", "cache", "100KiB"]);
    assert_eq!(
        writers[1].try_run("UPDATE t SET v = zeroblob(200000)"),
        Err(SQLITE_FULL)
    );

    db(&cluster, one, &["delete", "cache"]);
    spawn(&mut cluster, leader);
    cluster.wait_until_ready();
    let restarted = application.open(marker(&cluster, leader, "queue"));
    assert_eq!(restarted.run(READ), "queue!");
    db(&cluster, one, &["fork", "queue", "cache"]);
    assert_eq!(readers[1].run(READ), "queue!");
    writers[1].run("UPDATE t SET v = 'copy'");
    assert_eq!(
        [readers[1].run(READ), restarted.run(READ)],
        ["copy", "queue!"]
    );
    cluster.assert_same_checksums();
}

/// Starts one node, with the database `a` mounted.
fn start_one() -> (Cluster, PathBuf) {
    crate::harness::mode::select("page");
    let mut cluster = Cluster::with_flags(1, &["--databases"]);
    cluster.start_all();
    db(&cluster, 0, &["create", "a"]);
    let path = marker(&cluster, 0, "a");
    restart(&mut cluster, "a", &path);
    until("the marker exists", || {
        (cluster.nodes[0].is_ready() && path.exists()).then_some(())
    });
    (cluster, path)
}

fn restart(cluster: &mut Cluster, name: &str, path: &Path) {
    if cluster.nodes[0].is_running() {
        cluster.nodes[0].kill();
    }
    cluster.nodes[0].spawn(&[format!("--mount-database={name}={}", path.display())]);
}

#[test]
fn a_missing_database_is_reported_and_never_created() {
    let (mut cluster, path) = start_one();
    db(&cluster, 0, &["rename", "a", "moved"]);
    std::fs::remove_file(&path).unwrap();
    restart(&mut cluster, "a", &path);
    cluster.wait_until_ready();
    until("the node reports the mount", || {
        let list = db(&cluster, 0, &["list", "--json"]);
        assert!(!list.contains("\"a\""), "{list}");
        cluster.nodes[0]
            .get("/v1/problems")?
            .1
            .contains("doesn't exist")
            .then_some(())
    });
}

#[test]
fn a_marker_keeps_its_database() {
    let (mut cluster, path) = start_one();
    let application = Application::python();
    application
        .open(&path)
        .run("CREATE TABLE t AS SELECT 'a' v");
    cluster.nodes[0].execute_ok("CREATE TABLE t AS SELECT 'default' v");
    let address = cluster.nodes[0].client.http.clone();
    let back_up = |more: &[&str]| {
        sqlrep(
            &[
                &["backup", path.to_str().unwrap(), "--addr", &address],
                more,
            ]
            .concat(),
            "",
        )
    };
    let wrong = back_up(&[]);
    assert!(
        wrong.code == Some(1) && wrong.err.contains("database \"a\""),
        "{wrong:?}"
    );
    restart(&mut cluster, "default", &path);
    assert!(!cluster.nodes[0].wait_for_exit().success());
    assert!(
        cluster.nodes[0]
            .stderr()
            .contains("belongs to the database \"a\"")
    );
    restart(&mut cluster, "a", &path);
    cluster.wait_until_ready();
    assert_eq!(back_up(&["--database=a"]).code, Some(0));
    assert_eq!(application.open(&path).run(READ), "a");
}

#[test]
fn a_transaction_is_not_committed_to_a_fork_that_has_taken_the_name() {
    let ((cluster, path), application) = (start_one(), Application::python());
    let connection = application.open(&path);
    connection.run("CREATE TABLE t AS SELECT 'old' v; BEGIN IMMEDIATE; UPDATE t SET v = 'new'");
    for words in [
        ["fork", "a", "f"],
        ["rename", "a", "old"],
        ["rename", "f", "a"],
    ] {
        db(&cluster, 0, &words);
    }
    // An earlier COMMIT could reach the former database's service, which is about to stop.
    assert_eq!(application.open(&path).run(READ), "old");
    connection.try_run("COMMIT").unwrap_err();
    assert_eq!(application.open(&path).run(READ), "old");
}
