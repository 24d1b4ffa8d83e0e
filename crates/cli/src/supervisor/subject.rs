//! What a command gives its supervisor, and what it gets back.

use super::Ending;
use futures_util::future::LocalBoxFuture;
use std::error::Error;
use std::future::pending;
use std::process::Command;

/// How the process is to end, or the error to print.
pub(crate) type Outcome<T = Ending> = Result<T, Box<dyn Error>>;

/// What a supervisor runs.
pub(crate) trait Subject {
    /// Returns the program, if there is one. A singleton has a `generation`.
    fn command(&self, generation: Option<u64>) -> Option<Command>;

    /// Is called after each start.
    fn on_started(&self) {}

    /// Is called when a singleton has lost its lease, and its program has ended.
    fn on_stopped(&self) {}

    /// Waits until the database can no longer be served, and logs why.
    fn failure(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(pending())
    }
}
