//! Runs the requests that may wait for the node, without ever occupying all FUSE threads.
//!
//! A fixed pool would stall once waiting writers fill it, and a thread for each view would add two
//! context switches to every request.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// Number of threads that read FUSE requests.
pub(crate) const THREADS: usize = 4;

#[derive(Default)]
pub(crate) struct Dispatcher {
    occupied: AtomicUsize,
}

impl Dispatcher {
    /// Runs `request` on this thread, or on a new one if this is the last free thread. Each new
    /// thread stands for a thread of the application that waits in a system call.
    pub(crate) fn run(&self, request: impl FnOnce() + Send + 'static) {
        if self.occupied.fetch_add(1, SeqCst) < THREADS - 1 {
            request();
        } else if let Err(error) = std::thread::Builder::new().spawn(request) {
            tracing::error!(%error, "failed to start a thread for a request");
        }
        self.occupied.fetch_sub(1, SeqCst);
    }
}
