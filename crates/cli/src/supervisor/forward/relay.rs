//! Copies bytes between a client and the program.
//!
//! The bytes that one side has sent are delivered whatever happens to that side afterwards, and at
//! the receiver's own pace. A direction that doesn't end properly is then reset, even if this
//! process is killed, so that no receiver takes a truncated stream for a complete one.

use super::peer::Peer;
use crate::supervisor::lease::View;
use futures_util::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use std::convert::Infallible;
use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Time in which the last bytes of an instance can still arrive.
pub(super) const LAST_BYTES: Duration = Duration::from_secs(2);

const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(15));

/// Time for which the program's machine may accept nothing while this supervisor is cut off, and
/// thus doesn't learn of a successor.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Time without a node or a leader after which a supervisor counts as cut off.
const CUT_OFF_AFTER: Duration = Duration::from_secs(30);

const BUFFER_BYTES: usize = 8 << 10;

/// Maximum number of bytes that are accepted for a side that is gone.
const DISCARDED_BYTES_MAX: usize = 16 << 20;

pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)?;
    SockRef::from(stream).set_linger(Some(Duration::ZERO))
}

pub(super) async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    prepare(&stream)?;
    // While nothing listens on a local port, the kernel can choose it as the source port.
    match stream.local_addr()? == address {
        true => Err(ErrorKind::ConnectionRefused.into()),
        false => Ok(stream),
    }
}

/// Applies [`SILENCE_MAX`] while this supervisor is cut off. The kernel's timeout can't tell
/// a lost machine from a program that isn't reading, so it must not apply otherwise.
pub(super) async fn limit_silence(
    program: &TcpStream,
    mut view: watch::Receiver<View>,
) -> io::Result<Infallible> {
    loop {
        wait_for_readiness(&mut view, false).await;
        let is_ready_again = timeout(CUT_OFF_AFTER, wait_for_readiness(&mut view, true));
        if is_ready_again.await.is_err() {
            SockRef::from(program).set_tcp_user_timeout(Some(SILENCE_MAX))?;
            wait_for_readiness(&mut view, true).await;
            SockRef::from(program).set_tcp_user_timeout(None)?;
        }
    }
}

async fn wait_for_readiness(view: &mut watch::Receiver<View>, is_ready: bool) {
    if view.wait_for(|it| it.is_ready == is_ready).await.is_err() {
        // The process is exiting.
        pending::<()>().await;
    }
}

/// How one direction has ended.
enum End {
    Complete,
    /// The bytes before the failure were delivered.
    SenderFailed(io::Error),
    ReceiverFailed(io::Error),
}

impl End {
    fn into_result(self) -> io::Result<()> {
        match self {
            Self::Complete => Ok(()),
            Self::SenderFailed(error) | Self::ReceiverFailed(error) => Err(error),
        }
    }
}

fn instance_ended() -> io::Error {
    io::Error::other("its instance has ended")
}

/// Copies one direction, including its end. Once the sender is `replaced`, all further waits for it
/// share [`LAST_BYTES`]. The waits for the receiver don't count.
async fn pump(from: &Peer<'_>, to: &Peer<'_>, replaced: impl Future<Output = ()> + Clone) -> End {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut patience = LAST_BYTES;
    loop {
        let read = tokio::select! {
            biased;
            read = from.read(&mut buffer) => read,
            () = replaced.clone() => {
                let began = Instant::now();
                let read = timeout(patience, from.read(&mut buffer)).await;
                patience = patience.saturating_sub(began.elapsed());
                read.unwrap_or_else(|_| Err(instance_ended()))
            }
        };
        let step = match read {
            Ok(0) => to.finish().await.map(|()| Some(End::Complete)),
            Ok(count) => to.write_all(&buffer[..count]).await.map(|()| None),
            Err(error) => to.drain().await.map(|()| Some(End::SenderFailed(error))),
        };
        if let Some(end) = step.unwrap_or_else(|error| Some(End::ReceiverFailed(error))) {
            return end;
        }
    }
}

/// Discards the input of `peer`, which may not read before it has finished writing. Returns if the
/// peer fails or sends too much.
async fn discard(peer: &Peer<'_>) {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut discarded = 0;
    while discarded < DISCARDED_BYTES_MAX {
        match peer.read(&mut buffer).await {
            Ok(0) => return pending().await,
            Ok(count) => discarded += count,
            Err(_) => return,
        }
    }
}

/// Waits for the `remaining` direction, which leads to the `sender` of the one that has ended.
async fn finish(
    end: End,
    sender: &Peer<'_>,
    remaining: impl Future<Output = End>,
) -> io::Result<()> {
    match end {
        End::Complete => tokio::select! {
            end = remaining => end.into_result(),
            error = sender.wait_for_failure() => Err(error),
        },
        End::SenderFailed(error) => Err(error),
        // The receiver may have sent something first, such as the rejection of an upload.
        End::ReceiverFailed(error) => {
            tokio::select! {
                _ = remaining => {}
                () = discard(sender) => {}
            }
            Err(error)
        }
    }
}

/// Relays a connection. `replaced` completes when the program's instance has ended, because a lost
/// or frozen machine closes nothing.
pub(super) async fn run(
    client: &TcpStream,
    program: &TcpStream,
    replaced: impl Future<Output = ()>,
) -> io::Result<()> {
    let client = Peer::new(client);
    let program = Peer::new(program);
    let replaced = replaced.shared();
    let mut download = pin!(pump(&program, &client, replaced.clone()));
    let mut upload = pin!(async {
        let overdue = replaced.then(|()| sleep(LAST_BYTES));
        tokio::select! {
            end = pump(&client, &program, pending()) => end,
            () = overdue => End::ReceiverFailed(instance_ended()),
        }
    });
    tokio::select! {
        end = &mut download => finish(end, &program, upload).await,
        end = &mut upload => finish(end, &client, download).await,
    }
}
