//! The change counter in SQLite's header has 32 bits, and wraps after four billion commits.

use super::application::Application::Bundled;
use super::mounted::Mounted;
use crate::backups::continuous::{restore, write_durably};
use crate::compatibility::released::transactions;
use crate::harness::cluster::Cluster;
use serde_json::json;
use std::os::unix::fs::FileExt;
use tempfile::NamedTempFile;

/// The offsets of the change counter and of its copy, the version-valid-for number.
const COUNTER_OFFSETS: [u64; 2] = [24, 92];

/// Returns a database with the empty table `t`, whose counter wraps at the second commit.
fn old_database() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    Bundled.open(file.path()).run("CREATE TABLE t (x)");
    let counter = (u32::MAX - 1).to_be_bytes();
    for offset in COUNTER_OFFSETS {
        file.as_file().write_all_at(&counter, offset).unwrap();
    }
    file
}

/// Loads that database, and calls `insert` three times to add a row. `count` counts the rows.
fn assert_commits_pass_the_wrap(cluster: &Cluster, insert: impl Fn(), count: impl Fn() -> String) {
    let node = &cluster.nodes[0];
    let file = std::fs::read(old_database().path()).unwrap();
    assert_eq!(node.upload("/db/load", &file).unwrap().status, 200);
    for (rows, counter) in [(1, u32::MAX), (2, 0), (3, 1)] {
        insert();
        assert_eq!(count(), rows.to_string());
        assert_eq!(cluster.query_all("PRAGMA data_version"), json!([[counter]]));
    }
    assert_eq!(transactions(node, "t").len(), 3);
    cluster.assert_same_checksums();
}

#[test]
fn mounts_commit_and_read_when_the_change_counter_wraps() {
    let cluster = Mounted::start(&["--change-feed"]);
    let writer = Bundled.open(cluster.marker(1));
    let reader = Bundled.open(cluster.marker(2));
    assert_commits_pass_the_wrap(
        &cluster,
        || drop(writer.run("INSERT INTO t VALUES (1)")),
        || reader.run("SELECT count(*) FROM t"),
    );
}

#[test]
fn both_modes_commit_and_back_up_when_the_change_counter_wraps() {
    for mode in ["--mode=page", "--mode=statement"] {
        let backup = tempfile::tempdir().unwrap();
        let destination = format!("--backup={}", backup.path().display());
        let flags = [
            mode,
            &destination,
            "--backup-interval=20ms",
            "--change-feed",
        ];
        let mut cluster = Cluster::with_flags(1, &flags);
        cluster.start_all();
        assert_commits_pass_the_wrap(
            &cluster,
            || _ = write_durably(&cluster.nodes[0], "INSERT INTO t VALUES (1)"),
            || {
                let (_directory, restored) = restore(backup.path(), &[]);
                Bundled.open(restored).run("SELECT count(*) FROM t")
            },
        );
    }
}
