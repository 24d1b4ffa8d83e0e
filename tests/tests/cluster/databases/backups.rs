//! Restores of one database and of a whole cluster.

use super::{SUM, create, fail, live, succeed, sum, write, write_with};
use crate::backups::continuous::restore;
use crate::harness::cluster::Cluster;
use crate::harness::command::{program, sqlrep};
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use rusqlite::Connection;
use serde_json::Value;
use sqlrep_launcher::Process;
use std::fs::{self, File};
use std::path::Path;

fn start(size: usize, destination: &Path, more: &[&str]) -> Cluster {
    let backup = format!("--backup={}", destination.display());
    let mut cluster = Cluster::with_flags(
        size,
        &[&[&*backup, "--backup-interval=20ms"], more].concat(),
    );
    cluster.start_all();
    cluster
}

pub(super) fn insert_durably(node: &NodeProcess, name: &str, x: i64) {
    write_with(
        node,
        name,
        "durable=backup",
        &format!("INSERT INTO t (x) VALUES ({x})"),
    );
}

pub(super) fn restored_sum(destination: &Path, options: &[&str]) -> i64 {
    let (_directory, file) = restore(destination, options);
    Connection::open(file)
        .unwrap()
        .query_row(SUM, [], |row| row.get(0))
        .unwrap()
}

/// Returns a time after all earlier uploads and before all later ones.
fn now() -> String {
    let next = || {
        let before = jiff::Timestamp::now().as_millisecond();
        let is_later = |now: &jiff::Timestamp| now.as_millisecond() > before;
        until("the next millisecond", || {
            Some(jiff::Timestamp::now()).filter(is_later)
        })
    };
    let time = next();
    next();
    time.to_string()
}

fn a_new_cluster_restores_all_databases_and_continues_their_backups() {
    let destination = tempfile::tempdir().unwrap();
    let destination = destination.path();
    let mut first = start(
        3,
        destination,
        &["--databases", "--setting=default_aliases=app.db"],
    );
    let node = &first.nodes[1];
    for (name, x, bytes) in [
        ("small", 1, 0),
        ("medium", 2, 900_000),
        ("large", 4, 3_000_000),
        ("gone", 8, 0),
    ] {
        create(node, name, x);
        write(
            node,
            name,
            &format!("UPDATE t SET filler = randomblob({bytes})"),
        );
    }
    succeed(node, &["db", "create", "empty", "--max-size=1MiB"]);
    succeed(node, &["db", "delete", "gone"]);
    insert_durably(node, "small", 10);
    let before = live(node);
    first.nodes.iter_mut().for_each(NodeProcess::kill);

    let origin = format!("--restore-from={}", destination.display());
    let second = start(3, destination, &[&origin]);
    let node = &second.nodes[2];
    assert_eq!(live(node), before);
    assert_eq!(
        ["small", "medium", "large"].map(|name| sum(node, name)),
        [11, 2, 4]
    );
    assert!(succeed(node, &["settings"]).contains("default_aliases=app.db"));
    second.assert_same_checksums();
    let taken_over = || {
        let path = "/dbs/large/db/execute?durable=backup";
        let (_, response) = node
            .client
            .post(path, &serde_json::json!(["UPDATE t SET x = 40"]))
            .unwrap();
        response["error"].is_null().then_some(())
    };
    until("the lease of the first cluster has expired", taken_over);
    assert_eq!(restored_sum(destination, &["--database=large"]), 40);
    assert_eq!(restored_sum(destination, &["--database=small"]), 11);
    let (_directory, empty) = restore(destination, &["--database=empty"]);
    assert_eq!(empty.metadata().unwrap().len(), 0);
}

fn a_database_can_be_rewound_to_the_time_when_it_was_empty() {
    let destination = tempfile::tempdir().unwrap();
    let cluster = start(1, destination.path(), &["--databases"]);
    let node = &cluster.nodes[0];
    create(node, "other", 0);
    insert_durably(node, "other", 1);
    let before_creation = now();
    succeed(node, &["db", "create", "a"]);
    succeed(node, &["db", "create", "unused"]);
    insert_durably(node, "other", 1);
    let time = now();
    write(node, "a", "CREATE TABLE t (x)");
    insert_durably(node, "a", 7);
    let rewind = |name, flag, state: &str| {
        succeed(node, &["rewind", "--database", name, "--yes", flag, state])
    };
    let words = ["rewind", "--database=a", "--yes", "--to", &before_creation];
    fail(node, &words, "nothing from before that time");
    // The list of databases has transactions too, but --txid doesn't select those.
    let words = ["rewind", "--database=a", "--yes", "--to=1h ago"];
    fail(node, &words, "its oldest state is --timestamp 2");
    for name in ["a", "unused"] {
        let done = rewind(name, "--to", &time);
        assert!(done.contains("its empty state"), "{done}");
        write(node, name, "CREATE TABLE t (x)");
        insert_durably(node, name, 3);
        assert_eq!(restored_sum(destination.path(), &["--database", name]), 3);
        rewind(name, "--txid", done.split_whitespace().last().unwrap());
    }
    write(node, "unused", "CREATE TABLE t (x)");
    assert_eq!(["a", "other"].map(|name| sum(node, name)), [7, 2]);
    let words = ["rewind", "--yes", "--txid=0000000000000000"];
    fail(node, &words, "nothing from before transaction");
}

