//! The signals that ask the process to stop.

pub(crate) use sqlrep_server::Signals;

/// The exit code that shells report for a process that Ctrl-C has ended.
pub(crate) const INTERRUPTED: i32 = 130;
