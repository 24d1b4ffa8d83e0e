//! A program that embeds a node, written as a user would. `cargo xtask install` builds it outside
//! this workspace.

use sqlrep::{Mode, Node};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let data = tempfile::tempdir()?;
    let node = Node::builder(data.path()).mode(Mode::Statement).start().await?;
    let db = node.database();
    db.execute_batch("CREATE TABLE t (root, at)").await?;
    let insert = "INSERT INTO t VALUES (sqrt(?), datetime(?, 'localtime'))";
    db.transaction(async |tx| tx.execute(insert, (16, "2024-07-03 12:00")).await).await?;
    let row = db.query_row("SELECT * FROM t", ()).await?;
    assert_eq!(row.get::<f64>("root")?, 4.0);
    assert_eq!(row.get::<String>("at")?, "2024-07-03 08:00:00");
    Ok(node.shutdown().await?)
}