#[test]
fn an_earlier_state_of_one_database_can_be_restored_forked_and_rewound_to() {
    let (destination, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (destination, key) = (destination.path(), keys.path().join("key"));
    fs::write(&key, sqlrep_backup::generate_age_key()).unwrap();
    let key = format!("--backup-key={}", key.display());
    let cluster = start(1, destination, &["--databases", &key]);
    let node = &cluster.nodes[0];
    create(node, "secret-name", 1);
    create(node, "other", 0);
    insert_durably(node, "secret-name", 2);
    let time = now();
    succeed(node, &["db", "rename", "secret-name", "a"]);
    insert_durably(node, "a", 4);
    create(node, "secret-name", 100);
    insert_durably(node, "other", 8);

    for (name, time, expected) in [
        ("secret-name", &*time, 3),
        ("a", &time, 3),
        ("secret-name", "0s ago", 100),
    ] {
        assert_eq!(
            restored_sum(
                destination,
                &[&key, "--database", name, "--timestamp", time]
            ),
            expected
        );
    }
    succeed(node, &["db", "fork", "a", "then", "--timestamp", &time]);
    fail(
        node,
        &["db", "fork", "a", "early", "--timestamp", "1h ago"],
        "from before that time",
    );
    fail(
        node,
        &["db", "fork", "b", "unknown", "--timestamp", &time],
        "no database named",
    );
    let undo = succeed(node, &["rewind", "--database=a", "--yes", "--to", &time]);
    assert_eq!(
        ["then", "a", "other"].map(|name| sum(node, name)),
        [3, 3, 8]
    );
    succeed(
        node,
        &[
            "rewind",
            "--database=a",
            "--yes",
            "--txid",
            undo.split_whitespace().last().unwrap(),
        ],
    );
    assert_eq!(sum(node, "a"), 7);

    let list = |more: &[&str]| {
        let words = [
            "backups",
            destination.to_str().unwrap(),
            "--list-databases",
            "--json",
        ];
        sqlrep(&[&words[..], more].concat(), "")
    };
    assert_ne!(list(&[]).code, Some(0), "the names must be encrypted");
    let listed: Value = serde_json::from_str(&list(&[&key]).out).unwrap();
    assert_eq!(listed[0]["name"], "a");
    assert_eq!(
        restored_sum(
            &destination.join(listed[1]["path"].as_str().unwrap()),
            &[&key]
        ),
        8
    );
}

#[test]
fn a_log_index_never_selects_the_database_that_took_the_name_later() {
    let directory = tempfile::tempdir().unwrap();
    let (destination, file) = (directory.path().join("backup"), directory.path().join("db"));
    let cluster = start(1, &destination, &["--databases"]);
    let node = &cluster.nodes[0];
    for (name, x) in [("staging", 1), ("prod", 2)] {
        create(node, name, x);
        insert_durably(node, name, 0);
    }
    let index = &node.status()["store"]["raft"]["applied_index"];
    let index = format!("--raft-index={}", index.as_u64().unwrap());
    let path = format!("dbs/{}", live(node)[1]["id"].as_str().unwrap());
    succeed(node, &["db", "rename", "prod", "old"]);
    succeed(node, &["db", "rename", "staging", "prod"]);
    insert_durably(node, "prod", 10);

    let [from, to] = [&destination, &file].map(|path| path.to_str().unwrap());
    let run = sqlrep(&["restore", "--database=prod", &index, "-o", to, from], "");
    assert!(run.err.contains("--list-databases"), "{run:?}");
    assert!(run.code != Some(0) && !file.exists(), "{run:?}");
    assert_eq!(restored_sum(&destination.join(path), &[&index]), 2);
}

#[test]
fn a_followed_copy_moves_with_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let [destination, file, log] = ["backup", "db", "log"].map(|it| directory.path().join(it));
    let cluster = start(1, &destination, &["--databases"]);
    let node = &cluster.nodes[0];
    for (name, x) in [("prod", 1), ("staging", 10), ("third", 100)] {
        create(node, name, x);
        insert_durably(node, name, 0);
    }
    let follow = || {
        let mut command = program();
        command.args(["restore", "-f", "--follow-interval=10ms", "--database=prod"]);
        command.arg("-o").args([&file, &destination]);
        Process::spawn(command.stderr(File::create(&log).unwrap())).unwrap()
    };
    let mut follower = follow();
    until("the copy exists", || file.exists().then_some(()));
    let reader = Connection::open(&file).unwrap();
    let expect_sum = |expected: i64| {
        until("the copy is current", || {
            (reader.query_row(SUM, [], |row| row.get(0)) == Ok(expected)).then_some(())
        });
    };
    expect_sum(1);

    succeed(node, &["db", "rename", "prod", "old"]);
    until("the follower reports that the name is free", || {
        let log = fs::read_to_string(&log).unwrap();
        log.contains("no database named").then_some(())
    });
    insert_durably(node, "old", 1);
    expect_sum(1);
    succeed(node, &["db", "rename", "staging", "prod"]);
    insert_durably(node, "prod", 10);
    expect_sum(20);

    follower.kill().unwrap();
    succeed(node, &["db", "delete", "prod"]);
    succeed(node, &["db", "rename", "third", "prod"]);
    insert_durably(node, "prod", 100);
    let _follower = follow();
    expect_sum(200);
}

