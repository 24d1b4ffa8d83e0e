//! A durable SQLite cluster of three nodes, which adds three rows in each run.
//!
//! Run it with `cargo run --example sql_cluster`.
#![allow(clippy::print_stdout, reason = "the example prints its result")]

use sqlrep_host::{Builder, HostError, Value, request};
use std::path::Path;

type Mode = sqlrep_host::PageMachine;

async fn run(data: &Path, addresses: &[&str]) -> Result<Value, HostError> {
    // In production, each machine starts one of these nodes.
    let mut nodes = Vec::new();
    for (number, address) in addresses.iter().enumerate() {
        let node = Builder::new(data.join(number.to_string()), *address);
        nodes.push(node.cluster(addresses).start_sql::<Mode>().await?);
    }

    let schema = request("CREATE TABLE IF NOT EXISTS notes (text TEXT)", ())?;
    nodes[0].execute(schema).await?;
    for node in &nodes {
        let insert = request("INSERT INTO notes VALUES (?)", ["hello"])?;
        node.execute(insert).await?;
    }

    nodes.remove(0).stop().await?; // The other two nodes continue.
    let count = request("SELECT count(*) FROM notes", ())?;
    let rows = nodes[0].query(count).await?;
    for node in nodes {
        node.stop().await?;
    }
    Ok(rows.values[0][0].clone())
}

#[tokio::main]
async fn main() -> Result<(), HostError> {
    let addresses = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    println!("notes: {:?}", run(Path::new("sql-data"), &addresses).await?);
    Ok(())
}

#[tokio::test]
async fn the_rows_of_both_runs_are_kept() {
    let data = tempfile::tempdir().unwrap();
    let addresses = sqlrep_launcher::free_addresses(3).unwrap();
    let addresses = Vec::from_iter(addresses.iter().map(String::as_str));
    for count in [3, 6] {
        assert_eq!(
            run(data.path(), &addresses).await.unwrap(),
            Value::Integer(count)
        );
    }
}
