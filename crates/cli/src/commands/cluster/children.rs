//! The node processes of a local cluster. Each node shuts down when its standard input closes.
//!
//! Invariant 1: no child outlives its [`Children`]. A child either shuts down gracefully or is
//! killed after a timeout.
//!
//! Invariant 2: the exit of each child is reported exactly once, by [`Children::next_exit`] or
//! [`Children::stop`].

use crate::exit::Exit;
use crate::output::terminal;
use sqlrep_launcher::{Process, Shutdown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fmt, io};
use tokio::task::JoinSet;

/// Timeout for a graceful shutdown, which transfers leadership, drains requests and writes a
/// checkpoint.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// Interval between checks for children that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The termination of one child.
#[derive(Debug)]
pub(super) struct ChildExit {
    id: u32,
    shutdown: io::Result<Shutdown>,
}

impl ChildExit {
    fn code(&self) -> Option<i32> {
        match &self.shutdown {
            Ok(Shutdown::Exited(status)) => status.code(),
            Ok(Shutdown::Killed) | Err(_) => None,
        }
    }

    /// Returns whether the child exited by itself with code 0.
    pub(super) fn is_graceful(&self) -> bool {
        self.code() == Some(0)
    }

    /// Returns the exit code for `sqlrep cluster`: the child's own error code, if it has one.
    pub(super) fn exit(&self) -> Exit {
        match self.code().and_then(Exit::of_code) {
            None | Some(Exit::Ok) => Exit::Failed,
            Some(exit) => exit,
        }
    }
}

impl fmt::Display for ChildExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id;
        match &self.shutdown {
            Err(error) => write!(f, "failed to wait for node {id}: {error}"),
            Ok(Shutdown::Killed) => write!(
                f,
                "node {id} did not shut down within {STOP_TIMEOUT:?} and was killed"
            ),
            Ok(Shutdown::Exited(status)) => match status.code().and_then(Exit::of_code) {
                Some(exit) => write!(f, "node {id} exited ({status}): {}", exit.meaning()),
                None => write!(f, "node {id} exited ({status})"),
            },
        }
    }
}

pub(super) fn pid_file(directory: &Path, id: u32) -> PathBuf {
    directory.join(format!("{id}.pid"))
}

/// A file with a child's process ID. It is removed with the child, because IDs are reused.
struct PidFile(PathBuf);

impl Drop for PidFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            let path = self.0.display();
            terminal::note(&format!("warning: failed to remove {path}: {error}\n"));
        }
    }
}

/// The children whose exit has not been reported yet, with their node IDs.
#[derive(Default)]
pub(super) struct Children(Vec<(u32, Process, PidFile)>);

impl Children {
    /// Starts a child. The standard input of `command` must be a pipe.
    ///
    /// # Errors
    ///
    /// Fails if the program cannot be started, or its process ID cannot be written to `directory`.
    pub(super) fn start(
        &mut self,
        id: u32,
        directory: &Path,
        mut command: Command,
    ) -> io::Result<()> {
        // Each child gets its own process group, so that Ctrl-C in the terminal reaches only this
        // process, which then stops its children.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let process = Process::spawn(&mut command)?;
        let file = PidFile(pid_file(directory, id));
        std::fs::write(&file.0, format!("{}\n", process.id()))?;
        self.0.push((id, process, file));
        Ok(())
    }

    /// Waits for the next child to exit. Returns `None` if no child is left.
    pub(super) async fn next_exit(&mut self) -> Option<ChildExit> {
        while !self.0.is_empty() {
            for index in 0..self.0.len() {
                if let Some(status) = self.0[index].1.try_wait().transpose() {
                    let (id, ..) = self.0.remove(index);
                    let shutdown = status.map(Shutdown::Exited);
                    return Some(ChildExit { id, shutdown });
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Shuts down all remaining children concurrently.
    pub(super) async fn stop(self) -> Vec<ChildExit> {
        let mut stopping = JoinSet::new();
        for (id, mut process, _file) in self.0 {
            stopping.spawn_blocking(move || ChildExit {
                id,
                shutdown: process.stop(STOP_TIMEOUT),
            });
        }
        stopping.join_all().await
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use std::process::Stdio;

    fn start(children: &mut Children, id: u32, script: &str) {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", script]).stdin(Stdio::piped());
        let directory = tempfile::tempdir().unwrap();
        children.start(id, directory.path(), command).unwrap();
    }

    #[tokio::test]
    async fn closing_stdin_shuts_children_down() {
        let mut children = Children::default();
        start(&mut children, 1, "cat");
        start(&mut children, 2, "cat; exit 5");
        let mut exits = children.stop().await;
        exits.sort_by_key(|exit| exit.id);
        assert!(exits[0].is_graceful());
        assert!(!exits[1].is_graceful());
        assert_eq!(exits[1].exit(), Exit::Disk);
        assert!(exits[1].to_string().contains(Exit::Disk.meaning()));
    }

    #[tokio::test]
    async fn exit_of_a_child_is_reported_once() {
        let mut children = Children::default();
        start(&mut children, 1, "exit 4");
        start(&mut children, 2, "cat");
        let dead = children.next_exit().await.unwrap();
        assert_eq!((dead.id, dead.exit()), (1, Exit::AddressInUse));
        let rest = children.stop().await;
        assert_eq!(rest.iter().map(|exit| exit.id).collect::<Vec<_>>(), [2]);
    }

    #[tokio::test]
    async fn death_by_signal_is_a_failure() {
        let mut children = Children::default();
        start(&mut children, 1, "kill -9 $$");
        let dead = children.next_exit().await.unwrap();
        assert!(!dead.is_graceful());
        assert_eq!(dead.exit(), Exit::Failed);
    }
}
