//! The supervised process, and its process group.

use super::Ending;
use super::deadline::Deadline;
use super::reaper::Reaper;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitStatus, kill_process, kill_process_group, test_kill_process_group,
};
use sqlrep_extension::direct::{inherit_sigpipe, kill_group_on_close, kill_with_parent};
use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, io};
use tokio::sync::watch;
use tokio::time::sleep;

/// Interval between two checks whether a process group is empty, for which there is no event.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Fails if `program` can't be found. A standby would otherwise notice that only at a failover.
pub(crate) fn check_program(program: &OsStr) -> Result<(), String> {
    let runs = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    let is_found = match program.as_encoded_bytes().contains(&b'/') {
        true => runs(program.as_ref()),
        // Without the variable, the C library has a list of its own.
        false => env::var_os("PATH")
            .is_none_or(|all| env::split_paths(&all).any(|it| runs(&it.join(program)))),
    };
    let missing = || {
        format!(
            "failed to run {}: no such executable file",
            program.display()
        )
    };
    is_found.then_some(()).ok_or_else(missing)
}

pub(super) struct Program {
    id: Pid,
    status: watch::Receiver<Option<WaitStatus>>,
    /// Exists if the program leads a process group, and kills that group when it is closed.
    group: Option<[OwnedFd; 2]>,
}

impl Program {
    pub(super) fn start(mut command: Command, reaper: &Reaper) -> Result<Self, String> {
        let name = command.get_program().display().to_string();
        inherit_sigpipe(&mut command);
        let child = command.spawn();
        let id = Pid::from_child(&child.map_err(|error| format!("failed to run {name}: {error}"))?);
        let (status, group) = (reaper.watch(id), None);
        Ok(Self { id, status, group })
    }

    /// Starts a program in a new process group, which doesn't outlive this process.
    pub(super) fn start_in_group(mut command: Command, reaper: &Reaper) -> Result<Self, String> {
        // This covers the moment until the whole group is tied to this process.
        kill_with_parent(command.process_group(0));
        let mut program = Self::start(command, reaper)?;
        let group = kill_group_on_close(program.id.as_raw_pid()).map_err(|error| {
            program.signal(Signal::KILL);
            format!("failed to tie the program to its supervisor: {error}")
        })?;
        program.group = Some(group);
        Ok(program)
    }

    fn has_exited(&self) -> bool {
        self.status.borrow().is_some()
    }

    pub(super) async fn wait(&self) -> Ending {
        let mut status = self.status.clone();
        let status = status
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|it| *it);
        Ending::of(status.expect("the reaper outlives the program"))
    }

    /// Signals only the program if possible, because it decides how its workers stop.
    pub(super) fn signal(&self, signal: Signal) {
        // A start script neither passes SIGWINCH on nor ends at it.
        let sent = if self.group.is_some() && (self.has_exited() || signal == Signal::WINCH) {
            self.signal_group(signal)
        } else {
            self.signal_leader(signal)
        };
        if let Err(error) = sent {
            tracing::warn!(%error, "failed to send a signal to the command");
        }
    }

    fn signal_leader(&self, signal: Signal) -> Result<(), Errno> {
        match self.has_exited() {
            true => Ok(()),
            false => kill_process(self.id, signal),
        }
    }

    fn signal_group(&self, signal: Signal) -> Result<(), Errno> {
        match kill_process_group(self.id, signal) {
            Err(Errno::SRCH) => Ok(()),
            sent => sent,
        }
    }

    /// Sends `signal` to the process group, and kills what is left of it at `kill_at`.
    pub(super) async fn stop_group(&self, signal: Signal, kill_at: Deadline) -> io::Result<()> {
        let failed = |error| io::Error::other(format!("failed to stop the program: {error}"));
        self.signal_group(signal).map_err(failed)?;
        while !kill_at.has_passed() {
            if self.has_exited() && test_kill_process_group(self.id).is_err() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        self.signal_group(Signal::KILL).map_err(failed)?;
        self.signal_leader(Signal::KILL).map_err(failed)
    }
}
