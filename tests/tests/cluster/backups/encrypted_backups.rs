//! `--backup-key`, with each backup method.

use crate::backups::continuous::{restore, write_durably};
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, sqlrep};
use crate::harness::waiting::until;
use rusqlite::Connection;
use serde_json::json;
use sqlrep_backup::{BackupKey, decrypt_if_encrypted, generate_age_key, is_encrypted};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// A directory with the identity files `key` and `other`.
struct Site(TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        for name in ["key", "other"] {
            fs::write(site.path(name), generate_age_key()).unwrap();
        }
        site
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn flag(&self, flag: &str, name: &str) -> String {
        format!("--{flag}={}", self.path(name))
    }

    /// Starts a single node with the key `key`, and with flags whose values are in this directory.
    fn start(&self, key: &str, flags: &[(&str, &str)]) -> Cluster {
        let flags = flags.iter().copied().chain([("backup-key", key)]);
        let flags: Vec<String> = flags.map(|(flag, name)| self.flag(flag, name)).collect();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut cluster = Cluster::with_flags(1, &flags);
        cluster.start_all();
        cluster
    }

    fn is_encrypted(&self, name: &str) -> bool {
        is_encrypted(&fs::read(self.path(name)).unwrap())
    }
}

const ROW: &str = "CREATE TABLE t AS SELECT 7 AS x";

fn assert_has_row(cluster: &Cluster) {
    let rows = cluster.nodes[0].rows("SELECT x FROM t", "weak");
    assert_eq!(rows.unwrap()[0][0], 7);
}

#[track_caller]
fn assert_fails(arguments: &[&str], expected: &str) {
    let run = sqlrep(arguments, "");
    assert!(run.code == Some(1) && run.err.contains(expected), "{run:?}");
}

#[test]
fn a_continuous_backup_is_restored_and_continued_only_with_its_key() {
    let site = Site::new();
    let mut first = site.start("key", &[("backup", "backup")]);
    write_durably(&first.nodes[0], ROW);
    assert!(first.nodes[0].stop().success());
    let (backup, output) = (site.path("backup"), site.path("out.db"));
    let command = ["restore", "--if-replica-exists", "-o", &output, &backup];
    assert_fails(&command, "it is encrypted");
    let other = site.flag("backup-key", "other");
    assert_fails(&[&command[..], &[&other]].concat(), "another key");

    let listing = || sqlrep(&["backups", &backup], "").out;
    let before = listing();
    fs::write(site.path("row.sql"), ROW).unwrap();
    let stranger = site.start("other", &[("backup", "backup"), ("init-from", "row.sql")]);
    until("the node reports the wrong key", || {
        let failing = stranger.nodes[0].client.status()["sqlrep"]["backup"]["failing"].to_string();
        failing.contains("another key").then_some(())
    });
    assert_eq!(listing(), before);
    drop(stranger);

    let second = site.start("key", &[("backup", "backup"), ("restore-from", "backup")]);
    assert_has_row(&second);
    write_durably(&second.nodes[0], "UPDATE t SET x = 8");
    let (_directory, restored) = restore(Path::new(&backup), &[&site.flag("backup-key", "key")]);
    let restored = Connection::open(restored).unwrap();
    let x = restored.query_row("SELECT x FROM t", [], |row| row.get(0));
    assert_eq!(x, Ok(8));
}

