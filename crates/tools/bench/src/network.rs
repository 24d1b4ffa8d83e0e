//! The addresses of a benchmark cluster, and TCP relays that simulate latency and limited
//! bandwidth.
//!
//! ```text
//!   node 1 ──► relay of node 2 (delays each chunk, in both directions) ──► node 2
//! ```
//!
//! Invariant: a relay preserves byte order and buffers a bounded number of chunks per connection.
//!
//! A relay does not drop or reorder data. Its only jitter comes from the timer, which may deliver a
//! chunk up to 1 ms late. All connections of a relay share its bandwidth in each direction.

use crate::BenchError;
use sqlrep_env::Lock;
use sqlrep_launcher::free_addresses;
use std::net::TcpListener;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Maximum number of bytes per read.
const CHUNK_BYTES: usize = 64 << 10;

/// Maximum number of chunks buffered in one direction of a connection. When the buffer is full, the
/// sender waits.
const CHUNKS_MAX: usize = 256;

/// Delay before accepting again after `accept` failed.
const PAUSE: Duration = Duration::from_millis(5);

/// Addresses of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Addresses {
    /// The address of the HTTP API.
    pub(crate) http: String,
    /// The address on which the node listens for other nodes.
    pub(crate) listens: String,
    /// The address that the node advertises to other nodes: `listens`, or its relay.
    pub(crate) raft: String,
}

/// Allocates addresses for `nodes` nodes. If `delay` is set, also starts a relay for each node.
pub(crate) fn allocate_addresses(
    nodes: usize,
    delay: Option<Duration>,
) -> Result<(Vec<Addresses>, Option<Relays>), BenchError> {
    let free = free_addresses(2 * nodes).map_err(BenchError::Runtime)?;
    let pairs = free.as_chunks::<2>().0.iter();
    let mut addresses: Vec<Addresses> = pairs
        .map(|pair| Addresses {
            http: pair[0].clone(),
            listens: pair[1].clone(),
            raft: pair[1].clone(),
        })
        .collect();
    let Some(delay) = delay else {
        return Ok((addresses, None));
    };
    let relays = Relays::start().map_err(BenchError::Runtime)?;
    for node in &mut addresses {
        let relayed = relays.relay(node.listens.clone(), delay);
        node.raft = relayed.map_err(BenchError::Runtime)?;
    }
    Ok((addresses, Some(relays)))
}

/// The relays of a cluster. They have their own thread, because they must keep running between
/// slices. Dropping this value closes the relays and their connections.
pub(crate) struct Relays {
    /// `None` only during `drop`.
    runtime: Option<Runtime>,
    /// Bytes per second, or 0 for no limit.
    bandwidth: Arc<AtomicU64>,
}

impl Relays {
    fn start() -> std::io::Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build()?;
        Ok(Self {
            runtime: Some(runtime),
            bandwidth: Arc::default(),
        })
    }

    /// Limits the bandwidth from now on, so that a cluster can be filled at full speed first.
    pub(crate) fn limit_bandwidth(&self, bytes_per_second: NonZeroU64) {
        self.bandwidth
            .store(bytes_per_second.get(), Ordering::Relaxed);
    }

    /// Starts a relay to the address `to` on an ephemeral port, and returns the relay's address.
    fn relay(&self, to: String, delay: Duration) -> std::io::Result<String> {
        let runtime = self
            .runtime
            .as_ref()
            .expect("the runtime exists until drop");
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?.to_string();
        let _entered = runtime.enter();
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let wires = Arc::new([(); 2].map(|()| Wire::new(self.bandwidth.clone())));
        runtime.spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((caller, _)) => {
                        tokio::spawn(connection(caller, to.clone(), delay, wires.clone()));
                    }
                    // The client disconnected before it was accepted, or sockets are temporarily
                    // exhausted.
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        });
        Ok(address)
    }
}

impl Drop for Relays {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// One direction of a relay, which transmits one chunk at a time.
struct Wire {
    bandwidth: Arc<AtomicU64>,
    busy_until: Lock<Instant>,
}

impl Wire {
    fn new(bandwidth: Arc<AtomicU64>) -> Self {
        Self {
            bandwidth,
            busy_until: Lock::new(Instant::now()),
        }
    }

