//! One connection to the node: its socket and its slot on the board.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sqlrep_pages_wire::{
    Level, Message, Pinned, Request, Response, State, Welcome, board, read_message,
};

use crate::board::{Board, SharedCache};
use crate::ffi::clock::continuous_time;
use crate::ffi::{os, shared};
use crate::process::{self, DatabaseId, Owner};

/// Size of the receive buffer, and the size to which an idle link reduces its other buffer.
const BUFFER_BYTES: usize = 16 << 10;

/// Maximum size of the requests that are held back.
const UNSENT_BYTES_MAX: usize = 64 << 10;

/// A socket whose reads fail at a deadline, however many signals interrupt them.
struct Socket {
    /// `None` only during the drop.
    stream: Option<UnixStream>,
    owner: Owner,
    deadline: Instant,
    /// Whether a file may come with the next response. The shared cache comes with the first.
    expects_file: bool,
    file: Option<File>,
}

impl Socket {
    fn stream(&self) -> &UnixStream {
        self.stream.as_ref().expect("the socket is open")
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !os::wait_until_readable(self.stream().as_raw_fd(), self.deadline)? {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if !self.expects_file {
            return self.stream().read(buffer);
        }
        let (bytes, file) = shared::receive(self.stream(), buffer)?;
        (self.expects_file, self.file) = (false, file);
        Ok(bytes)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if self.owner.is_inherited() {
            // The descriptor was closed at the fork, and its number may be in use again.
            std::mem::forget(self.stream.take());
        } else if let Some(stream) = &self.stream {
            let own = stream.as_raw_fd();
            process::lock().sockets.retain(|socket| *socket != own);
        }
    }
}

/// Connects to a socket, even if its path is too long for a socket address.
pub(crate) fn connect(path: &Path) -> io::Result<UnixStream> {
    match (UnixStream::connect(path), path.parent(), path.file_name()) {
        (Err(error), Some(directory), Some(name))
            if error.kind() == io::ErrorKind::InvalidInput && cfg!(target_os = "linux") =>
        {
            let directory = File::open(directory)?;
            let alias = format!("/proc/self/fd/{}", directory.as_raw_fd());
            UnixStream::connect(Path::new(&alias).join(name))
        }
        (result, ..) => result,
    }
}

/// A pin that later transactions can reuse.
struct Lease {
    state: State,
    level: Level,
    counter: u64,
    /// The end, in continuous time.
    end: Duration,
}

pub(crate) struct Link {
    socket: BufReader<Socket>,
    buffer: Vec<u8>,
    /// The length of the requests at the start of `buffer` that are held back.
    unsent_bytes: usize,
    /// The board and this link's slot.
    slot: Option<(Arc<Board>, u32)>,
    lease: Option<Lease>,
    /// The node's status, once the client has asked which requests the node knows.
    status: Option<String>,
}

/// A link without a connection. The application knows of no open file, so it may close the
/// descriptor, as a daemon does, and reuse its number.
pub(crate) struct ParkedLink {
    link: Link,
    /// The device and the inode of the socket.
    identity: (u64, u64),
}

impl ParkedLink {
    /// Returns the link, unless it has been closed or belongs to the parent process.
    pub(crate) fn resume(mut self) -> Option<Link> {
        let descriptor = self.link.descriptor();
        let is_open = os::identity(descriptor).is_ok_and(|it| it == self.identity);
        if is_open && !self.link.is_inherited() {
            process::lock().sockets.push(descriptor);
            return Some(self.link);
        }
        let stream = self.link.socket.get_mut().stream.take();
        if !is_open {
            std::mem::forget(stream);
        }
        None
    }
}

impl Link {
    pub(crate) fn park(self) -> Option<ParkedLink> {
        let descriptor = self.descriptor();
        let identity = os::identity(descriptor).ok()?;
        process::lock().sockets.retain(|it| *it != descriptor);
        Some(ParkedLink {
            link: self,
            identity,
        })
    }

    pub(crate) fn connect(path: &Path, write_timeout: Duration) -> io::Result<Self> {
        let stream = connect(path)?;
        stream.set_write_timeout(Some(write_timeout))?;
        process::lock().sockets.push(stream.as_raw_fd());
        let socket = Socket {
            stream: Some(stream),
            owner: Owner::current(),
            deadline: Instant::now(),
            expects_file: true,
            file: None,
        };
        Ok(Self {
            socket: BufReader::with_capacity(BUFFER_BYTES, socket),
            buffer: Vec::new(),
            unsent_bytes: 0,
            slot: None,
            lease: None,
            status: None,
        })
    }

    pub(crate) fn is_inherited(&self) -> bool {
        self.socket.get_ref().owner.is_inherited()
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        self.socket.get_ref().stream().as_raw_fd()
    }