#[test]
fn scheduled_backups_and_exports_are_encrypted() {
    let site = Site::new();
    let sub = json!({"dir": site.path("full"), "name": "app.db.gz"});
    let upload = json!({"version": 1, "type": "file", "interval": "1s", "sub": sub});
    let download = json!({"version": 1, "type": "file", "sub": sub});
    fs::write(site.path("upload.json"), upload.to_string()).unwrap();
    fs::write(site.path("download.json"), download.to_string()).unwrap();
    let mut first = site.start("key", &[("auto-backup", "upload.json")]);
    first.nodes[0].client.execute_ok(ROW);
    let address = format!("--addr={}", first.nodes[0].http);
    let (key, export) = (site.flag("backup-key", "key"), site.path("app.db.age"));
    assert_fails(&["backup", &address, &export], "there is no key");
    let run = sqlrep(&["backup", &address, &key, &export], "");
    assert_eq!(run.code, Some(0), "{run:?}");

    first.nodes[0].client.execute_ok("DELETE FROM t");
    assert_fails(&["load", &address, &export], "it is encrypted");
    let (bytes, cut) = (fs::read(&export).unwrap(), site.path("cut"));
    fs::write(&cut, &bytes[..bytes.len() - 1]).unwrap();
    assert_fails(&["load", &address, &key, &cut], "decryption error");
    fs::write(&cut, []).unwrap();
    assert_fails(&["load", &address, &cut], "the file is empty");
    let run = sqlrep(&["load", &address, &key, &export], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert_has_row(&first);

    assert!(first.nodes[0].stop().success());
    assert!(site.is_encrypted("app.db.age") && site.is_encrypted("full/app.db.gz"));
    assert_has_row(&site.start("key", &[("auto-restore", "download.json")]));
    assert_has_row(&site.start("key", &[("init-from", "app.db.age")]));
}

#[test]
fn an_unchanged_scheduled_backup_is_uploaded_again_with_a_new_key() {
    let site = Site::new();
    let sub = json!({"dir": site.path("full"), "name": "app.db.gz"});
    let upload = json!({"type": "file", "interval": "1s", "sub": sub});
    fs::write(site.path("upload.json"), upload.to_string()).unwrap();
    let cluster = site.start("key", &[("auto-backup", "upload.json")]);
    cluster.nodes[0].client.execute_ok(ROW);
    let [old, new] = ["key", "other"].map(|name| fs::read_to_string(site.path(name)).unwrap());
    let wait_for = |key: &str| {
        let (key, path) = (
            BackupKey::parse(key, "").unwrap(),
            site.path("full/app.db.gz"),
        );
        until("the upload has the key", || {
            let file = fs::File::open(&path).ok()?;
            decrypt_if_encrypted(Path::new(&path), file, Some(&key))
                .ok()
                .map(drop)
        });
        assert!(site.is_encrypted("full/app.db.gz"));
    };
    wait_for(&old);
    fs::write(site.path("key"), format!("{new}{old}")).unwrap();
    wait_for(&new);
}

#[test]
fn armored_initial_data_is_rejected_by_name() {
    let site = Site::new();
    fs::write(
        site.path("a.age"),
        "-----BEGIN AGE ENCRYPTED FILE-----\nYWdl",
    )
    .unwrap();
    let flags = [
        site.flag("init-from", "a.age"),
        site.flag("backup-key", "key"),
    ];
    let run = Cluster::new(1).nodes[0].run_to_exit(&[&flags[0], &flags[1]]);
    assert!(run.err.contains("ASCII armor"), "{run:?}");
}

#[test]
fn a_node_without_the_key_adds_no_timestamped_upload() {
    let site = Site::new();
    let sub = json!({"dir": site.path("full"), "name": "app.db.gz"});
    let upload = json!({"type": "file", "interval": "1s", "timestamp": true, "sub": sub});
    fs::write(site.path("upload.json"), upload.to_string()).unwrap();
    let mut first = site.start("key", &[("auto-backup", "upload.json")]);
    first.nodes[0].client.execute_ok(ROW);
    assert!(first.nodes[0].stop().success());
    let count = || fs::read_dir(site.path("full")).unwrap().count();
    let (before, node) = (count(), &mut first.nodes[0]);
    let mut keyless = program();
    keyless.args([
        "node",
        "--node-id=1",
        &site.flag("auto-backup", "upload.json"),
    ]);
    keyless.args(["--http-addr", &node.http, "--raft-addr", &node.raft]);
    keyless.arg("--data-dir").arg(&node.directory);
    node.spawn_as(keyless);
    until("the node reports the missing key", || {
        assert_eq!(count(), before);
        node.stderr().contains("it is encrypted").then_some(())
    });
}

#[test]
fn a_standalone_database_is_replicated_only_with_the_key_of_its_backup() {
    let site = Site::new();
    let (database, backup) = (site.path("app.db"), site.path("backup"));
    let application = Connection::open(&database).unwrap();
    application.execute_batch(ROW).unwrap();
    drop(application);
    let (command, key) = (
        ["replicate", "--once", &database, &backup],
        site.flag("backup-key", "key"),
    );
    let run = sqlrep(&[&command[..], &[&key]].concat(), "");
    assert_eq!(run.code, Some(0), "{run:?}");
    assert_fails(&command, "it is encrypted");
    let (_directory, restored) = restore(Path::new(&backup), &[&key]);
    let restored = Connection::open(restored).unwrap();
    let x = restored.query_row("SELECT x FROM t", [], |row| row.get(0));
    assert_eq!(x, Ok(7));
}

#[test]
fn a_local_export_needs_no_quorum() {
    let (site, mut cluster) = (Site::new(), Cluster::start(3));
    cluster.nodes[0].client.execute_ok(ROW);
    cluster.query_all("SELECT x FROM t");
    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    let (address, copy) = (
        format!("--addr={}", cluster.nodes[0].http),
        site.path("copy.db"),
    );
    let run = sqlrep(&["backup", "--local", &address, &copy], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    let copy = Connection::open(copy).unwrap();
    assert_eq!(
        copy.query_row("SELECT x FROM t", [], |row| row.get(0)),
        Ok(7)
    );
}
