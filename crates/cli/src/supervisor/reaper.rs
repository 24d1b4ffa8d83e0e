//! Collects the exit status of every child, including the orphans that a first process inherits.

use super::signal::listen;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, wait};
use std::cell::Cell;
use std::io;
use tokio::sync::watch;

/// While it runs, no other code of this process can wait for a child.
#[derive(Default)]
pub(super) struct Reaper {
    program: Cell<Option<Pid>>,
    status: watch::Sender<Option<WaitStatus>>,
}

impl Reaper {
    /// Returns the future status of a child that was started since the last `await`.
    pub(super) fn watch(&self, program: Pid) -> watch::Receiver<Option<WaitStatus>> {
        self.program.set(Some(program));
        self.status.send_replace(None);
        self.status.subscribe()
    }

    /// Reaps children until `work` is done.
    pub(super) async fn during<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        let (mut exits, mut work) = (listen(Signal::CHILD)?, Box::pin(work));
        loop {
            self.reap()?;
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                _ = exits.recv() => {}
            }
        }
    }

    fn reap(&self) -> io::Result<()> {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((id, status))) if self.program.get() == Some(id) => {
                    self.program.set(None);
                    self.status.send_replace(Some(status));
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(Errno::CHILD) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}
