//! The sockets of a process that runs outside its turmoil host. Tasks on the host own the real
//! sockets, and copy data from and to the buffers of the process.

use crate::valves::{Valve, Valves};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_transport_tcp::{Halves, Listener, Sockets};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use turmoil::net::tcp::OwnedReadHalf;
use turmoil::net::{TcpListener, TcpStream};

const SEGMENT_BYTES: usize = 64 << 10;
const SEND_BUFFER_BYTES: usize = 1 << 20;

/// Maximum number of segments, or of connections, that wait for the process.
const BACKLOG: usize = 1_024;

type Accepted = io::Result<(Halves, SocketAddr)>;

pub(crate) struct Kernel {
    host: Handle,
    valves: Arc<Valves>,
}

impl Kernel {
    pub(crate) const fn new(host: Handle, valves: Arc<Valves>) -> Self {
        Self { host, valves }
    }

    /// Runs `call` on the host. Dropping the future cancels it.
    async fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let mut task = JoinSet::new();
        task.spawn_on(call, &self.host);
        task.join_next().await.expect("the set has a task")?
    }
}

#[async_trait]
impl Sockets for Kernel {
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>> {
        let (address, valves) = (address.to_owned(), self.valves.clone());
        let listening = self.call(async move {
            let socket = TcpListener::bind(address).await?;
            let (address, (backlog, accepted)) = (socket.local_addr()?, mpsc::channel(BACKLOG));
            tokio::spawn(accept_all(socket, valves, backlog));
            Ok(Listening(address, Mutex::new(accepted)))
        });
        Ok(Box::new(listening.await?))
    }

    async fn connect(&self, address: &str) -> io::Result<Halves> {
        let (address, valves) = (address.to_owned(), self.valves.clone());
        self.call(async move { relay(TcpStream::connect(address).await?, &valves) })
            .await
    }
}

async fn accept_all(socket: TcpListener, valves: Arc<Valves>, backlog: mpsc::Sender<Accepted>) {
    while let Ok(slot) = backlog.reserve().await {
        let accepted = tokio::select! {
            biased;
            () = backlog.closed() => return,
            accepted = socket.accept() => accepted,
        };
        slot.send(accepted.and_then(|(socket, from)| Ok((relay(socket, &valves)?, from))));
    }
}

/// Starts the tasks of one connection, and returns the ends for the process.
fn relay(socket: TcpStream, valves: &Valves) -> io::Result<Halves> {
    let valve = valves.add(socket.peer_addr()?, socket.local_addr()?);
    let (reading, mut writing) = socket.into_split();
    let (received, segments) = mpsc::channel(BACKLOG);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = received.closed() => {}
            () = receive_all(reading, &valve, &received) => {}
        }
    });
    let (outgoing, unsent) = tokio::io::duplex(SEND_BUFFER_BYTES);
    let mut unsent = tokio::io::BufReader::with_capacity(SEGMENT_BYTES, unsent);
    // After an error, the next write of the process fails.
    tokio::spawn(async move { tokio::io::copy_buf(&mut unsent, &mut writing).await });
    let rest = Bytes::new();
    Ok((Box::new(Incoming { segments, rest }), Box::new(outgoing)))
}

async fn receive_all(
    mut socket: OwnedReadHalf,
    valve: &Valve,
    received: &mpsc::Sender<io::Result<Bytes>>,
) {
    let mut buffer = vec![0; SEGMENT_BYTES];
    loop {
        let read = socket.read(&mut buffer).await;
        valve.wait_until_open().await;
        let is_last = !matches!(read, Ok(1..));
        let segment = read.map(|bytes| Bytes::copy_from_slice(&buffer[..bytes]));
        if received.send(segment).await.is_err() || is_last {
            return;
        }
    }
}

struct Incoming {
    segments: mpsc::Receiver<io::Result<Bytes>>,
    rest: Bytes,
}

impl AsyncRead for Incoming {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.rest.is_empty() {
            self.rest = ready!(self.segments.poll_recv(context))
                .transpose()?
                .unwrap_or_default();
        }
        let bytes = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest.split_to(bytes));
        Poll::Ready(Ok(()))
    }
}

struct Listening(SocketAddr, Mutex<mpsc::Receiver<Accepted>>);

#[async_trait]
impl Listener for Listening {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.0)
    }

    async fn accept(&self) -> Accepted {
        let accepted = self.1.lock().await.recv().await;
        accepted.expect("a kernel outlives its process")
    }
}
