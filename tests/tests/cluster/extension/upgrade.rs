//! Applications keep their connections while the nodes are upgraded, whichever release their
//! library comes from. The nodes ask for read leases and chained commits if their release has them.

use super::application::{Application, Library};
use super::chains::{Bank, CHAINED, CHAINED_COMMITS, wait_for_commits};
use super::directory::{READ, directory, wait_for_files};
use super::mounted::metric;
use crate::compatibility::upgrade::{FIFTH, FOURTH, SIXTH, THIRD, make_leader, released_program};
use crate::harness::cluster::Cluster;
use crate::harness::command::{binary, run};
use crate::harness::waiting::until;
use serde_json::json;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

fn released_library(release: &str) -> Library {
    let library = Library::new();
    std::fs::remove_file(library.path()).unwrap();
    let mut command = Command::new(released_program(release));
    command.arg("library").arg(library.path());
    let written = run(command, "");
    assert_eq!(written.code, Some(0), "{}", written.err);
    library
}

/// Starts a node with `program`, and returns the path of its mount. In a cluster with further
/// databases, the node also mounts a directory.
fn spawn(cluster: &mut Cluster, at: usize, program: impl AsRef<OsStr>) -> PathBuf {
    let mut flags = cluster.bootstrap_flags();
    if program.as_ref() != released_program(THIRD) {
        flags.push("--mount-reads=lease".to_owned());
    }
    if program.as_ref() == binary() {
        flags.push(CHAINED.to_owned());
    }
    if flags.iter().any(|flag| flag == "--databases") {
        let directory = directory(cluster, at);
        std::fs::create_dir_all(&directory).unwrap();
        flags.push(format!("--mount-dir={}", directory.display()));
    }
    let node = &mut cluster.nodes[at];
    let marker = node.directory.with_extension("db");
    flags.push(format!("--mount={}", marker.display()));
    let command_line = node.command_line(Some(&node.id.to_string()), &flags);
    node.spawn_as(command_line.build(program.as_ref()));
    marker
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn libraries_of_both_releases_write_during_an_upgrade_from_a612d3f() {
    libraries_of_both_releases_write_during_an_upgrade(THIRD);
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn libraries_of_both_releases_write_during_an_upgrade_from_cc58f3e() {
    libraries_of_both_releases_write_during_an_upgrade(FOURTH);
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn libraries_of_both_releases_write_during_an_upgrade_from_8232460() {
    libraries_of_both_releases_write_during_an_upgrade(FIFTH);
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn libraries_of_both_releases_write_during_an_upgrade_from_43452b6() {
    libraries_of_both_releases_write_during_an_upgrade(SIXTH);
}

fn libraries_of_both_releases_write_during_an_upgrade(release: &str) {
    let (old, new) = (released_program(release), binary().into());
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    let markers = [0, 1, 2].map(|at| spawn(&mut cluster, at, &old));
    cluster.wait_until_ready();
    until("the markers exist", || {
        markers.iter().all(|marker| marker.exists()).then_some(())
    });
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let applications = [released_library(release), Library::new()].map(Application::python_with);
    let connect = || -> Vec<_> {
        let each = applications.iter();
        each.flat_map(|application| markers.iter().map(|marker| application.open(marker)))
            .collect()
    };
    let (kept, mut rows) = (connect(), 0);
    for (at, program) in [(0, &new), (0, &old), (0, &new), (1, &new), (2, &new)] {
        cluster.nodes[at].stop();
        spawn(&mut cluster, at, program);
        cluster.wait_until_ready();
        for leader in [0, 2] {
            make_leader(&mut cluster, leader);
            if (at, leader) == (1, 2) {
                // Only the new library asks for disk space, and only a new node reports it.
                for connection in [&kept[1], &kept[4], &kept[5]] {
                    connection.run("CREATE TABLE large AS SELECT zeroblob(9e6); DROP TABLE large");
                }
            }
            for connection in kept.iter().chain(&connect()) {
                assert_eq!(connection.run("PRAGMA journal_mode = WAL"), "wal");
                connection.run("INSERT INTO t VALUES (randomblob(5000))");
                rows += 1;
                for reader in kept.iter().chain([connection]) {
                    assert_eq!(reader.run("SELECT count(*) FROM t"), rows.to_string());
                }
            }
        }
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[rows]]));
    assert_eq!(kept[0].run("PRAGMA integrity_check"), "ok");
    cluster.assert_same_checksums();
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn a_mounted_directory_serves_both_libraries_during_an_upgrade_from_cc58f3e() {
    a_mounted_directory_serves_both_libraries_during_an_upgrade(FOURTH);
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn a_mounted_directory_serves_both_libraries_during_an_upgrade_from_8232460() {
    a_mounted_directory_serves_both_libraries_during_an_upgrade(FIFTH);
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn a_mounted_directory_serves_both_libraries_during_an_upgrade_from_43452b6() {
    a_mounted_directory_serves_both_libraries_during_an_upgrade(SIXTH);
}

fn a_mounted_directory_serves_both_libraries_during_an_upgrade(release: &str) {
    let (old, new) = (released_program(release), binary().into());
    let mut cluster = Cluster::with_flags(3, &["--mode=page", "--databases"]);
    let directories = [0, 1, 2].map(|at| {
        spawn(&mut cluster, at, &old);
        directory(&cluster, at)
    });
    cluster.wait_until_ready();
    let libraries = || [released_library(release), Library::new()];
    let (applications, libraries) = (libraries().map(Application::python_with), libraries());
    let kept = applications[0].open(directories[0].join("kept.db"));
    kept.run("PRAGMA journal_mode = WAL; CREATE TABLE t AS SELECT 0 v");
    let mut writes = 0;
    for (at, program) in [(0, &new), (0, &old), (0, &new), (1, &new), (2, &new)] {
        cluster.nodes[at].stop();
        spawn(&mut cluster, at, program);
        cluster.wait_until_ready();
        let (here, there) = (&directories[at], &directories[(at + 1) % 3]);
        for (application, library) in applications.iter().zip(&libraries) {
            let change = |program: &str, files: &[&str], expected: &[&str]| {
                let mut command = library.preloaded(program);
                command.args(files).current_dir(here);
                let changed = run(command, "");
                assert_eq!(changed.code, Some(0), "{}", changed.err);
                directories
                    .iter()
                    .for_each(|it| wait_for_files(it, expected));
            };
            application
                .open(here.join("kept.db"))
                .run("UPDATE t SET v = v + 1");
            writes += 1;
            assert_eq!(kept.run(READ), writes.to_string());
            application
                .open(here.join("a.db"))
                .run(&format!("CREATE TABLE t AS SELECT {writes} v"));
            change("mv", &["a.db", "b.db"], &["b.db", "kept.db"]);
            assert_eq!(
                application.open(there.join("b.db")).run(READ),
                writes.to_string()
            );
            change("rm", &["b.db"], &["kept.db"]);
        }
    }
    let reopened = applications[1].open(directories[0].join("kept.db"));
    assert_eq!(reopened.run("PRAGMA journal_mode"), "wal");
    cluster.assert_same_checksums();
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn supervisors_of_both_releases_take_over_during_an_upgrade_from_8232460() {
    supervisors_of_both_releases_take_over_during_an_upgrade(FIFTH);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn supervisors_of_both_releases_take_over_during_an_upgrade_from_43452b6() {
    supervisors_of_both_releases_take_over_during_an_upgrade(SIXTH);
}

#[cfg(target_os = "linux")]
fn supervisors_of_both_releases_take_over_during_an_upgrade(release: &str) {
    use super::singletons::Supervisor;
    const PROGRAM: &str = "import signal, sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=60)
db.executescript('INSERT INTO t VALUES (1)')
print('rows', *db.execute('SELECT count(*) FROM t').fetchone(), flush=True)
signal.pause()";

    let (old, new) = (released_program(release), binary().into());
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    let markers = [0, 1, 2].map(|at| spawn(&mut cluster, at, &old));
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let mut rows = 0;
    for (upgraded, leader) in [(0, 2), (1, 1), (2, 1)] {
        cluster.nodes[upgraded].stop();
        spawn(&mut cluster, upgraded, &new);
        cluster.wait_until_ready();
        make_leader(&mut cluster, leader);
        let mut active = None;
        for (program, at) in [(&new, 2), (&old, 0), (&new, 0), (&old, 2), (&new, 2)] {
            let (mut command, marker) = (Command::new(program), &markers[at]);
            command
                .args(["run", "--singleton=web", "--mount"])
                .arg(marker);
            command.args(["--", "python3", "-c", PROGRAM]).arg(marker);
            rows += 1;
            let next = Supervisor::spawn(command, marker.with_extension(format!("{rows}.log")));
            if let Some(_predecessor) = active.take() {
                next.wait_for("standing by");
                // A leader of release 0.1.5 reports no standbys.
                let expected = match leader <= upgraded || release != FIFTH {
                    true => format!("standby    web on node {}\n", at + 1),
                    false => "singleton  web runs".to_owned(),
                };
                let words = ["status", "--addr", &cluster.nodes[0].http];
                until(&expected, || {
                    crate::harness::command::sqlrep(&words, "")
                        .out
                        .find(&expected)
                });
            }
            assert_eq!(next.wait_for("rows "), rows.to_string());
            active = Some(next);
        }
    }
    cluster.assert_same_checksums();
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn a_singleton_pauses_other_writers_only_with_nodes_of_8232460() {
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    let markers = [0, 1, 2].map(|at| spawn(&mut cluster, at, released_program(FIFTH)));
    cluster.wait_until_ready();
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    for (at, expected) in ["error", "error", "ok"].into_iter().enumerate() {
        cluster.nodes[at].stop();
        spawn(&mut cluster, at, binary());
        cluster.wait_until_ready();
        make_leader(&mut cluster, 0);
        let mut baton = json!(null);
        let mut execute = |sql: &str| {
            let requests = [json!({"type": "execute", "stmt": {"sql": sql}})];
            let body = json!({"baton": baton, "requests": requests});
            let (_, response) = cluster.nodes[0].post("/v3/pipeline", &body).unwrap();
            baton = response["baton"].clone();
            response["results"][0]["type"].clone()
        };
        assert_eq!(execute("BEGIN IMMEDIATE"), "ok");
        assert_eq!(execute("INSERT INTO t VALUES (1)"), "ok");
        let mut command = super::singletons::singleton(&markers[0]);
        command.arg("true");
        assert_eq!(run(command, "").code, Some(0));
        assert_eq!(execute("COMMIT"), expected, "after node {at}");
    }
    assert_eq!(cluster.query_all("SELECT count(*) FROM t"), json!([[1]]));
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn a_singleton_rejects_the_nodes_and_the_library_of_cc58f3e() {
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    let markers = [0, 1, 2].map(|at| spawn(&mut cluster, at, released_program(FOURTH)));
    let attempt = |words: &[&OsStr]| {
        let mut command = super::singletons::singleton(&markers[0]);
        command.arg("env").args(words);
        run(command, "")
    };
    for at in 0..3 {
        cluster.wait_until_ready();
        make_leader(&mut cluster, 1);
        let ran = attempt(&[]);
        assert!(
            ran.code == Some(1) && ran.err.contains("upgrade it first"),
            "{ran:?}"
        );
        assert!(cluster.nodes[at].stop().success());
        spawn(&mut cluster, at, binary());
    }
    cluster.wait_until_ready();
    assert_eq!(attempt(&[]).code, Some(0));

    let library = released_library(FOURTH);
    let preload = format!("LD_PRELOAD={}", library.path().display());
    let script = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('CREATE TABLE t (x)')";
    let ran = attempt(
        &[
            &preload,
            "python3",
            "-c",
            script,
            markers[0].to_str().unwrap(),
        ]
        .map(OsStr::new),
    );
    assert!(
        ran.code == Some(1) && ran.err.contains("before release 0.1.5"),
        "{ran:?}"
    );
}

#[test]
#[ignore = "needs the binary of an earlier release; run by `cargo xtask upgrade`"]
fn commits_are_chained_only_without_nodes_of_cc58f3e_and_include_its_library() {
    let (old, new) = (released_program(FOURTH), binary());
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    // A cluster that this release forms has settings that the old node lacks.
    let markers = [0, 1, 2].map(|at| spawn(&mut cluster, at, &old));
    cluster.wait_until_ready();
    for at in [0, 1] {
        cluster.nodes[at].stop();
        spawn(&mut cluster, at, new);
        cluster.wait_until_ready();
    }
    let (mut bank, libraries) = (
        Bank::create(&cluster),
        [released_library(FOURTH), Library::new()],
    );
    until("the marker exists", || markers[0].exists().then_some(()));
    make_leader(&mut cluster, 2);
    libraries.iter().for_each(|it| bank.start(it, &markers[0]));
    for leader in [1, 2, 0] {
        make_leader(&mut cluster, leader);
        wait_for_commits(&cluster, &[0], "mount_commits_total");
    }
    assert_eq!(metric(&cluster.nodes[0], CHAINED_COMMITS), 0);
    make_leader(&mut cluster, 1);
    cluster.nodes[2].stop();
    spawn(&mut cluster, 2, new);
    wait_for_commits(&cluster, &[0], CHAINED_COMMITS);
    assert_eq!(bank.audit(&cluster), [""; 0]);
}