    /// Reserves the wire for a chunk, and returns when its last byte arrives. Counting from `due`
    /// instead of the present keeps a late timer from lowering the bandwidth.
    fn reserve(&self, due: Instant, bytes: usize) -> Instant {
        let bandwidth = self.bandwidth.load(Ordering::Relaxed);
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(bandwidth) else {
            return due;
        };
        let mut busy_until = self.busy_until.lock();
        *busy_until = due.max(*busy_until) + Duration::from_nanos(nanos);
        *busy_until
    }
}

/// Relays both directions until both are closed. If the target node is unreachable, the client's
/// connection is closed.
async fn connection(caller: TcpStream, to: String, delay: Duration, wires: Arc<[Wire; 2]>) {
    let Ok(called) = TcpStream::connect(&to).await else {
        return;
    };
    if caller.set_nodelay(true).is_err() || called.set_nodelay(true).is_err() {
        return;
    }
    let (from_caller, to_caller) = caller.into_split();
    let (from_called, to_called) = called.into_split();
    tokio::join!(
        direction(from_caller, to_called, delay, &wires[0]),
        direction(from_called, to_caller, delay, &wires[1])
    );
}

type Due = (Instant, Vec<u8>);

/// Relays one direction until the source closes or the target stops accepting data. Dropping the
/// write half signals the end of the stream to the peer.
async fn direction(from: OwnedReadHalf, to: OwnedWriteHalf, delay: Duration, wire: &Wire) {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    tokio::join!(
        read_chunks(from, sender, delay),
        write_chunks(receiver, to, wire)
    );
}

async fn read_chunks(mut from: OwnedReadHalf, sender: mpsc::Sender<Due>, delay: Duration) {
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        if !matches!(from.read_buf(&mut chunk).await, Ok(1..)) {
            return;
        }
        if sender.send((Instant::now() + delay, chunk)).await.is_err() {
            return;
        }
    }
}

async fn write_chunks(mut receiver: mpsc::Receiver<Due>, mut to: OwnedWriteHalf, wire: &Wire) {
    while let Some((due, chunk)) = receiver.recv().await {
        tokio::time::sleep_until(wire.reserve(due, chunk.len())).await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends bytes to an echo server, and returns the response and the elapsed time.
    async fn echo_round_trip(address: &str, sent: &[u8]) -> (Vec<u8>, Duration) {
        let began = Instant::now();
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut got = Vec::new();
        stream.read_to_end(&mut got).await.unwrap();
        (got, began.elapsed())
    }

    async fn echo(listener: tokio::net::TcpListener) {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut all = Vec::new();
        stream.read_to_end(&mut all).await.unwrap();
        stream.write_all(&all).await.unwrap();
    }

    #[test]
    fn relay_delivers_all_bytes_in_order_after_the_delay() {
        let runtime = crate::http::runtime().unwrap();
        let listener = runtime
            .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
            .unwrap();
        let delay = Duration::from_millis(20);
        let relays = Relays::start().unwrap();
        let to = listener.local_addr().unwrap().to_string();
        let address = relays.relay(to, delay).unwrap();
        let sent: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
        let ((got, took), ()) = runtime
            .block_on(async { tokio::join!(echo_round_trip(&address, &sent), echo(listener)) });
        assert_eq!(got, sent);
        assert!(took >= 2 * delay, "{took:?}");
    }

    #[test]
    fn chunks_queue_on_a_limited_wire_and_idle_time_is_not_saved_up() {
        let wire = Wire::new(Arc::default());
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(wire.reserve(at(0), 500), at(0));
        wire.bandwidth.store(1000, Ordering::Relaxed);
        assert_eq!(wire.reserve(at(0), 500), at(500));
        assert_eq!(wire.reserve(at(100), 200), at(700));
        assert_eq!(wire.reserve(at(5000), 100), at(5100));
    }

    #[test]
    fn relays_are_used_only_with_a_delay() {
        // The benchmarks call this function from inside a runtime.
        let runtime = crate::http::runtime().unwrap();
        let _entered = runtime.enter();
        let (addresses, relays) = allocate_addresses(3, None).unwrap();
        assert_eq!(addresses.len(), 3);
        assert!(addresses.iter().all(|node| node.raft == node.listens));
        assert!(relays.is_none());
        let (delayed, relays) = allocate_addresses(3, Some(Duration::ZERO)).unwrap();
        assert!(delayed.iter().all(|node| node.raft != node.listens));
        drop(relays);
    }
}
