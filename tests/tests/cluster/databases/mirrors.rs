//! `--mirror-database`.

use super::{SUM, create, succeed, write};
use crate::harness::cluster::Cluster;
use crate::harness::mode::test_in_both_modes;
use crate::harness::waiting::until;
use rusqlite::Connection;

fn a_mirror_follows_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("mirror.db");
    let flag = format!("--mirror-database=a={}", path.display());
    let mut cluster = Cluster::with_flags(1, &["--databases", &flag]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let wait_for_failing = |value: u8| {
        let line = format!("\nsqlrep_mirror_failing {value}\n");
        until(&line, || {
            node.get("/metrics")?.1.contains(&line).then_some(())
        });
    };
    wait_for_failing(1);
    create(node, "a", 1);
    wait_for_failing(0);
    let reader = Connection::open(&path).unwrap();
    let read = |sql| reader.query_row(sql, [], |row| row.get::<_, i64>(0));
    let wait_for = |sql, value| until(sql, || (read(sql) == Ok(value)).then_some(()));
    write(node, "a", "INSERT INTO t (x) VALUES (2)");
    wait_for(SUM, 3);

    // The replacement has another schema with the same cookie.
    succeed(node, &["db", "create", "b"]);
    write(
        node,
        "b",
        "CREATE TABLE t (filler, x); INSERT INTO t VALUES (50, 7)",
    );
    succeed(node, &["db", "delete", "a"]);
    succeed(node, &["db", "purge", "a"]);
    wait_for_failing(1);
    assert_eq!(read(SUM), Ok(3));
    succeed(node, &["db", "rename", "b", "a"]);
    wait_for(SUM, 7);
}

test_in_both_modes!(a_mirror_follows_its_name);
