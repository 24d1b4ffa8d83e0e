//! One command on many databases.

use super::{command, create, fail, succeed, sum, write, write_with};
use crate::harness::cluster::Cluster;
use crate::harness::command::program;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

const NAMES: [&str; 3] = ["t*", "t.sql", "t1"];

fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_flags(1, &[flags, &["--databases"]].concat());
    cluster.start_all();
    for (name, x) in NAMES.into_iter().chain(["other"]).zip(1..) {
        create(&cluster.nodes[0], name, x);
    }
    cluster
}

fn sums(node: &NodeProcess) -> [i64; 3] {
    assert_eq!(sum(node, "other"), 4);
    NAMES.map(|name| sum(node, name))
}

fn a_migration_takes_effect_once_and_continues_after_a_failure() {
    let (cluster, script) = (start(&[]), tempfile::NamedTempFile::new().unwrap());
    let (node, path) = (&cluster.nodes[0], script.path().to_str().unwrap());
    std::fs::write(path, "UPDATE t SET x = x * 10;\nCREATE TABLE u (y);").unwrap();
    let migrate = |version| ["db", "migrate", path, "--each=t*", "--to-version", version];
    write(node, "t1", "CREATE TABLE u (y)");
    fail(
        node,
        &migrate("2"),
        "at version 0, but the script needs version 1",
    );
    fail(node, &migrate("1"), "t1: line 2: table u already exists");
    assert_eq!(sums(node), [10, 20, 3]);
    write(node, "t1", "DROP TABLE u");
    let out = std::thread::scope(|scope| {
        let racing = [(); 3].map(|()| scope.spawn(|| succeed(node, &migrate("1"))));
        racing.map(|run| run.join().unwrap()).concat()
    });
    let count = |text| out.matches(text).count();
    assert_eq!(
        [
            count("t1: migrated to version 1"),
            count("already at version 1")
        ],
        [1, 8]
    );
    assert_eq!(sums(node), [10, 20, 30]);
}

fn a_migration_rebuilds_a_table_without_deleting_the_rows_that_refer_to_it() {
    let (cluster, script) = (start(&[]), tempfile::NamedTempFile::new().unwrap());
    let (node, path) = (&cluster.nodes[0], script.path().to_str().unwrap());
    succeed(node, &["settings", "foreign_keys=true"]);
    let schema = "CREATE TABLE p (id PRIMARY KEY); INSERT INTO p VALUES (1);
        ALTER TABLE t ADD p REFERENCES p ON DELETE CASCADE; UPDATE t SET p = 1";
    write(node, "t1", schema);
    for (id, code) in [(2, 1), (1, 0)] {
        let rebuild = format!(
            "PRAGMA foreign_keys=OFF; BEGIN; CREATE TABLE new (id PRIMARY KEY);
             INSERT INTO new VALUES ({id}); DROP TABLE p; ALTER TABLE new RENAME TO p;
             PRAGMA foreign_key_check; COMMIT; PRAGMA foreign_keys=ON;"
        );
        std::fs::write(path, rebuild).unwrap();
        let run = command(
            node,
            &["db", "migrate", path, "--database=t1", "--to-version=1"],
            "",
        );
        assert_eq!((run.code, sum(node, "t1")), (Some(code), 3), "{}", run.err);
    }
}

#[test]
fn a_query_has_the_rows_of_all_databases_that_succeed() {
    let cluster = start(&[]);
    let node = &cluster.nodes[0];
    let query = [
        "shell",
        "--each=*",
        "--except=o*",
        "--format=csv",
        "-cSELECT x FROM t",
    ];
    let run = command(node, &query, "");
    assert_eq!(
        Vec::from_iter(run.out.lines()),
        ["database,x", "t*,1", "t.sql,2", "t1,3"]
    );
    assert!(
        run.code == Some(1) && run.err.contains("default: no such table"),
        "{}",
        run.err
    );
    fail(
        node,
        &["shell", "--each=t*", "-cBEGIN; DELETE FROM t"],
        "lacks a COMMIT",
    );
    fail(
        node,
        &["shell", "--each=*", "--except=typo", "-cDELETE FROM t"],
        "matches \"typo\"",
    );
    fail(node, &["shell", "--each=*", "-c.tables"], "no dot commands");
    assert_eq!(sums(node), [1, 2, 3]);
}

