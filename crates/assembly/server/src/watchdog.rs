//! The runtime that serves clients, and the watchdog that keeps it responsive.
//!
//! Short queries run inline on the runtime's threads, and a single step of SQLite can take seconds
//! without a chance to interrupt it. Two things keep health checks from waiting for such a query:
//!
//! 1. The runtime has one thread more than there are processors, and the node never runs inline
//!    queries on all threads at once.
//! 2. Only one idle tokio thread polls the sockets. If that thread picks up a task that blocks, the
//!    others stay parked and no socket is polled. So while any thread is busy, the watchdog spawns
//!    an empty task every [`INTERVAL`], which wakes a parked thread to take over the sockets.
//!
//! The watchdog sleeps while the runtime is idle.

use sqlrep_env::{Executor, ThreadExecutor, Turn, Worker};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};

/// Maximum time for which a blocked thread delays other connections.
const INTERVAL: Duration = Duration::from_millis(10);

struct Shared {
    /// Number of the runtime's threads that aren't parked.
    busy: AtomicUsize,
    /// Whether the watchdog will take another turn without being woken.
    armed: AtomicBool,
}

struct Watchdog {
    shared: Arc<Shared>,
    /// The runtime's callbacks must not own this handle, or its descriptors would never be closed.
    runtime: Arc<OnceLock<Handle>>,
    /// Whether the watchdog was asleep before this turn, as opposed to waiting for one interval.
    slept: bool,
}

impl Worker for Watchdog {
    fn turn(&mut self) -> Turn {
        let shared = &self.shared;
        if std::mem::take(&mut self.slept) {
            return Turn::After(INTERVAL);
        }
        // Disarm first: a thread that unparks after the load below then wakes the watchdog.
        shared.armed.store(false, Ordering::SeqCst);
        if shared.busy.load(Ordering::SeqCst) == 0 {
            self.slept = true;
            return Turn::Idle;
        }
        shared.armed.store(true, Ordering::SeqCst);
        // Waiting for the task keeps empty tasks from piling up while all threads are busy. The
        // task fails only if the runtime has shut down.
        match self.runtime.get() {
            Some(runtime) if runtime.block_on(runtime.spawn(async {})).is_err() => Turn::Stop,
            _ => Turn::After(INTERVAL),
        }
    }
}

/// Starts a runtime for `processors` processors, with its watchdog.
pub(crate) fn start_client_runtime(processors: usize) -> io::Result<Runtime> {
    let threads = processors + 1;
    let shared = Arc::new(Shared {
        busy: AtomicUsize::new(threads),
        armed: AtomicBool::new(true),
    });
    let handle = Arc::new(OnceLock::new());
    let watchdog = Watchdog {
        runtime: handle.clone(),
        shared: shared.clone(),
        slept: true,
    };
    let watchdog = ThreadExecutor.start("watchdog", Box::new(watchdog));
    let (parking, unparking) = (shared.clone(), shared);
    let runtime = Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("http")
        .on_thread_start(sqlrep_node::mark_client_thread)
        .on_thread_park(move || {
            parking.busy.fetch_sub(1, Ordering::SeqCst);
        })
        .on_thread_unpark(move || {
            unparking.busy.fetch_add(1, Ordering::SeqCst);
            let armed = &unparking.armed;
            if !armed.load(Ordering::SeqCst) && !armed.swap(true, Ordering::SeqCst) {
                watchdog.wake();
            }
        })
        .enable_all()
        .build()?;
    handle.get_or_init(|| runtime.handle().clone());
    Ok(runtime)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc::channel;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const LIMIT: Duration = Duration::from_secs(30);

    /// Returns a blocking socket and its peer on the current runtime.
    fn connect() -> (UnixStream, tokio::net::UnixStream) {
        let (client, server) = UnixStream::pair().unwrap();
        client.set_read_timeout(Some(LIMIT)).unwrap();
        server.set_nonblocking(true).unwrap();
        (client, tokio::net::UnixStream::from_std(server).unwrap())
    }

    #[test]
    fn sockets_are_served_while_a_task_blocks_its_thread() {
        let runtime = start_client_runtime(1).unwrap();
        let _context = runtime.enter();
        let (mut probe, mut echo) = connect();
        runtime.spawn(async move {
            while let Ok(byte) = echo.read_u8().await {
                echo.write_u8(byte).await.unwrap();
            }
        });
        let (mut query, mut slow) = connect();
        let ((block, blocked), (release, released)) = (channel(), channel());
        runtime.spawn(async move {
            while slow.read_u8().await.is_ok() {
                block.send(()).unwrap();
                released.recv().unwrap();
            }
        });
        // Repeat the test, because the stall occurs only if the other thread is already parked.
        for round in 0..20 {
            query.write_all(&[round]).unwrap();
            blocked.recv_timeout(LIMIT).unwrap();
            probe.write_all(&[round]).unwrap();
            let mut echoed = [0];
            let result = probe.read_exact(&mut echoed);
            release.send(()).unwrap();
            result.unwrap();
            assert_eq!(echoed, [round]);
        }
    }
}
