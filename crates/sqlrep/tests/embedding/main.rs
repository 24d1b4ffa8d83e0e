//! Tests of the crate as an application uses it, on real files and loopback sockets.
#![cfg(test)]

mod cluster;
mod databases;
mod differential;
mod files;
mod keys;
mod lifecycle;
mod mount;
mod threads;
mod transactions;

use sqlrep::{Builder, Database, Error, Mode, Node};
use std::time::Duration;
use tempfile::TempDir;

const MODES: [Mode; 2] = [Mode::Page, Mode::Statement];
const SCHEMA: &str = "CREATE TABLE t (n UNIQUE); INSERT INTO t VALUES (0)";
const INCREMENT: &str = "UPDATE t SET n = n + 1";

/// A single node with [`SCHEMA`].
struct Single {
    db: Database,
    node: Node,
    data: TempDir,
}

async fn single(configure: impl FnOnce(Builder) -> Builder) -> Single {
    sqlrep_core::memory::exit_at_task_panics();
    let data = tempfile::tempdir().unwrap();
    let node = configure(Node::builder(data.path())).start().await.unwrap();
    let db = node.database();
    db.execute_batch(SCHEMA).await.unwrap();
    Single { db, node, data }
}

/// Returns the body of the node's HTTP response.
fn get(node: &Node, route: &str) -> String {
    let url = format!("http://{}/{route}", node.http_address().unwrap());
    let mut curl = std::process::Command::new("curl");
    let output = curl.args(["-sS", "--noproxy", "*", &url]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

async fn sum(db: &Database) -> i64 {
    let row = db.query_row("SELECT sum(n) FROM t", ()).await.unwrap();
    row.get(0).unwrap()
}

/// Increments the counter in a way that loses updates unless transactions are isolated.
async fn read_and_increment(db: &Database) -> Result<usize, Error> {
    db.transaction(async |tx| {
        let n: i64 = tx.query_row("SELECT n FROM t", []).await?.get(0)?;
        tx.execute("UPDATE t SET n = ?", sqlrep::params![n + 1])
            .await
    })
    .await
}

async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait)
        .await
        .unwrap();
}

macro_rules! assert_fails {
    ($result:expr, $pattern:pat) => {{
        let result = $result;
        assert!(matches!(result, Err($pattern)), "{result:?}");
    }};
}
use assert_fails;
