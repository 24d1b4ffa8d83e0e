//! `sqlrep exec` and `sqlrep companion`, which act on a service that `sqlrep init` has set up.
#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "both commands only print an error")
)]

mod arguments;
#[cfg(target_os = "linux")]
mod environment;
#[cfg(target_os = "linux")]
mod installed;
#[cfg(target_os = "linux")]
mod steps;
#[cfg(target_os = "linux")]
mod task;
#[cfg(target_os = "linux")]
mod turn;

pub(crate) use arguments::{CompanionArguments, ExecArguments};

use crate::exit::Exit;
use crate::output::terminal;

/// Runs `sqlrep exec`, and exits with the status of its command.
pub(crate) fn exec(arguments: &ExecArguments) -> Exit {
    #[cfg(target_os = "linux")]
    match task::run(arguments) {
        Ok(code) => std::process::exit(code),
        Err(error) => terminal::error(error),
    }
    #[cfg(not(target_os = "linux"))]
    terminal::error(format!("{} needs Linux", arguments.service));
    Exit::Failed
}

/// Runs `sqlrep companion`.
pub(crate) fn companion(arguments: &CompanionArguments) -> Exit {
    #[cfg(target_os = "linux")]
    let done = steps::run(arguments);
    #[cfg(not(target_os = "linux"))]
    let done = Err(format!("{} needs Linux", arguments.service));
    terminal::print_result(done.map(|()| String::new()))
}
