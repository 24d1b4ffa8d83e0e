//! A complete single-node server inside another program.
//!
//! ```sh
//! cargo run -p sqlrep --features server --example embedded_server -- data 127.0.0.1:4001
//! ```

use sqlrep::Node;

#[tokio::main]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(directory), Some(address)) = (arguments.next(), arguments.next()) else {
        return Err("usage: embedded_server DIRECTORY HOST:PORT".into());
    };
    Ok(serve(&directory, &address, tokio::signal::ctrl_c()).await?)
}

async fn serve(directory: &str, address: &str, stop: impl Future) -> sqlrep::Result<()> {
    let builder = Node::builder(directory).http_address(address);
    let node = builder.start().await?;
    let schema = "CREATE TABLE IF NOT EXISTS notes (text TEXT)";
    node.database().execute_batch(schema).await?;
    tokio::select! {
        _ = stop => node.shutdown().await,
        error = node.failed() => Err(error),
    }
}

#[tokio::test]
async fn the_example_starts_and_stops() {
    let directory = tempfile::tempdir().unwrap();
    serve(directory.path().to_str().unwrap(), "127.0.0.1:0", async {})
        .await
        .unwrap();
}
