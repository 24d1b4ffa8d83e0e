//! Loads of schemas that some connections can't open, and databases that have such a schema.

use super::{Fixture, TIMEOUT, Upload};
use crate::builder::TestNode;
use crate::small_segments;
use sqlrep_node::{Mode, Node};
use sqlrep_service::{BackupFormat, FileError, LoadOptions, QueryOptions};
use sqlrep_sql::{Outcome, Reply, Request, Rules};
use sqlrep_vfs::rusqlite::Connection;
use std::path::Path;

const EXTERNAL_CONTENT: &str = "
    CREATE TABLE t (a);
    CREATE TABLE recipe_content (id INTEGER PRIMARY KEY, body);
    CREATE VIRTUAL TABLE recipe USING fts5(body, content=recipe_content, content_rowid=id);
    CREATE TRIGGER indexed AFTER INSERT ON recipe_content BEGIN
        INSERT INTO recipe (rowid, body) VALUES (new.id, new.body);
    END;";

fn wide_view() -> String {
    let arguments = ["1"; 1000].join(", ");
    format!("CREATE TABLE t (a); CREATE VIEW v AS SELECT max({arguments});")
}

async fn start(directory: &Path, mode: Mode, rules: Rules, join: Option<&Node>) -> Node {
    let node = TestNode::new(directory)
        .mode(mode)
        .join(join.map(Node::raft_address))
        .with(small_segments)
        .with(|options| options.rules_max = rules);
    let node = Box::pin(node.start()).await.unwrap();
    node.ready(TIMEOUT).await.unwrap();
    node
}

async fn load_file(node: &Node, sql: &str) -> Result<(), FileError> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let sqlite = Connection::open(file.path()).unwrap();
    sqlite.execute_batch(sql).unwrap();
    let upload = Box::new(Upload(Some(std::fs::read(file.path()).unwrap().into())));
    let loaded = node.admin().load(upload, LoadOptions::default()).await;
    loaded.map(drop)
}

fn first_error(reply: Reply) -> Result<(), String> {
    match reply.outcomes.into_iter().next() {
        Some(Outcome::Failed(error)) => Err(error.message),
        _ => Ok(()),
    }
}

async fn write(node: &Node, sql: &str) -> Result<(), String> {
    first_error(node.execute(Request::execute(sql)).await.unwrap().reply)
}

async fn read(node: &Node, sql: &str) -> Result<(), String> {
    let query = node.query(Request::query(sql), QueryOptions::linearizable());
    first_error(query.await.unwrap().reply)
}

#[tokio::test]
async fn what_sqlite_accepts_is_loaded_as_a_file_and_as_a_dump() {
    for mode in [Mode::Statement, Mode::Page] {
        let fixture = Fixture::start(mode, &[]).await;
        for (schema, change) in [
            (
                EXTERNAL_CONTENT,
                "INSERT INTO recipe_content VALUES (NULL, 'a')",
            ),
            (&wide_view(), "INSERT INTO t SELECT * FROM v"),
        ] {
            load_file(&fixture.node, schema).await.unwrap();
            let dump = fixture.backup(BackupFormat::Sql, false).await;
            assert_eq!(write(&fixture.node, change).await, Ok(()));
            load_file(&fixture.node, "VACUUM").await.unwrap();
            fixture.load(dump).await.unwrap();
            assert_eq!(write(&fixture.node, change).await, Ok(()));
            assert_eq!(read(&fixture.node, "SELECT * FROM t").await, Ok(()));
        }
    }
}

