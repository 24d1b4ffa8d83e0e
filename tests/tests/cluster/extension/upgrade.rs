//! Applications keep their connections while the nodes are upgraded, whichever release their
//! library comes from. The nodes ask for read leases and chained commits.

use super::application::{Application, Library};
use super::chains::{Bank, CHAINED_COMMITS, wait_for_commits};
use super::directory::{READ, directory, wait_for_files};
use super::mounted::metric;
use crate::compatibility::upgrade::{make_leader, released_program};
use crate::harness::cluster::Cluster;
use crate::harness::command::{binary, run};
use crate::harness::waiting::until;
use serde_json::json;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

fn released_library() -> Library {
    let library = Library::new();
    std::fs::remove_file(library.path()).unwrap();
    let mut command = Command::new(released_program());
    command.arg("library").arg(library.path());
    let written = run(command, "");
    assert_eq!(written.code, Some(0), "{}", written.err);
    library
}

/// Starts a node with `program`, and returns the path of its mount. In a cluster with further
/// databases, the node also mounts a directory.
fn spawn(cluster: &mut Cluster, at: usize, program: impl AsRef<OsStr>) -> PathBuf {
    let mut flags = cluster.bootstrap_flags();
    flags.extend(["--mount-reads=lease", "--mount-commits=chained"].map(str::to_owned));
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
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn libraries_of_both_releases_write_during_an_upgrade() {
    let (old, new) = (released_program(), binary().into());
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    let markers = [0, 1, 2].map(|at| spawn(&mut cluster, at, &old));
    cluster.wait_until_ready();
    until("the markers exist", || {
        markers.iter().all(|marker| marker.exists()).then_some(())
    });
    cluster.nodes[0].execute_ok("CREATE TABLE t (x)");
    let applications = [released_library(), Library::new()].map(Application::python_with);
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
                // A large commit asks its node for disk space.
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
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn a_mounted_directory_serves_both_libraries_during_an_upgrade() {
    let (old, new) = (released_program(), binary().into());
    let mut cluster = Cluster::with_flags(3, &["--mode=page", "--databases"]);
    let directories = [0, 1, 2].map(|at| {
        spawn(&mut cluster, at, &old);
        directory(&cluster, at)
    });
    cluster.wait_until_ready();
    let libraries = || [released_library(), Library::new()];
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
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn supervisors_of_both_releases_take_over_during_an_upgrade() {
    use super::singletons::Supervisor;
    const PROGRAM: &str = "import signal, sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=60)
db.executescript('INSERT INTO t VALUES (1)')
print('rows', *db.execute('SELECT count(*) FROM t').fetchone(), flush=True)
signal.pause()";

    let (old, new) = (released_program(), binary().into());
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
                let expected = format!("standby    web on node {}\n", at + 1);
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
#[ignore = "needs the binary of the last release; run by `cargo xtask upgrade`"]
fn only_the_current_library_chains_and_does_so_under_a_leader_of_either_release() {
    let mut cluster = Cluster::with_flags(3, &["--mode=page"]);
    let markers = [0, 1, 2].map(|at| spawn(&mut cluster, at, released_program()));
    cluster.wait_until_ready();
    for at in [0, 1] {
        cluster.nodes[at].stop();
        spawn(&mut cluster, at, binary());
        cluster.wait_until_ready();
    }
    let mut bank = Bank::create(&cluster);
    let libraries = [released_library(), Library::new()];
    until("the marker exists", || markers[0].exists().then_some(()));
    bank.start(&libraries[0], &markers[0]);
    // The last release's node offers undecided pages, but not through a request that has a gate.
    bank.start(&libraries[1], &markers[2]);
    wait_for_commits(&cluster, &[0, 2], "mount_commits_total");
    for at in [0, 2] {
        assert_eq!(metric(&cluster.nodes[at], CHAINED_COMMITS), 0);
    }
    bank.start(&libraries[1], &markers[0]);
    for leader in [1, 2, 0] {
        make_leader(&mut cluster, leader);
        wait_for_commits(&cluster, &[0], CHAINED_COMMITS);
    }
    assert_eq!(bank.audit(&cluster), [""; 0]);
}
