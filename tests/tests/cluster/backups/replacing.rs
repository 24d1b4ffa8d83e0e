//! A restore or an export that replaces an application's file.

use crate::harness::cluster::Cluster;
use crate::harness::command::{Run, is_root, program, run, sqlrep};
use rusqlite::Connection;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;
use tempfile::TempDir;

/// A directory with the database `app.db` in WAL mode, and its backup.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        let create = "CREATE TABLE t AS SELECT 'backed up' v";
        site.open().execute_batch(create).unwrap();
        let replicated = site.run(&["replicate", "--once", "app.db", "backup"]);
        assert_eq!(replicated.code, Some(0), "{replicated:?}");
        site
    }

    fn database(&self) -> PathBuf {
        self.0.path().join("app.db")
    }

    fn open(&self) -> Connection {
        Connection::open(self.database()).unwrap()
    }

    fn run(&self, words: &[&str]) -> Run {
        let mut command = program();
        command.args(words).current_dir(self.0.path());
        run(command, "")
    }

    fn restore(&self, flags: &[&str]) -> Run {
        self.run(&[&["restore", "--force", "-o", "app.db", "backup"], flags].concat())
    }
}

fn value(connection: &Connection) -> String {
    let read = connection.query_row("SELECT v FROM t", [], |row| row.get(0));
    read.unwrap()
}

#[test]
fn a_database_whose_commits_would_be_lost_is_not_replaced() {
    let (site, cluster) = (Site::new(), Cluster::start(1));
    let path = site.database();
    let address = &cluster.nodes[0].http;
    let export = || sqlrep(&["backup", path.to_str().unwrap(), "--addr", address], "");
    for mode in ["WAL", "DELETE"] {
        let application = site.open();
        application
            .pragma_update(None, "journal_mode", mode)
            .unwrap();
        // In WAL mode, even an idle connection wouldn't notice the replacement.
        value(&application);
        if mode == "DELETE" {
            application.execute_batch("BEGIN IMMEDIATE").unwrap();
        }
        let assert_rejected = |run: Run| {
            let is_rejected = run.code == Some(1) && run.err.contains("is in use");
            assert!(is_rejected, "{mode}: {run:?}");
        };
        assert_rejected(site.restore(&[]));
        assert_rejected(site.restore(&["-f"]));
        assert_rejected(export());
        application.execute("UPDATE t SET v = ?", [mode]).unwrap();
        if mode == "DELETE" {
            application.execute_batch("COMMIT").unwrap();
        }
        drop(application);
        assert_eq!(value(&site.open()), mode);
    }

    // With a rollback journal, a reader just keeps the old file.
    let reader = site.open();
    reader.execute_batch("BEGIN").unwrap();
    value(&reader);
    assert_eq!(site.restore(&[]).code, Some(0));
    assert_eq!(value(&reader), "DELETE");
    drop(reader);
    assert_eq!(value(&site.open()), "backed up");
}

#[test]
fn a_restore_keeps_the_owner_and_mode_of_the_file_that_it_replaces() {
    let site = Site::new();
    fs::set_permissions(site.database(), Permissions::from_mode(0o660)).unwrap();
    if is_root() {
        chown(site.database(), Some(1234), Some(5678)).unwrap();
    }
    let access = || {
        let file = site.database().metadata().unwrap();
        (file.uid(), file.gid(), file.mode())
    };
    let before = access();
    assert_eq!(site.restore(&[]).code, Some(0));
    assert_eq!(access(), before);
}

#[test]
fn a_restore_to_standard_output_is_rejected() {
    let site = Site::new();
    let run = site.run(&["restore", "-o", "-", "backup"]);
    assert!(run.code == Some(2) && run.err.contains("./-"), "{run:?}");
    assert!(!site.0.path().join("-").exists());
}
