//! `sqlrep db migrate` with a directory. The command's unit tests cover its layouts and rules.

use super::{command, create, fail, succeed, sum, write};
use crate::harness::cluster::Cluster;
use crate::harness::command::sqlrep;
use crate::harness::mode::test_in_both_modes;
use crate::harness::waiting::until;
use serde_json::{Value, json};

fn concurrent_commands_apply_each_file_once_although_the_leader_crashes() {
    let mut cluster = Cluster::with_flags(3, &["--databases"]);
    cluster.start_all();
    let (files, leader) = (tempfile::tempdir().unwrap(), cluster.leader());
    let (names, follower) = (["t1", "t2", "t3"], (leader + 1) % 3);
    // Each file appends a digit, so the result shows the order and any repetition.
    for number in 1..=15 {
        let sql = format!("UPDATE t SET x = x * 16 + {number}");
        std::fs::write(files.path().join(format!("{number}_a.up.sql")), sql).unwrap();
    }
    let node = &cluster.nodes[follower];
    for name in names {
        create(node, name, 1);
    }
    let migrate = ["db", "migrate", files.path().to_str().unwrap(), "--each=t*"];
    fail(node, &migrate, "t2: the database has tables, but no record");
    let address = node.client.http.clone();
    let words = [&migrate[..], &["--baseline=1", "--addr", &address]].concat();
    std::thread::scope(|scope| {
        let racing = [(); 3].map(|()| scope.spawn(|| sqlrep(&words, "")));
        until("the first migration", || {
            (sum(&cluster.nodes[follower], "t1") > 1).then_some(())
        });
        cluster.nodes[leader].kill();
        for run in racing.map(|run| run.join().unwrap()) {
            assert_eq!(run.code, Some(0), "{}", run.err);
        }
    });
    cluster.start_all();
    let sums = names.map(|name| sum(&cluster.nodes[leader], name));
    assert_eq!(sums, [0x0123_4567_89ab_cdef; 3]);
}

fn new_violations_fail_a_migration_or_cause_a_warning() {
    let mut cluster = Cluster::with_flags(1, &["--databases"]);
    cluster.start_all();
    let (node, files) = (&cluster.nodes[0], tempfile::tempdir().unwrap());
    succeed(node, &["db", "create", "a"]);
    let schema = "CREATE TABLE p (id PRIMARY KEY); CREATE TABLE t (x REFERENCES p);
        INSERT INTO p VALUES (1); INSERT INTO t (rowid, x) VALUES (10, 1), (20, 2)";
    write(node, "a", schema);
    succeed(node, &["settings", "foreign_keys=true"]);
    let rebuild = "CREATE TABLE n (x REFERENCES p); INSERT INTO n (x) SELECT x FROM t;
        DROP TABLE t; ALTER TABLE n RENAME TO t;";
    std::fs::write(files.path().join("1.sql"), rebuild).unwrap();
    let swap = format!("{rebuild} UPDATE t SET x = 5 WHERE x = 2");
    std::fs::write(files.path().join("2.sql"), swap).unwrap();
    let path = files.path().to_str().unwrap();
    let migrate = ["db", "migrate", path, "--database=a", "--baseline=none"];
    let orphan = r#"1 row of "t" without a parent in "p""#;
    fail(node, &migrate, orphan);
    let plan = succeed(node, &[&migrate[..], &["--dry-run", "--json"]].concat());
    assert_eq!(
        serde_json::from_str::<Value>(&plan).unwrap(),
        json!({ "baseline": null, "pending": ["2.sql"], "migrated": false })
    );
    assert_eq!(sum(node, "a"), 3);

    succeed(node, &["settings", "foreign_keys=false"]);
    fail(node, &migrate, orphan);
    let run = command(node, &[&migrate[..], &["--foreign-keys=off"]].concat(), "");
    assert!(
        run.err.starts_with("warning: ") && run.err.contains(orphan),
        "{run:?}"
    );
    assert_eq!(
        (run.code, &*run.out, sum(node, "a")),
        (Some(0), "applied 2.sql\n", 6)
    );
}

test_in_both_modes!(
    concurrent_commands_apply_each_file_once_although_the_leader_crashes,
    new_violations_fail_a_migration_or_cause_a_warning,
);
