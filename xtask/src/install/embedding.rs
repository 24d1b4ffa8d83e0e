//! A program that embeds a node, written as a user would. `cargo xtask install` builds it outside
//! this workspace.

use sqlrep_node::{Mode, Node};
use sqlrep_service::QueryOptions;
use sqlrep_sql::{Outcome, Request, Value};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    assert!(!sqlrep_extension::LIBRARY.is_empty());
    sqlrep_extension::register()?;
    let data = tempfile::tempdir()?;
    let node = Node::builder(data.path()).mode(Mode::Statement).start().await?;
    node.entered().await?;
    for sql in [
        "CREATE TABLE t (root, at)",
        "INSERT INTO t VALUES (sqrt(16), datetime('2024-07-03 12:00', 'localtime'))",
    ] {
        node.execute(Request::execute(sql)).await?;
    }
    let all = Request::query("SELECT * FROM t");
    let found = node.query(all, QueryOptions::linearizable()).await?;
    let Some(Outcome::Rows(rows)) = found.reply.outcomes.first() else {
        return Err(format!("{found:?}").into());
    };
    let noon = Value::Text("2024-07-03 12:00:00".to_owned());
    assert_eq!(rows.values, [[Value::Real(4.0), noon]]);
    node.stop().await;
    Ok(())
}
