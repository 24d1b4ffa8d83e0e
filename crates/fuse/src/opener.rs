//! What `/proc` shows about a thread that opens the database, and the end of its process.

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use sqlrep_pages_wire::singleton::GENERATION_VARIABLE;

fn read(thread: u32, file: &str) -> Option<String> {
    let contents = std::fs::read(format!("/proc/{thread}/{file}")).ok()?;
    Some(String::from_utf8_lossy(&contents).into_owned())
}

/// Returns the ID and name of a thread's process. A thread outside the daemon's PID namespace has
/// the ID 0, which `/proc` doesn't list.
pub(crate) fn process_of(thread: u32) -> Option<(u32, String)> {
    let status = read(thread, "status")?;
    let process = status.lines().find_map(|line| line.strip_prefix("Tgid:"))?;
    let process: u32 = process.trim().parse().ok()?;
    Some((process, read(process, "comm")?.trim_end().to_owned()))
}

fn parent_of(process: u32) -> Option<u32> {
    let status = read(process, "status")?;
    let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
    parent.trim().parse().ok()
}

/// Kills a process that the daemon's command has started, or that command itself.
pub(crate) fn kill_if_descendant(process: u32) {
    let mut ancestors = std::iter::successors(parent_of(process), |it| parent_of(*it));
    if !ancestors.any(|ancestor| ancestor == std::process::id()) {
        tracing::error!(
            process,
            "restart the program, because it may read stale rows"
        );
        return;
    }
    match kill(Pid::from_raw(process.cast_signed()), Signal::SIGKILL) {
        Ok(()) | Err(Errno::ESRCH) => {}
        Err(error) => tracing::error!(process, %error, "failed to kill the program"),
    }
}

/// Returns the generation that a process has inherited. One that has outlived its instance must not
/// get that of a later instance on this machine.
///
/// This waits while another thread unmaps a file, which can in turn wait for the file system.
pub(crate) fn generation_of(thread: u32) -> Option<u64> {
    let environment = read(thread, "environ")?;
    let mut variables = environment.split('\0').filter_map(|it| it.split_once('='));
    let (_, value) = variables.find(|(name, _)| *name == GENERATION_VARIABLE)?;
    Some(value.parse().unwrap_or(0))
}
