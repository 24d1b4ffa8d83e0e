//! A counter on three nodes.
use sqlrep::Node;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let data = tempfile::tempdir()?;
    let node = |name| Node::builder(data.path().join(name));
    let a = node("a").start().await?;
    let b = node("b").join([a.raft_address()]).start().await?;
    let c = node("c").join([a.raft_address()]).start().await?;

    let schema = "CREATE TABLE counter (n); INSERT INTO counter VALUES (0)";
    a.database().execute_batch(schema).await?;
    for db in [a.database(), b.database(), c.database()] {
        db.execute("UPDATE counter SET n = n + ?", [1]).await?;
    }
    a.shutdown().await?; // The other two nodes continue.
    let row = b.database().query_row("SELECT n FROM counter", ()).await?;
    assert_eq!(row.get::<i64>("n")?, 3);
    Ok(())
}