#[test]
fn databases_are_exported_and_rewound() {
    let directory = tempfile::tempdir().unwrap();
    let top = directory.path().display();
    let cluster = start(&[&format!("--backup={top}/backup")]);
    let node = &cluster.nodes[0];
    fail(
        node,
        &["export", "--each=t*", &format!("{top}/one.db")],
        "needs {}",
    );
    succeed(node, &["export", "--each=t*", &format!("{top}/new/{{}}")]);
    for name in NAMES {
        assert!(
            std::fs::read(format!("{top}/new/{name}"))
                .unwrap()
                .starts_with(b"SQLite")
        );
    }
    // The second upload leaves the first one in the past.
    for table in ["u", "v"] {
        write_with(
            node,
            "other",
            "durable=backup",
            &format!("CREATE TABLE {table} (y)"),
        );
    }
    let to = format!("--to={}", jiff::Timestamp::now());
    succeed(node, &["shell", "--each=t*", "-cDELETE FROM t"]);
    fail(node, &["rewind", "--each=t*", &to], "returns 3 databases");
    assert_eq!(sums(node), [0; 3]);
    let out = succeed(node, &["rewind", "--each=t*", &to, "--yes", "--json"]);
    assert_eq!(
        (out.matches("replaced_txid").count(), sums(node)),
        (3, [1, 2, 3])
    );
}

#[test]
fn a_rewind_names_the_databases_that_it_leaves_alone_or_returns_all() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start(&[&format!("--backup={}", directory.path().display())]);
    let node = &cluster.nodes[0];
    write(node, "default", "CREATE TABLE t AS SELECT 5 AS x");
    for sql in ["CREATE TABLE u (y)", "CREATE TABLE v (y)"] {
        write_with(node, "other", "durable=backup", sql);
    }
    let to = format!("--to={}", jiff::Timestamp::now());
    let rewind = |flags: &[&str]| command(node, &[&["rewind", &to, "--yes"], flags].concat(), "");
    let all = || ["default", "t1", "other", "new"].map(|name| sum(node, name));
    create(node, "new", 6);
    succeed(node, &["shell", "--each=*", "-cUPDATE t SET x = -x"]);

    let run = rewind(&["--each=*"]);
    assert_eq!((run.code, all()), (Some(1), [-5, -3, -4, -6]), "{run:?}");
    assert!(run.err.contains("add --except=new"), "{run:?}");

    let run = rewind(&[]);
    assert_eq!((run.code, all()), (Some(0), [5, -3, -4, -6]), "{run:?}");
    assert!(run.out.starts_with("The database \"default\""), "{run:?}");
    let is_named = |name: &str| run.err.contains(&format!("{name:?}"));
    assert_eq!(["default", "t1", "new"].map(is_named), [false, true, true]);

    let run = rewind(&["--database=t1"]);
    let is_named = |name: &str| run.err.contains(&format!("{name:?}"));
    assert_eq!(["default", "t1", "new"].map(is_named), [true, false, true]);

    let run = rewind(&["--each=*", "--except=new"]);
    assert_eq!((run.code, all()), (Some(0), [5, 3, 4, -6]), "{run:?}");
    assert!(run.err.contains("alone: \"new\";"), "{run:?}");
}

#[test]
fn an_interrupted_rewind_prints_how_to_undo_each_database_that_it_changed() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = start(&[&format!("--backup={}", directory.path().display())]);
    let node = &cluster.nodes[0];
    for sql in ["CREATE TABLE u (y)", "CREATE TABLE v (y)"] {
        write_with(node, "other", "durable=backup", sql);
    }
    let to = format!("--to={}", jiff::Timestamp::now());
    succeed(node, &["shell", "--each=t*", "-cDELETE FROM t"]);
    let mut rewind = program()
        .args([
            "rewind",
            "--each=t*",
            &to,
            "--yes",
            "--jobs=1",
            "--addr",
            &node.http,
        ])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(rewind.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains("undoes this"));
    kill_process(Pid::from_child(&rewind), Signal::INT).unwrap();
    let printed = 1 + lines.count();
    assert_eq!(rewind.wait().unwrap().code(), Some((printed < 3).into()));
    assert_eq!(sums(node).iter().filter(|sum| **sum > 0).count(), printed);
}

test_in_both_modes!(
    a_migration_takes_effect_once_and_continues_after_a_failure,
    a_migration_rebuilds_a_table_without_deleting_the_rows_that_refer_to_it,
);
