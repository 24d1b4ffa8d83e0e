//! Keeps the file system mounted for as long as its command runs, or until a signal arrives.

use super::MountArguments;
use futures_util::future::select_all;
use rustix::process::{Pid, Signal, kill_process};
use sqlrep_fuse::Mount;
use std::error::Error;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};

/// The signals that the command receives. Without a command, the first two stop the mount.
const FORWARDED: [Signal; 6] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
];

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the exit code of the process.
pub(super) fn run(arguments: &MountArguments) -> Result<i32, Box<dyn Error>> {
    let mount = Mount::start(&arguments.marker, &arguments.path)?;
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let supervised = supervise(&mount, arguments);
    runtime.enable_all().build()?.block_on(supervised)
}

async fn supervise(mount: &Mount, arguments: &MountArguments) -> Result<i32, Box<dyn Error>> {
    let listen = |signal: Signal| unix::signal(SignalKind::from_raw(signal.as_raw()));
    let mut signals: Vec<_> = FORWARDED
        .into_iter()
        .map(listen)
        .collect::<Result<_, _>>()?;
    let start = |(program, rest): (&std::ffi::OsString, _)| {
        let started = Command::new(program).args(rest).spawn();
        started.map_err(|error| format!("failed to run {}: {error}", program.display()))
    };
    let mut child = arguments.command.split_first().map(start).transpose()?;
    // Each of the application's connections has a socket here.
    sqlrep_disk::descriptors::raise_limit();
    tracing::info!(path = %arguments.path.display(), "the database is mounted");

    let mut checks = tokio::time::interval(CHECK_INTERVAL);
    let mut has_failed = false;
    loop {
        let received = select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv())));
        let signal = tokio::select! {
            code = exit_code(&mut child) => return Ok(if has_failed { 1 } else { code? }),
            (_, index, _) = received => FORWARDED[index],
            _ = checks.tick(), if !has_failed => match mount.problem() {
                // The application must not continue with another database.
                Some(problem) => {
                    tracing::error!(path = %arguments.path.display(), "stopping: {problem}");
                    has_failed = true;
                    Signal::TERM
                }
                None => continue,
            },
        };
        match &child {
            Some(child) => forward(signal, child),
            None if FORWARDED[..2].contains(&signal) => return Ok(has_failed.into()),
            None => {}
        }
    }
}

/// Waits for the command, and returns its status as a shell would. Never returns without a command.
async fn exit_code(child: &mut Option<Child>) -> io::Result<i32> {
    let Some(child) = child else {
        return std::future::pending().await;
    };
    let status = child.wait().await?;
    Ok((status.code()).unwrap_or_else(|| 128 + status.signal().unwrap_or_default()))
}

fn forward(signal: Signal, child: &Child) {
    let process = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    if let Some(Err(error)) = process.map(|process| kill_process(process, signal)) {
        tracing::warn!(%error, "failed to send a signal to the command");
    }
}
