//! Databases with indexes whose expressions another SQLite has computed.

use super::*;
use crate::builder::TestNode;
use sqlrep_service::WriteOptions;
use sqlrep_vfs::rusqlite::functions::FunctionFlags;
use std::path::Path;

const REPAIRS: [&str; 3] = [
    "REINDEX main.\"by \"\"value\"\"\"",
    "REINDEX main.\"lacking\"",
    "REINDEX main.\"surplus\"",
];

/// Returns a file from a program that rounds upwards.
fn stale_file() -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let sqlite = Connection::open(file.path()).unwrap();
    let flags = FunctionFlags::SQLITE_DETERMINISTIC;
    let created =
        sqlite.create_scalar_function("round", 1, flags, |call| Ok(call.get::<f64>(0)?.ceil()));
    created.unwrap();
    let sql = "BEGIN; CREATE TABLE t (x, r AS (round(x))); CREATE TABLE u (x);
        CREATE INDEX 'by \"value\"' ON t (r);
        CREATE INDEX lacking ON t (x) WHERE round(x) = 0;
        CREATE INDEX intact ON t (abs(x));
        CREATE INDEX surplus ON u (x) WHERE round(x) = 1;
        INSERT INTO t VALUES (0.4), (7); INSERT INTO u VALUES (0.4), (7); COMMIT";
    sqlite.execute_batch(sql).unwrap();
    std::fs::read(file.path()).unwrap()
}

async fn wait_for<T>(mut find: impl FnMut() -> Option<T>) -> T {
    let poll = async {
        loop {
            match find() {
                Some(found) => return found,
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.unwrap()
}

/// Waits until the node reports `count` stale indexes, and returns the messages.
async fn reported(node: &Node, count: usize) -> Vec<String> {
    wait_for(|| {
        let problems = node.admin().monitor().unwrap().own_problems().into_iter();
        let stale = problems.filter(|problem| problem.kind == "stale_index");
        let messages = Vec::from_iter(stale.map(|problem| problem.message));
        (messages.len() == count).then_some(messages)
    })
    .await
}

/// Waits until the record lists `count` pending databases.
async fn recorded(record: &Path, count: usize) {
    let lines = || Some(std::fs::read_to_string(record).ok()?.lines().count());
    wait_for(|| lines().filter(|lines| *lines == 1 + count)).await;
}

async fn restart(Fixture { node, directory }: Fixture, meanwhile: impl FnOnce()) -> Fixture {
    node.stop().await;
    meanwhile();
    let builder = TestNode::new(directory.path().join("node")).with(crate::small_segments);
    let node = Box::pin(builder.start()).await.unwrap();
    node.ready(TIMEOUT).await.unwrap();
    Fixture { node, directory }
}

async fn assert_reported_until_repaired(mode: Mode) {
    let fixture = Fixture::start(mode, &[("databases", "true")]).await;
    let record = fixture.directory.path().join("node/checked-indexes");
    recorded(&record, 0).await;
    fixture.load(stale_file()).await.unwrap();
    for (message, repair) in reported(&fixture.node, 3).await.iter().zip(REPAIRS) {
        assert!(message.contains(&format!("`{repair}`")), "{message}");
        assert!(message.contains("database \"default\""), "{message}");
    }
    let catalog = fixture.node.catalog();
    catalog.fork("default", "copy").await.unwrap();
    recorded(&record, 1).await;

    // The same SQLite checks only the pending database, and so doesn't notice the fork.
    let fixture = restart(fixture, || {}).await;
    reported(&fixture.node, 3).await;
    for repair in REPAIRS {
        fixture.run(repair).await.unwrap();
    }
    reported(&fixture.node, 0).await;
    recorded(&record, 0).await;

    let other_build = || std::fs::write(&record, "0000000000000001\n").unwrap();
    let fixture = restart(fixture, other_build).await;
    for message in reported(&fixture.node, 3).await {
        assert!(message.contains("database \"copy\""), "{message}");
    }
    let copy = fixture.node.catalog().open("copy").await.unwrap();
    let reindex = copy.execute(Request::execute("REINDEX"), WriteOptions::default());
    assert!(!reindex.await.unwrap().reply.all_failed());
    reported(&fixture.node, 0).await;
    recorded(&record, 0).await;
}

#[tokio::test]
async fn a_stale_index_is_reported_until_it_is_repaired() {
    let both = [Mode::Page, Mode::Statement].map(|it| Box::pin(assert_reported_until_repaired(it)));
    futures_util::future::join_all(both).await;
}

#[tokio::test]
async fn an_imported_database_is_checked() {
    let fixture = Fixture::start(Mode::Page, &[("databases", "true")]).await;
    recorded(&fixture.directory.path().join("node/checked-indexes"), 0).await;
    let (catalog, file) = (fixture.node.catalog(), std::io::Cursor::new(stale_file()));
    catalog.import("app", Box::new(file), None).await.unwrap();
    reported(&fixture.node, 3).await;
    catalog.open("app").await.unwrap().delete().await.unwrap();
    reported(&fixture.node, 0).await;
}

#[tokio::test]
async fn a_stale_index_survives_a_backup_and_is_rebuilt_from_a_dump() {
    let fixture = Fixture::start(Mode::Page, &[]).await;
    let check = ["PRAGMA integrity_check"];
    fixture.load(stale_file()).await.unwrap();
    let findings = fixture.rows(false, &check).await;
    assert!(findings.len() >= 3, "{findings:?}");
    let backup = fixture.backup(BackupFormat::Sqlite, true).await;
    fixture.load(backup).await.unwrap();
    assert_eq!(fixture.rows(false, &check).await, findings);
    fixture.reload_dump().await.unwrap();
    let findings = fixture.rows(false, &check).await;
    assert_eq!(findings, [r#"PRAGMA integrity_check: [Text("ok")]"#]);
}
