//! The error of a request that exceeds `steps_max`.
//!
//! It shares its code with a timeout and a cancellation, so only the message identifies it.

use crate::SqlError;
use rusqlite::ffi;

const SUFFIX: &str = " steps of SQLite's virtual machine (steps_max); split it, or add an index";

/// Returns the message for a limit of `max` steps.
pub(crate) fn message(max: u64) -> String {
    format!("the request takes more than {max}{SUFFIX}")
}

impl SqlError {
    /// Whether the request exceeded `steps_max`.
    #[must_use]
    pub fn exceeds_steps(&self) -> bool {
        self.code == ffi::SQLITE_INTERRUPT && self.message.ends_with(SUFFIX)
    }
}
