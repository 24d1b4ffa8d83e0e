//! Copies bytes between a client and the program.
//!
//! A connection that doesn't end properly in both directions is reset, even if this process is
//! killed, so that neither side takes a truncated stream for a complete one.

use super::LAST_BYTES;
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, Interest, copy};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::timeout;

const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(15));

/// Time for which the program's machine may accept nothing. A supervisor that is cut off doesn't
/// learn of a successor.
const SILENCE_MAX: Duration = Duration::from_secs(60);

pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)?;
    SockRef::from(stream).set_linger(Some(Duration::ZERO))
}

pub(super) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    prepare(&stream)?;
    SockRef::from(&stream).set_tcp_user_timeout(Some(SILENCE_MAX))?;
    // While nothing listens on a local port, the kernel can choose it as the source port.
    match stream.local_addr()? == address {
        true => Err(ErrorKind::ConnectionRefused.into()),
        false => Ok(stream),
    }
}

/// Copies one direction, including its end.
async fn pump<'a>(mut from: ReadHalf<'a>, mut to: WriteHalf<'_>) -> io::Result<ReadHalf<'a>> {
    copy(&mut from, &mut to).await?;
    to.shutdown().await?;
    Ok(from)
}

/// Waits for the remaining direction, unless keepalive finds that its receiver is gone.
async fn finish<T>(
    remaining: impl Future<Output = io::Result<T>>,
    receiver: ReadHalf<'_>,
) -> io::Result<()> {
    tokio::select! {
        result = remaining => result.map(drop),
        _ = receiver.ready(Interest::ERROR) => Err(ErrorKind::ConnectionReset.into()),
    }
}

pub(super) async fn run(client: &mut TcpStream, program: &mut TcpStream) -> io::Result<()> {
    {
        let (from_client, to_client) = client.split();
        let (from_program, to_program) = program.split();
        let mut upload = pin!(pump(from_client, to_program));
        let mut download = pin!(pump(from_program, to_client));
        tokio::select! {
            program = &mut download => finish(upload, program?).await?,
            client = &mut upload => match client {
                Ok(client) => finish(download, client).await?,
                // A program that rejects an upload responds without reading all of it.
                Err(error) => return timeout(LAST_BYTES, download).await?.and(Err(error)),
            },
        }
    }
    SockRef::from(&*client).set_linger(None)?;
    SockRef::from(&*program).set_linger(None)
}
