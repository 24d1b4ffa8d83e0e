//! The supervised process, and the process group of a singleton.

use super::deadline::Deadline;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};
use std::ffi::OsStr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, io};
use tokio::process::Child;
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
    child: Child,
    id: Pid,
}

impl Program {
    pub(super) fn start(command: Command) -> Result<Self, String> {
        let name = command.get_program().display().to_string();
        let child = tokio::process::Command::from(command).spawn();
        let child = child.map_err(|error| format!("failed to run {name}: {error}"))?;
        let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let id = id.expect("a process that hasn't been waited for has an ID");
        Ok(Self { child, id })
    }

    /// Starts a program that leads a process group, and dies with the calling thread.
    pub(super) fn start_in_group(mut command: Command) -> Result<Self, String> {
        sqlrep_extension::direct::kill_with_parent(command.process_group(0));
        Self::start(command)
    }

    /// Waits for the program, and returns its status as a shell would.
    pub(super) async fn exit_code(&mut self) -> io::Result<i32> {
        let status = self.child.wait().await?;
        Ok((status.code()).unwrap_or_else(|| 128 + status.signal().unwrap_or_default()))
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Err(error) = kill_process(self.id, signal) {
            tracing::warn!(%error, "failed to send a signal to the command");
        }
    }

    /// Tells the process group to stop, and kills what is left of it at `kill_at`.
    pub(super) async fn stop_group(&mut self, kill_at: Deadline) -> io::Result<()> {
        let id = self.id;
        let send = |signal| match kill_process_group(id, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(io::Error::other(format!(
                "failed to stop the program: {error}"
            ))),
        };
        send(Signal::TERM)?;
        while !kill_at.has_passed() {
            if self.child.try_wait()?.is_some() && test_kill_process_group(id).is_err() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        send(Signal::KILL)?;
        self.child.start_kill()
    }
}