#[test]
fn a_cluster_that_lacks_later_writes_to_a_named_database_does_not_take_the_backup() {
    let destination = tempfile::tempdir().unwrap();
    let destination = destination.path();
    let mut owner = start(1, destination, &["--databases"]);
    create(&owner.nodes[0], "a", 0);
    insert_durably(&owner.nodes[0], "a", 1);
    let drill = start(
        1,
        destination,
        &[&format!("--restore-from={}", destination.display())],
    );
    insert_durably(&owner.nodes[0], "a", 2);
    assert!(owner.nodes[0].stop().success());
    write(&drill.nodes[0], "a", "INSERT INTO t (x) VALUES (100)");
    until("the drill's cluster finds that it is stale", || {
        let status = drill.nodes[0].client.status();
        status["sqlrep"]["backup"]["failing"]
            .as_str()?
            .contains("refusing to overwrite")
            .then_some(())
    });
    assert_eq!(restored_sum(destination, &["--database=a"]), 3);
}

#[test]
fn the_last_state_of_a_purged_database_can_be_restored() {
    let destination = tempfile::tempdir().unwrap();
    let backup = format!("--backup={}", destination.path().display());
    let mut cluster = Cluster::with_flags(1, &["--databases", &backup, "--backup-interval=1h"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    create(node, "a", 1);
    insert_durably(node, "a", 2);
    write(node, "a", "INSERT INTO t (x) VALUES (4)");
    succeed(node, &["db", "delete", "a"]);
    succeed(node, &["db", "purge", "a"]);
    write_with(node, "default", "durable=backup", "CREATE TABLE t (x)");
    assert_eq!(
        restored_sum(destination.path(), &["--database=a", "--timestamp", &now()]),
        7
    );
}

#[test]
fn a_load_does_not_hide_that_the_last_changes_were_lost() {
    let destination = tempfile::tempdir().unwrap();
    let destination = destination.path();
    let url = destination.to_str().unwrap();
    let cluster = start(1, destination, &["--databases"]);
    let node = &cluster.nodes[0];
    create(node, "a", 1);
    insert_durably(node, "a", 2);
    let (directory, file) = restore(destination, &["--database=a"]);
    let listed = sqlrep(&["backups", "--list-databases", "--json", url], "").out;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    insert_durably(node, "a", 4);
    let (time, backup) = (now(), destination.join(listed[0]["path"].as_str().unwrap()));
    let changes = fs::read_dir(backup.join("ltx/0")).unwrap();
    fs::remove_file(changes.map(|file| file.unwrap().path()).max().unwrap()).unwrap();
    succeed(node, &["load", "--database=a", file.to_str().unwrap()]);
    insert_durably(node, "a", 8);
    assert_eq!(restored_sum(destination, &["--database=a"]), 11);
    let (options, out) = (
        ["--database=a", "--timestamp", &time],
        directory.path().join("out"),
    );
    let run = sqlrep(
        &[&["restore", "-o", out.to_str().unwrap(), url], &options[..]].concat(),
        "",
    );
    match run.code {
        // A compaction may have copied the file before it was removed.
        Some(0) => assert_eq!(restored_sum(destination, &options), 7),
        _ => assert!(run.err.contains("are missing"), "{run:?}"),
    }
}

#[test]
fn a_lost_manifest_is_an_error() {
    let destination = tempfile::tempdir().unwrap();
    let mut cluster = start(1, destination.path(), &["--databases"]);
    create(&cluster.nodes[0], "a", 1);
    insert_durably(&cluster.nodes[0], "a", 2);
    cluster.nodes[0].kill();
    fs::remove_dir_all(destination.path().join("dbs/catalog")).unwrap();
    let (url, says) = (
        destination.path().to_str().unwrap(),
        "dbs/catalog is missing",
    );
    let run = sqlrep(&["backups", "--list-databases", url], "");
    assert!(run.code == Some(1) && run.err.contains(says), "{run:?}");
    assert_restore_fails(url, says);
    let log = restore_incomplete(destination.path()).nodes[0].stderr();
    assert!(log.contains("restoring only the default database"), "{log}");
}

fn restore_incomplete(source: &Path) -> Cluster {
    let source = format!("--restore-from={}", source.display());
    let mut cluster = Cluster::with_flags(1, &[&source, "--restore-incomplete"]);
    cluster.start_all();
    cluster
}

/// Leaves only the uploads of a backup, and returns those of changes, oldest first.
fn changes_in(backup: &Path) -> Vec<std::path::PathBuf> {
    let compacted = (1..=3).map(|level| backup.join(format!("ltx/{level}")));
    for level in compacted.filter(|level| level.exists()) {
        fs::remove_dir_all(level).unwrap();
    }
    let files = fs::read_dir(backup.join("ltx/0")).unwrap();
    let mut files = Vec::from_iter(files.map(|file| file.unwrap().path()));
    files.sort();
    files
}

#[test]
fn incomplete_databases_are_listed_and_one_flag_accepts_their_loss() {
    for default in ["intact", "gap", "expired"] {
        let destination = tempfile::tempdir().unwrap();
        let (destination, url) = (destination.path(), destination.path().to_str().unwrap());
        let mut first = start(1, destination, &["--databases"]);
        let node = &mut first.nodes[0];
        write(node, "default", "CREATE TABLE t (x)");
        for name in ["damaged", "default", "expired", "intact", "short"] {
            if name != "default" {
                create(node, name, 0);
            }
            for x in [1, 2, 4] {
                insert_durably(node, name, x);
            }
        }
        assert!(node.stop().success());
        // Its stamp isn't the checksum of its pages.
        let (_directory, manifest) = restore(&destination.join("dbs/catalog"), &[]);
        let manifest = Connection::open(manifest).unwrap();
        let path = |name: &str| {
            let query = "SELECT 'dbs/' || id FROM databases WHERE name = ?";
            let path: String = manifest.query_row(query, [name], |row| row.get(0)).unwrap();
            destination.join(path)
        };
        fs::write(changes_in(&path("damaged")).pop().unwrap(), [7; 200]).unwrap();
        fs::remove_file(changes_in(&path("short")).pop().unwrap()).unwrap();
        fs::remove_dir_all(path("expired")).unwrap();
        match default {
            "gap" => fs::remove_file(changes_in(destination).iter().nth_back(1).unwrap()).unwrap(),
            "expired" => fs::remove_dir_all(destination.join("ltx")).unwrap(),
            _ => {}
        }

        let (origin, backup) = (format!("--restore-from={url}"), format!("--backup={url}"));
        let mut second = Cluster::new(1);
        let node = &mut second.nodes[0];
        node.spawn(&[origin.clone(), backup.clone()]);
        node.expect_exit();
        assert!(!node.wait_for_exit().success());
        let error = node.stderr();
        let third = if default == "intact" {
            "\"damaged\""
        } else {
            "\"default\""
        };
        for expected in ["\"expired\"", "\"short\"", third, "--restore-incomplete"] {
            assert!(error.contains(expected), "{error}");
        }
        assert!(!error.contains("\"intact\""), "{error}");

        node.spawn(&[origin.clone(), backup, "--restore-incomplete".to_owned()]);
        second.wait_until_ready();
        let node = &second.nodes[0];
        assert!(node.stderr().contains("\"expired\" is lost"));
        assert!(!succeed(node, &["db", "list"]).contains("expired"));
        match default {
            "expired" => write(node, "default", "CREATE TABLE t (x)"),
            _ => assert_eq!(sum(node, "default"), if default == "gap" { 1 } else { 7 }),
        }
        // The new cluster makes the backup complete again.
        insert_durably(node, "intact", 8);
        let mut third = Cluster::with_flags(1, &[&origin]);
        third.start_all();
        let sums = ["damaged", "intact", "short"].map(|name| sum(&third.nodes[0], name));
        assert_eq!(sums, [3, 15, 3]);
    }
}

#[test]
fn a_cluster_is_not_restored_from_a_partial_manifest() {
    let destination = tempfile::tempdir().unwrap();
    let (destination, says) = (destination.path(), "list of databases is incomplete");
    let url = destination.to_str().unwrap();
    let list = || sqlrep(&["backups", "--list-databases", "--json", url], "");
    let mut cluster = start(1, destination, &["--databases"]);
    let node = &mut cluster.nodes[0];
    create(node, "blocked", 1);
    create(node, "intact", 1);
    insert_durably(node, "intact", 2);
    let listed: Value = serde_json::from_str(&list().out).unwrap();
    node.kill();
    let blocked = destination.join(listed[0]["path"].as_str().unwrap());
    fs::remove_dir_all(&blocked).unwrap();
    fs::write(&blocked, "not a directory").unwrap();
    fs::remove_dir_all(destination.join("dbs/catalog")).unwrap();
    cluster.start_all();
    let run = until("a new manifest", || {
        Some(list()).filter(|run| run.out.contains("intact"))
    });
    cluster.nodes[0].kill();
    assert_restore_fails(url, says);
    assert!(run.err.contains(says), "{run:?}");
    assert_eq!(restored_sum(destination, &["--database=intact"]), 3);
    assert_eq!(sum(&restore_incomplete(destination).nodes[0], "intact"), 3);
}

fn assert_restore_fails(url: &str, says: &str) {
    let mut restored = Cluster::new(1);
    let node = &mut restored.nodes[0];
    node.spawn(&[format!("--restore-from={url}")]);
    node.expect_exit();
    until("the restore fails", || {
        node.stderr().contains(says).then_some(())
    });
    assert!(!node.is_ready());
}

fn a_survivor_keeps_all_databases_and_continues_their_backups() {
    let destination = tempfile::tempdir().unwrap();
    let mut cluster = start(3, destination.path(), &["--databases"]);
    create(&cluster.nodes[0], "a", 1);
    create(&cluster.nodes[0], "b", 10);
    insert_durably(&cluster.nodes[0], "a", 1);
    write(&cluster.nodes[0], "b", "INSERT INTO t (x) VALUES (10)");
    assert_eq!(sum(&cluster.nodes[1], "b"), 20);
    cluster.kill_all_for_recovery_of(1);
    let directory = cluster.nodes[1].directory.to_str().unwrap();
    let run = sqlrep(&["recover", "--new-cluster", directory], "");
    assert_eq!(run.code, Some(0), "{run:?}");
    let (flags, survivor) = (cluster.bootstrap_flags(), &mut cluster.nodes[1]);
    survivor.spawn(&flags);
    until("the survivor is ready", || {
        survivor.is_ready().then_some(())
    });
    // The former cluster's lease lasts as long as a write waits for the backup.
    until("the survivor has taken over", || {
        let has_taken = survivor
            .stderr()
            .contains("took over the backup destination");
        has_taken.then_some(())
    });
    insert_durably(survivor, "a", 1);
    for (name, expected) in [("a", 3), ("b", 20)] {
        assert_eq!(sum(survivor, name), expected);
        assert_eq!(
            restored_sum(destination.path(), &["--database", name]),
            expected
        );
    }
}

/// After a graceful shutdown, the write is in a checkpoint, so its log entry isn't read.
fn a_recovery_reports_the_last_write_to_any_database() {
    let mut cluster = Cluster::with_flags(1, &["--databases"]);
    cluster.start_all();
    let node = &mut cluster.nodes[0];
    write(node, "default", "CREATE TABLE t (x)");
    create(node, "a", 0);
    let before: jiff::Timestamp = now().parse().unwrap();
    write(node, "a", "INSERT INTO t (x) VALUES (1)");
    assert!(node.stop().success());
    let directory = node.directory.to_str().unwrap();
    let run = sqlrep(&["recover", "--new-cluster", directory], "");
    let (_, rest) = run.out.split_once("was made at ").unwrap();
    let reported: jiff::Timestamp = rest.split_once(".\n").unwrap().0.parse().unwrap();
    assert!(reported >= before, "{before}: {run:?}");
}

test_in_both_modes!(
    a_database_can_be_rewound_to_the_time_when_it_was_empty,
    a_recovery_reports_the_last_write_to_any_database,
    a_new_cluster_restores_all_databases_and_continues_their_backups,
    a_survivor_keeps_all_databases_and_continues_their_backups,
);
