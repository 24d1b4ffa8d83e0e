//! Pauses and kills the process that has opened a view.
//!
//! A signal is the only way to reach a connection that reads from its cache without a system call.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::opener::parent_of;

/// Dropping it resumes a process that it has paused.
pub(crate) struct Program {
    /// `None` if the daemon can't see the process.
    process: Option<u32>,
    is_paused: AtomicBool,
}

/// Returns whether `process` is the daemon, or has started it. Such a process learns of a failure
/// from the mount, and may be the one that has to restart the node.
fn runs_daemon(process: u32) -> bool {
    let mut lineage = std::iter::successors(Some(std::process::id()), |it| parent_of(*it));
    lineage.any(|it| it == process)
}

impl Program {
    pub(crate) fn new(process: Option<u32>) -> Self {
        Self {
            process,
            is_paused: AtomicBool::new(false),
        }
    }

    fn signal(&self, signal: Signal) -> Result<(), Errno> {
        let process = self.process.filter(|process| !runs_daemon(*process));
        let process = process.ok_or(Errno::EPERM)?;
        match kill(Pid::from_raw(process.cast_signed()), signal) {
            Err(Errno::ESRCH) => Ok(()),
            sent => sent,
        }
    }

    pub(crate) fn pause(&self) {
        if self.is_paused.swap(true, SeqCst) {
            return;
        }
        let process = self.process;
        match self.signal(Signal::SIGSTOP) {
            Ok(()) => tracing::info!(process, "paused a program until its lock is confirmed"),
            Err(error) => tracing::warn!(process, %error, "failed to pause a program"),
        }
    }

    pub(crate) fn resume(&self) {
        if self.is_paused.swap(false, SeqCst)
            && let Err(error) = self.signal(Signal::SIGCONT)
        {
            tracing::warn!(process = self.process, %error, "failed to resume a program");
        }
    }

    pub(crate) fn kill(&self) {
        self.is_paused.store(false, SeqCst);
        if let Err(error) = self.signal(Signal::SIGKILL) {
            tracing::error!(
                process = self.process,
                %error,
                "failed to kill a program that may read stale rows; restart it"
            );
        }
    }

    /// Runs `work`, and pauses the process once that has taken longer than `limit`.
    pub(crate) fn pause_if_slow<T>(&self, limit: Duration, work: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            // Dropping the sender ends the timer.
            let (_working, done) = sync_channel::<()>(0);
            let timer = std::thread::Builder::new().spawn_scoped(scope, move || {
                if done.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
                    self.pause();
                }
            });
            if timer.is_err() {
                self.pause();
            }
            work()
        })
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.resume();
    }
}
