//! Three nodes with their own `Transport` and `StateMachine`, of which one survives.
//!
//! Run it with `cargo run --example own_parts`.
#![allow(clippy::print_stdout, reason = "the example prints its result")]

mod sum;
mod unix;

use sqlrep_host::{Builder, Custom, Host};
use std::path::Path;
use std::sync::Arc;
use sum::Sum;
use unix::UnixTransport;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const NODES: [&str; 3] = ["a", "b", "c"];

fn configure(data: &Path, name: &str) -> Result<Builder> {
    let sockets = data.to_owned();
    let listener = unix::listen(&sockets.join(name))?;
    let builder = Builder::new(data.join(format!("{name}.data")), name).cluster(NODES);
    Ok(builder.transport(|node| Arc::new(UnixTransport::new(node, listener, sockets))))
}

async fn start(data: &Path, name: &str) -> Result<Host<Custom<Sum>>> {
    Ok(configure(data, name)?.start_custom(Sum::open).await?)
}

async fn run(data: &Path) -> Result<u64> {
    let a = start(data, "a").await?;
    let b = start(data, "b").await?;
    let c = start(data, "c").await?;
    c.write(30).await?;

    // One machine is lost, so a write is acknowledged only once both others have synced it.
    drop(c);
    b.write_once("first", 10).await?;
    assert_eq!(a.read(Sum::value).await?, 40);

    // A second machine is lost for good, so the third one forms a new cluster.
    drop((a, b));
    configure(data, "a")?.recover().await?;
    let a = start(data, "a").await?;
    a.write(2).await?;

    // A replacement starts with an empty directory, and receives the state.
    std::fs::rename(data.join("b.data"), data.join("b.lost"))?;
    let b = start(data, "b").await?;
    assert_eq!(b.write_once("first", 10).await?, 40);
    let sum = b.read(Sum::value).await?;
    b.stop().await?;
    a.stop().await?;
    Ok(sum)
}

#[tokio::main]
async fn main() -> Result<()> {
    let data = tempfile::tempdir()?;
    println!("sum: {}", run(data.path()).await?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_core::conformance;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_survivor_keeps_the_state_and_the_idempotency_keys() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(run(data.path()).await.unwrap(), 42);
    }

    #[tokio::test]
    async fn the_transport_conforms() {
        let sockets = tempfile::tempdir().unwrap();
        conformance::transport(async |node, _| {
            let address = node.to_string();
            let listener = unix::listen(&sockets.path().join(&address)).unwrap();
            let transport = UnixTransport::new(node, listener, sockets.path().to_owned());
            (Arc::new(transport), address)
        })
        .await;
    }

    #[test]
    fn the_state_machine_conforms() {
        let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let open = |node: usize| Arc::new(Sum::open(directories[node].path()).unwrap());
        conformance::state_machine(open, |number| number, Sum::value);
    }

    #[test]
    #[should_panic(expected = "after a restart")]
    fn a_state_machine_that_loses_its_checkpoint_does_not_conform() {
        let data = tempfile::tempdir().unwrap();
        let open = |_| Arc::new(Sum::open(&tempfile::tempdir_in(&data).unwrap().keep()).unwrap());
        conformance::state_machine(open, |number| number, Sum::value);
    }
}
