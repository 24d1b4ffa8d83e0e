//! Runs three nodes in one process: `cargo run -p sqlrep-node --example three`.
//!
//! The first node forms a cluster and the others join it. Every node accepts writes and reads. The
//! first node then shuts down gracefully and transfers leadership, and the other two continue.

use sqlrep_node::{Mode, Node};
use sqlrep_sql::{Outcome, Reply, Request};
use std::error::Error;
use std::path::Path;

/// Any error, which ends the example.
pub(crate) type AnyError = Box<dyn Error + Send + Sync>;

async fn start(directory: &Path, name: &str, join: &[&str]) -> Result<Node, AnyError> {
    let node = Node::builder(directory.join(name))
        .mode(Mode::Statement)
        .join(join.iter().copied())
        .start();
    let node = Box::pin(node).await?;
    node.entered().await?;
    Ok(node)
}

fn rows(reply: &Reply) -> usize {
    match reply.outcomes.first() {
        Some(Outcome::Rows(rows)) => rows.values.len(),
        _ => 0,
    }
}

/// Runs the example in `directory`, and returns the row counts seen by the last two nodes.
pub(crate) async fn three(directory: &Path) -> Result<(usize, usize), AnyError> {
    let first = start(directory, "one", &[]).await?;
    let second = start(directory, "two", &[first.raft_address()]).await?;
    let third = start(directory, "three", &[first.raft_address()]).await?;
    second
        .execute(Request::execute("CREATE TABLE t (x)"))
        .await?;
    for node in [&first, &second, &third] {
        node.execute(Request::execute("INSERT INTO t VALUES (random())"))
            .await?;
    }
    Box::pin(first.stop()).await;
    second
        .execute(Request::execute("INSERT INTO t VALUES (4)"))
        .await?;
    let all = Request::query("SELECT x FROM t");
    let linearizable = third
        .query(all.clone(), sqlrep_service::QueryOptions::linearizable())
        .await?;
    let local = second
        .reader()
        .run(&all, &sqlrep_sql::ReadLimits::default())?;
    Box::pin(third.stop()).await;
    Box::pin(second.stop()).await;
    Ok((rows(&linearizable.reply), rows(&local)))
}

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), AnyError> {
    let directory = tempfile::tempdir()?;
    let (linearizable, local) = Box::pin(three(directory.path())).await?;
    #[allow(clippy::print_stdout, reason = "the example prints its result")]
    {
        println!("the third node has {linearizable} rows, and the second has {local}");
    }
    Ok(())
}
