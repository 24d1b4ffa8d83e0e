//! Allocation of loopback ports without races between processes.
//!
//! A node binds its ports some time after they were chosen, and releases them whenever it is
//! restarted. A port that is free right now may therefore belong to another cluster. Processes
//! that use this crate claim ports with a [`PortLock`] to keep out of each other's way.

use socket2::{Domain, Socket, Type};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// Ports that [`free_addresses`] allocates. They are below the ephemeral range, so an outgoing
/// connection cannot take the port of a node while that node restarts.
const PORTS: Range<u16> = 20_000..31_000;

/// Number of consecutive ports that one lock covers. Using one lock per block instead of one per
/// port keeps the number of open file descriptors low in a process that starts thousands of nodes.
const BLOCK_SIZE: u16 = 25;

const BLOCKS: u16 = (PORTS.end - PORTS.start) / BLOCK_SIZE;

/// An advisory, machine-wide lock on a loopback TCP port number.
///
/// The lock is a UDP socket bound to the same number, which leaves the TCP port available to the
/// node. Unlike a lock file, the socket needs no shared directory and leaves nothing behind. The
/// lock is released on drop or when the process exits.
#[derive(Debug)]
pub struct PortLock {
    _socket: UdpSocket,
}

impl PortLock {
    /// Locks `port`. Returns `None` if the port is already locked, by this or another process.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be created or bound for any other reason.
    pub fn try_acquire(port: u16) -> io::Result<Option<Self>> {
        match UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns whether a process could listen on this loopback TCP port right now.
pub fn is_port_free(port: u16) -> bool {
    // The probe must not listen. A child that another thread is starting holds a copy of every
    // socket until its `exec`, and a copy of a listener would occupy the port.
    let probe = || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(cfg!(unix))?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())
    };
    probe().is_ok()
}

/// Allocates `count` addresses of the form `127.0.0.1:PORT` on which nothing listens.
///
/// The ports stay reserved until this process exits: no later call returns them again, in this or
/// any other process.
///
/// # Errors
///
/// Fails if all ports from 20000 to 30999 are reserved or in use, or if a socket cannot be created.
pub fn free_addresses(count: usize) -> io::Result<Vec<String>> {
    static ALLOCATOR: Mutex<Allocator> = Mutex::new(Allocator::new());
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    (0..count)
        .map(|_| Ok(format!("127.0.0.1:{}", allocator.allocate()?)))
        .collect()
}

struct Allocator {
    /// One lock for each block that this allocator owns.
    locks: Vec<PortLock>,
    /// Ports of the newest block that have not been allocated yet.
    unused: Range<u16>,
}

impl Allocator {
    const fn new() -> Self {
        Self {
            locks: Vec::new(),
            unused: 0..0,
        }
    }

    fn allocate(&mut self) -> io::Result<u16> {
        loop {
            if let Some(port) = self.unused.find(|&port| is_port_free(port)) {
                return Ok(port);
            }
            self.lock_block()?;
        }
    }

    fn lock_block(&mut self) -> io::Result<()> {
        // Starting at a block that depends on the process ID makes it unlikely that a process
        // reuses the ports of one that has just exited, whose nodes may still be shutting down.
        let offset = std::process::id() % u32::from(BLOCKS);
        let offset = u16::try_from(offset).expect("the remainder is less than BLOCKS");
        for step in 0..BLOCKS {
            let first = PORTS.start + (offset + step) % BLOCKS * BLOCK_SIZE;
            if let Some(lock) = PortLock::try_acquire(first)? {
                self.locks.push(lock);
                // The first port is skipped, so that allocated ports are usable for UDP too.
                self.unused = first + 1..first + BLOCK_SIZE;
                return Ok(());
            }
        }
        let message = format!(
            "failed to find a free port between {} and {}",
            PORTS.start,
            PORTS.end - 1
        );
        Err(io::Error::new(ErrorKind::AddrInUse, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    fn port_of(address: &str) -> u16 {
        address.strip_prefix("127.0.0.1:").unwrap().parse().unwrap()
    }

    /// Two allocators share nothing but the locks, exactly like two processes.
    #[test]
    fn independent_allocators_never_return_the_same_port() {
        let mut allocators = [Allocator::new(), Allocator::new()];
        let mut seen = BTreeSet::new();
        for _ in 0..3 * BLOCK_SIZE {
            for allocator in &mut allocators {
                let port = allocator.allocate().unwrap();
                assert!(PORTS.contains(&port), "{port}");
                assert!(seen.insert(port), "port {port} was allocated twice");
            }
        }
    }

    #[test]
    fn ports_in_use_are_skipped() {
        let mut allocator = Allocator::new();
        allocator.lock_block().unwrap();
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok();
        let block = allocator.unused.clone();
        let _listeners: Vec<_> = block.clone().filter_map(bind).collect();
        assert!(!block.contains(&allocator.allocate().unwrap()));
    }

    #[cfg(target_os = "linux")]
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the race needs a real thread")]
    fn probed_port_stays_free_while_another_thread_starts_processes() {
        let port = port_of(&free_addresses(1).unwrap()[0]);
        let spawner = std::thread::spawn(|| {
            for _ in 0..100 {
                let status = std::process::Command::new("true").status().unwrap();
                assert!(status.success());
            }
        });
        while !spawner.is_finished() {
            assert!(is_port_free(port));
        }
        spawner.join().unwrap();
    }

    #[test]
    fn lock_is_exclusive_and_leaves_the_tcp_port_free() {
        let port = port_of(&free_addresses(1).unwrap()[0]);
        let _lock = PortLock::try_acquire(port).unwrap().unwrap();
        assert!(PortLock::try_acquire(port).unwrap().is_none());
        assert!(is_port_free(port));
    }
}
