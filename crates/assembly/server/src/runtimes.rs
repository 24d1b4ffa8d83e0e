//! The two tokio runtimes of a server.

use crate::watchdog;
use std::io;
use tokio::runtime::{Builder, Handle, Runtime};

/// Separate runtimes for Raft and for clients, so that no client request delays a heartbeat.
pub(crate) struct Runtimes {
    /// Runs Raft and the connections to other members. It has a single thread, so that the steps of
    /// a write follow each other without waking another thread.
    raft: Runtime,
    /// Serves clients, with one thread per processor and one spare thread.
    clients: Runtime,
}

impl Runtimes {
    pub(crate) fn start() -> io::Result<Self> {
        let mut raft = Builder::new_multi_thread();
        raft.worker_threads(1).thread_name("raft");
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Ok(Self {
            raft: raft.enable_all().build()?,
            clients: watchdog::start_client_runtime(processors)?,
        })
    }

    /// Runs `main` on the calling thread, then shuts both runtimes down. Tasks that `main` spawns
    /// run on the Raft runtime, unless they are spawned through the client runtime handle that
    /// `main` receives.
    pub(crate) fn run<T>(self, main: impl AsyncFnOnce(&Handle) -> T) -> T {
        let result = self.raft.block_on(Box::pin(main(self.clients.handle())));
        // Do not wait for the runtimes, which could hang: a read of standard input, for example,
        // may still be blocking a thread.
        self.clients.shutdown_background();
        self.raft.shutdown_background();
        result
    }
}
