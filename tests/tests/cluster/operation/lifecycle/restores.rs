//! Rebuilding a cluster with its settings and users.

use super::{Machine, fails, succeeds};
use crate::harness::waiting::until;
use std::fs;

fn restored(from: &Machine, flags: &[&str]) -> Machine {
    let mut machine = Machine::new();
    succeeds(machine.init(&["--restore", "--secret", &from.path("cluster-secret")]));
    machine.start(flags);
    machine
}

fn has_settings(machine: &Machine, expected: &[&str]) {
    let all = succeeds(machine.run(&["settings"]));
    assert!(
        expected
            .iter()
            .all(|one| all.lines().any(|line| line == *one)),
        "{all}"
    );
}

#[test]
fn a_restore_has_the_configuration_unless_a_flag_says_otherwise() {
    let mut old = Machine::first(&["--page-size=8192", "--databases"]);
    succeeds(old.run(&["settings", "foreign_keys=true", "change_feed=true"]));
    succeeds(old.run(&["settings", "driver_drop_keeps_rows=false"]));
    succeeds(old.run(&["settings", "key_expiry_by_age=false"]));
    let password = succeeds(old.run(&["users", "add", "app"]));
    assert!(old.node.stop().success());

    let mut drill = restored(&old, &["--change-feed=false"]);
    has_settings(
        &drill,
        &[
            "foreign_keys=true",
            "change_feed=false",
            "driver_drop_keeps_rows=false",
            "key_expiry_by_age=false",
            "page_bytes=8192",
            "databases=true",
        ],
    );
    assert!(drill.accepts("app", &password));
    drill.wait_for_status("up to date");
    assert!(drill.node.stop().success());
    old.start(&[]);
    old.sql("INSERT INTO t VALUES (2)");
    assert!(old.node.stop().success(), "the drill took the backup");

    let staging = restored(&old, &["--restore-data-only"]);
    has_settings(&staging, &["foreign_keys=false"]);
    assert!(!staging.accepts("app", &password));
}

#[test]
fn a_user_who_is_removed_after_a_restore_stays_removed() {
    let mut old = Machine::first(&[]);
    let password = succeeds(old.run(&["users", "add", "app"]));
    old.node.stop();
    let mut new = restored(&old, &[]);
    succeeds(new.run(&["users", "remove", "app"]));
    assert!(new.node.stop().success());

    fs::remove_dir_all(new.path("data")).unwrap();
    new.node.spawn_as(new.node_command(&[]));
    until("the node waits instead of restoring again", || {
        new.node
            .stderr()
            .contains("no leader has contacted it")
            .then_some(())
    });
    fails(&new.init(&["--restore"]), "stop the node first");
    new.node.stop();
    succeeds(new.init(&["--restore"]));
    new.start(&[]);
    assert!(!new.accepts("app", &password) && new.sql("SELECT x FROM t").contains("kept"));
}

#[test]
fn a_drill_that_adds_a_user_never_takes_the_backup() {
    let mut production = Machine::first(&[]);
    let mut drill = restored(&production, &[]);
    succeeds(drill.run(&["users", "add", "tester"]));
    drill.wait_for_status("was changed while that owner was still running");
    assert!(production.node.stop().success());
    assert!(!drill.node.stop().success());
    assert!(!succeeds(restored(&production, &[]).run(&["users"])).contains("tester"));
}

#[test]
fn the_backup_key_alone_restores_and_reaches_the_other_machines() {
    let (mut old, mut new, mut other) = (Machine::first(&[]), Machine::new(), Machine::new());
    old.node.stop();
    let restore = |bucket: &str, key| {
        new.init(&[
            "--restore",
            "--backup",
            bucket,
            "--backup-key",
            &old.path(key),
        ])
    };
    fs::write(old.path("wrong"), sqlrep_backup::generate_age_key()).unwrap();
    fails(&restore(&old.bucket(), "wrong"), "another key");
    fails(&restore(&new.bucket(), "backup-key"), "no backup");
    succeeds(restore(&old.bucket(), "backup-key"));
    new.start(&[]);
    other.join(&new);
    succeeds(other.run(&["nodes", "transfer"]));
    other.sql("INSERT INTO t VALUES (2)");
    other.wait_for_status("up to date");
}