    /// Sends a request. A few pages are held back until the next request, normally their commit, so
    /// that the node wakes up only once.
    pub(crate) fn send(&mut self, request: &Request) -> io::Result<()> {
        self.buffer.truncate(std::mem::take(&mut self.unsent_bytes));
        request.encode(&mut self.buffer);
        if matches!(request, Request::Write(_)) && self.buffer.len() <= UNSENT_BYTES_MAX {
            self.unsent_bytes = self.buffer.len();
            return Ok(());
        }
        self.socket.get_ref().stream().write_all(&self.buffer)
    }

    /// Sends a message that isn't a [`Request`].
    pub(crate) fn send_other(&mut self, message: &impl Message) -> io::Result<()> {
        self.buffer.truncate(std::mem::take(&mut self.unsent_bytes));
        message.encode(&mut self.buffer);
        self.socket.get_ref().stream().write_all(&self.buffer)
    }

    pub(crate) fn receive<M: Message>(&mut self, deadline: Instant) -> io::Result<M> {
        self.socket.get_mut().deadline = deadline;
        read_message(&mut self.socket, &mut self.buffer)
    }

    /// Like [`receive`](Self::receive), and also returns a file that came with the response.
    pub(crate) fn receive_with_file<M: Message>(
        &mut self,
        deadline: Instant,
    ) -> io::Result<(M, Option<File>)> {
        self.socket.get_mut().expects_file = true;
        let message = self.receive(deadline)?;
        Ok((message, self.socket.get_mut().file.take()))
    }

    /// Returns whether the node's status has `line`, with which it announces a request.
    pub(crate) fn is_announced(&mut self, line: &str, deadline: Instant) -> io::Result<bool> {
        if self.status.is_none() {
            self.send(&Request::Status)?;
            self.status = match self.receive(deadline)? {
                Response::Status(text) => Some(text),
                other => return Err(io::Error::other(format!("the status was {other:?}"))),
            };
        }
        Ok(self
            .status
            .iter()
            .flat_map(|it| it.lines())
            .any(|it| it == line))
    }

    /// Returns whether a response or the end of the connection has arrived.
    pub(crate) fn is_readable(&self) -> bool {
        !self.socket.buffer().is_empty()
            || os::wait_until_readable(self.descriptor(), Instant::now()).unwrap_or(true)
    }

    /// Maps the board, unless the process has already mapped it, and takes the assigned slot.
    pub(crate) fn join_board(
        &mut self,
        socket: &Path,
        welcome: &Welcome,
        database: &DatabaseId,
    ) -> io::Result<()> {
        let cache = self.socket.get_mut().file.take();
        if cache.is_none() {
            drop(database.with(|database| database.shared_cache.take()));
        }
        let Some(slot) = welcome.slot else {
            return Ok(());
        };
        let is_current = |board: &Arc<Board>| board.has_id(welcome.board_id);
        let known = database.with(|database| database.board.clone());
        let board = match known.filter(is_current) {
            Some(board) => board,
            None => {
                let board = Some(Arc::new(Board::map(socket)?)).filter(is_current);
                // Without the cache, the client requests those pages.
                let cache = cache.and_then(|cache| SharedCache::map(&cache).ok().map(Arc::new));
                // The old cache is freed outside the process's lock, because that takes time.
                drop(database.with(|database| {
                    database.board.clone_from(&board);
                    std::mem::replace(&mut database.shared_cache, cache)
                }));
                board.ok_or_else(|| io::Error::other("the board belongs to another node"))?
            }
        };
        self.slot = Some((board, slot));
        Ok(())
    }

    /// Tells the node that the connection is in a transaction and needs its pin.
    pub(crate) fn activate(&self) {
        if let Some((board, slot)) = &self.slot {
            board.set_active(*slot, true);
        }
    }

    /// Tells the node that the transaction has ended.
    pub(crate) fn deactivate(&mut self) -> io::Result<()> {
        if self.unsent_bytes == 0 && self.buffer.capacity() > BUFFER_BYTES {
            self.buffer = Vec::new();
        }
        match &self.slot {
            Some((board, slot)) => board.set_active(*slot, false),
            None => self.send(&Request::End)?,
        }
        Ok(())
    }

    fn board(&self) -> Option<&Board> {
        Some(&self.slot.as_ref()?.0)
    }

    /// Returns the pinned state if it still satisfies `level`. The slot must be active.
    pub(crate) fn leased_state(&self, level: Level) -> Option<State> {
        let (board, lease) = (self.board()?, self.lease.as_ref()?);
        let is_valid = (level == Level::Local || level == lease.level)
            && board.counter(level) == lease.counter
            && continuous_time()? < lease.end;
        is_valid.then_some(lease.state)
    }

    /// Records a pin that was requested at `level`, at the continuous time `requested`.
    pub(crate) fn start_lease(
        &mut self,
        pinned: &Pinned,
        level: Level,
        requested: Option<Duration>,
    ) {
        self.lease = requested
            .filter(|_| pinned.counter != 0)
            .map(|requested| Lease {
                state: pinned.state,
                level,
                counter: pinned.counter,
                end: requested + board::LEASE,
            });
    }

    pub(crate) fn end_lease(&mut self) {
        self.lease = None;
    }
}