#[tokio::test]
async fn a_load_that_a_reader_or_a_writer_cant_open_changes_nothing() {
    for mode in [Mode::Statement, Mode::Page] {
        let fixture = Fixture::start(mode, &[("compound_select_max", "3")]).await;
        write(&fixture.node, "CREATE TABLE kept (a)").await.unwrap();
        for (sql, reason) in [
            (
                "CREATE VIRTUAL TABLE f USING fts5(a);
                 CREATE TRIGGER x AFTER INSERT ON f_data BEGIN SELECT 1; END;",
                "the trigger x is on f_data",
            ),
            (
                "CREATE VIEW v AS SELECT 1 UNION SELECT 2 UNION SELECT 3 UNION SELECT 4;",
                "too many terms",
            ),
            ("CREATE TABLE sqlrep_counters (a);", "reserved"),
            ("CREATE VIEW sqlrep_counters AS SELECT 1;", "it is a view"),
        ] {
            let as_file = load_file(&fixture.node, sql).await.unwrap_err();
            let is_clear = matches!(&as_file, FileError::Input(why) if why.contains(reason));
            assert!(is_clear, "{as_file}");
            assert_eq!(fixture.load(sql).await.unwrap_err(), as_file);
        }
        let insert = "INSERT INTO kept VALUES (1)";
        assert_eq!(write(&fixture.node, insert).await, Ok(()));
        assert_eq!(read(&fixture.node, "SELECT * FROM kept").await, Ok(()));
    }
}

#[tokio::test]
async fn a_schema_that_an_earlier_release_cant_open_waits_for_the_last_upgrade() {
    for mode in [Mode::Statement, Mode::Page] {
        let data = tempfile::tempdir().unwrap();
        let path = |name: &str| data.path().join(name);
        let new = start(&path("1"), mode, Rules::default(), None).await;
        let old = start(&path("2"), mode, Rules::V10, Some(&new)).await;
        for schema in [EXTERNAL_CONTENT, &wide_view()] {
            let error = load_file(&new, schema).await.unwrap_err().to_string();
            assert!(error.contains("upgrade it first"), "{error}");
            load_file(&new, "VACUUM").await.unwrap();
            write(&new, schema).await.unwrap_err();
        }

        Box::pin(old.stop()).await;
        let upgraded = start(&path("2"), mode, Rules::default(), Some(&new)).await;
        for schema in [EXTERNAL_CONTENT, &wide_view()] {
            load_file(&new, "VACUUM").await.unwrap();
            assert_eq!(write(&new, schema).await, Ok(()));
            load_file(&upgraded, schema).await.unwrap();
            assert_eq!(read(&upgraded, "SELECT * FROM t").await, Ok(()));
        }
        for node in [upgraded, new] {
            Box::pin(node.stop()).await;
        }
    }
}

/// Under version 10 of the rules, a rename can put a trigger on a shadow table.
#[tokio::test]
async fn a_node_with_a_schema_that_it_cant_open_starts_and_is_repaired_by_a_load() {
    let damage = "CREATE VIRTUAL TABLE f USING fts3(a); CREATE TABLE t (a);
        CREATE TABLE g_stat (id INTEGER PRIMARY KEY, value);
        CREATE TRIGGER x AFTER INSERT ON g_stat BEGIN SELECT 1; END;
        ALTER TABLE f RENAME TO g";
    let insert = "INSERT INTO t VALUES (1)";
    for mode in [Mode::Statement, Mode::Page] {
        let data = tempfile::tempdir().unwrap();
        let node = start(data.path(), mode, Rules::V10, None).await;
        assert_eq!(write(&node, damage).await, Ok(()));
        Box::pin(node.stop()).await;
        for rules in [Rules::V10, Rules::default(), Rules::default()] {
            let node = start(data.path(), mode, rules, None).await;
            let error = write(&node, insert).await.unwrap_err();
            assert!(error.contains("load a corrected database"), "{error}");
            assert_eq!(read(&node, "SELECT * FROM t").await, Ok(()));
            Box::pin(node.stop()).await;
        }
        let node = start(data.path(), mode, Rules::default(), None).await;
        let repair = Box::new(Upload(Some("DROP TRIGGER x;".into())));
        let options = LoadOptions::default();
        node.admin().load(repair, options).await.unwrap();
        assert_eq!(write(&node, insert).await, Ok(()));
        Box::pin(node.stop()).await;
    }
}
