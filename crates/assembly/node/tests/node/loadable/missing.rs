//! Nodes that lack an extension which the schema needs.

use super::*;
use crate::wait_until;
use sqlrep_node::Profile;
use sqlrep_service::Role;

/// Statements that can't run without the extension, and the name that their error must contain.
const NEEDS_EXTENSION: &[(&str, &str)] = &[
    ("INSERT INTO plain (v) VALUES (flip('x'))", "flip"),
    ("INSERT INTO indexed VALUES ('x')", "flip"),
    ("REPLACE INTO indexed (rowid, v) VALUES (1, 'x')", "flip"),
    ("UPDATE indexed SET v = 'x'", "flip"),
    ("DELETE FROM indexed WHERE v = 'ab'", "flip"),
    ("INSERT INTO collated (v) VALUES ('x')", "backwards"),
    ("UPDATE collated SET v = 'x'", "backwards"),
    ("DELETE FROM collated WHERE v = 'ab'", "backwards"),
    ("INSERT INTO checked VALUES ('no')", "flip"),
    ("INSERT INTO derived VALUES ('x')", "flip"),
    ("INSERT INTO memo VALUES ('x')", "notes"),
    ("REINDEX by_function", "flip"),
    ("REINDEX by_collation", "backwards"),
    ("DROP TABLE memo", "notes"),
    ("ALTER TABLE memo RENAME TO moved", "notes"),
    ("ALTER TABLE collated RENAME COLUMN v TO w", "backwards"),
];

/// Statements that may succeed or fail, as long as they damage nothing.
const MAINTENANCE: &[&str] = &[
    "REINDEX",
    "ANALYZE",
    "PRAGMA optimize(0x10002)",
    "VACUUM",
    "ALTER TABLE collated DROP COLUMN other",
    "ALTER TABLE collated ALTER COLUMN v TO v TEXT",
    "ALTER TABLE indexed ALTER COLUMN v TO v TEXT NOT NULL",
    "ALTER TABLE checked ADD COLUMN w CHECK (w IS NULL)",
    "ALTER TABLE plain RENAME COLUMN id TO number",
];

fn assert_names_a_missing_part(error: &str) {
    let mut names = ["flip", "backwards", "notes"].into_iter();
    assert!(names.any(|name| error.contains(name)), "{error}");
}

/// Runs everything that could damage or misreport the data on a node without the extension.
async fn use_without_extension(node: &Node) {
    for (sql, name) in NEEDS_EXTENSION {
        let error = execute(node, sql).await.expect_err(sql);
        assert!(error.contains(name), "{sql}: {error}");
    }
    for sql in MAINTENANCE {
        if let Err(error) = execute(node, sql).await {
            assert_names_a_missing_part(&error);
        }
    }
    if let Err(error) = node.vacuum().await {
        assert_names_a_missing_part(&error.to_string());
    }
    if let Err(error) = backup(node, VACUUMED, &[]).await {
        assert_names_a_missing_part(&error);
    }
    for sql in ["PRAGMA integrity_check", "PRAGMA quick_check"] {
        assert_names_a_missing_part(&query(node, sql).await.unwrap_err());
    }
    let matches = "SELECT v FROM collated WHERE v >= 'a' ORDER BY v";
    assert_eq!(query(node, matches).await.unwrap(), "ab ba");
    execute(node, "INSERT INTO plain (v) VALUES ('new')")
        .await
        .unwrap();
    let health = node.admin().health(true, LIMIT).await;
    assert!(health.store && health.database.is_ok(), "{health:?}");
    assert_eq!(node.status().out_of_service, None);
}

#[tokio::test]
async fn a_restart_without_the_extension_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(extended(directory.path(), 1)).await;
    let empty = empty_database(&node).await;
    create_schema(&node).await;
    Box::pin(node.stop()).await;

    let node = start(builder(directory.path(), 1)).await;
    assert!(node.admin().extensions().files.is_empty());
    use_without_extension(&node).await;
    let file = backup(&node, FILE, &[]).await.unwrap();
    let dump = backup(&node, DUMP, &[]).await.unwrap();
    let one_table = backup(&node, DUMP, &["memo"]).await.unwrap();
    Box::pin(node.stop()).await;

    let node = start(extended(directory.path(), 1)).await;
    assert_intact(&node).await;
    for file in [file, dump] {
        load(&node, empty.clone()).await.unwrap();
        load(&node, file).await.unwrap();
        assert_intact(&node).await;
        assert_eq!(
            query(&node, "SELECT v FROM plain").await.unwrap(),
            "ab ba new"
        );
    }
    load(&node, empty).await.unwrap();
    load(&node, one_table).await.unwrap();
    assert_eq!(
        query(&node, "SELECT body FROM memo").await.unwrap(),
        "ab ba"
    );
    Box::pin(node.stop()).await;
}

#[tokio::test]
async fn a_table_that_is_ordered_by_a_missing_collation_is_never_dumped_as_empty() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(extended(directory.path(), 1)).await;
    let create = "CREATE TABLE keyed (k COLLATE backwards PRIMARY KEY) WITHOUT ROWID";
    execute(&node, create).await.unwrap();
    execute(&node, "INSERT INTO keyed VALUES ('a')")
        .await
        .unwrap();
    Box::pin(node.stop()).await;
    let node = start(builder(directory.path(), 1)).await;
    assert_names_a_missing_part(&backup(&node, DUMP, &[]).await.unwrap_err());
    for sql in [
        "INSERT INTO keyed VALUES ('b')",
        "DELETE FROM keyed WHERE k > ''",
    ] {
        execute(&node, sql).await.expect_err(sql);
    }
    let error = query(&node, "SELECT * FROM keyed").await.unwrap_err();
    assert_eq!(error, "no query solution");
    Box::pin(node.stop()).await;
    let report = sqlrep_node::check::check(&directory.path().join("1")).unwrap();
    assert_eq!(
        report.verdict(),
        sqlrep_node::check::Verdict::Note,
        "{report:?}"
    );
}

#[tokio::test]
async fn members_report_the_difference_and_survive_a_leader_without_the_extension() {
    let directory = tempfile::tempdir().unwrap();
    // Long timeouts keep a busy machine from changing the leader.
    let start = |builder: TestNode| start(builder.profile(Profile::Wide));
    let first = start(extended(directory.path(), 1)).await;
    create_schema(&first).await;
    let second = start(builder(directory.path(), 2).join([first.raft_address()])).await;
    let reports = |node: &Node, expected: &[&str]| {
        let metric = node.status().metrics["extension_differences"];
        node.admin().extensions().differences == expected && (metric == 0.0) == expected.is_empty()
    };
    let here = "the extensions differ: this node lacks sample.so, which node 1 has";
    wait_until("the node warns", || reports(&second, &[here])).await;
    wait_until("its peer warns", || {
        reports(&first, &["the extensions differ: node 2 lacks sample.so"])
    })
    .await;

    if second.admin().role() != Role::Leader {
        let transfer = first.admin().step_down(NodeId::new(2), LIMIT).await;
        transfer.unwrap();
    }
    use_without_extension(&second).await;
    assert_intact(&first).await;

    Box::pin(second.stop()).await;
    let second = start(extended(directory.path(), 2).join([first.raft_address()])).await;
    wait_until("the warnings end", || {
        reports(&first, &[]) && reports(&second, &[])
    })
    .await;
    assert_intact(&second).await;
    for node in [second, first] {
        Box::pin(node.stop()).await;
    }
}
