//! Applications keep their connections while the nodes are upgraded, whichever release their
//! library comes from. The upgraded nodes ask for read leases.

use super::application::{Application, Library};
use crate::cluster::Cluster;
use crate::command::run;
use crate::upgrade::{THIRD, make_leader, released_program};
use crate::waiting::until;
use serde_json::json;
use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

fn released_library() -> Library {
    let library = Library::new();
    std::fs::remove_file(library.path()).unwrap();
    let mut command = Command::new(released_program(THIRD));
    command.arg("library").arg(library.path());
    let written = run(command, "");
    assert_eq!(written.code, Some(0), "{}", written.err);
    library
}

/// Starts a node with `program`, and returns the path of its mount.
fn spawn(cluster: &mut Cluster, at: usize, program: impl AsRef<OsStr>) -> PathBuf {
    let mut flags = cluster.bootstrap_flags();
    if program.as_ref() == env!("CARGO_BIN_EXE_sqlrep") {
        flags.push("--mount-reads=lease".to_owned());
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
    let (old, new) = (released_program(THIRD), env!("CARGO_BIN_EXE_sqlrep").into());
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
