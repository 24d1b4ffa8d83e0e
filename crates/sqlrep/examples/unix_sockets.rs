//! Three nodes that talk over Unix sockets.

use async_trait::async_trait;
use sqlrep::Node;
use sqlrep::net::{Halves, Listener, Sockets};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use tokio::net::{UnixListener, UnixStream};

/// The address of a node is the name of its socket in this directory.
struct UnixSockets(PathBuf);

#[async_trait]
impl Sockets for UnixSockets {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let path = self.0.join(address);
        // The file of a socket outlives its process.
        let is_rejected = |error: io::Error| error.kind() == io::ErrorKind::ConnectionRefused;
        if UnixStream::connect(&path).await.is_err_and(is_rejected) {
            std::fs::remove_file(&path)?;
        }
        Ok(Box::new(Accepting(UnixListener::bind(path)?)))
    }

    async fn connect(&self, address: &str) -> io::Result<Halves> {
        Ok(split(UnixStream::connect(self.0.join(address)).await?))
    }
}

struct Accepting(UnixListener);

/// A Unix socket has no IP address. This one appears only in log messages.
const NO_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

#[async_trait]
impl Listener for Accepting {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(NO_ADDRESS)
    }

    async fn accept(&self) -> io::Result<(Halves, SocketAddr)> {
        Ok((split(self.0.accept().await?.0), NO_ADDRESS))
    }
}

fn split(stream: UnixStream) -> Halves {
    let (reading, writing) = stream.into_split();
    (Box::new(reading), Box::new(writing))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let data = tempfile::tempdir()?;
    let start = |name: &str| {
        Node::builder(data.path().join(format!("{name}.data")))
            .sockets(UnixSockets(data.path().to_owned()))
            .raft_address(name)
            .join(["a", "b", "c"])
            .bootstrap_expect(3)
            .start()
    };
    let (a, b, c) = tokio::try_join!(start("a"), start("b"), start("c"))?;
    let schema = "CREATE TABLE answer (n)";
    a.database().execute_batch(schema).await?;

    // A restarted node catches up.
    a.shutdown().await?;
    let insert = "INSERT INTO answer VALUES (?)";
    b.database().execute(insert, [42]).await?;
    let a = start("a").await?;
    a.ready().await?;
    let row = a.database().query_row("SELECT n FROM answer", ()).await?;
    assert_eq!((row.get::<i64>(0)?, c.raft_address()), (42, "c"));
    Ok(())
}

#[test]
fn the_example_runs() {
    main().unwrap();
}
