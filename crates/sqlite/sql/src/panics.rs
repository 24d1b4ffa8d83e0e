//! Converts panics to errors, so that no client request can terminate a thread.

use crate::SqlFailure;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `act` and returns a panic as [`SqlFailure::Panicked`]. After a panic, the caller must
/// discard any state that `act` may have left inconsistent.
pub(crate) fn catch_panic<T>(act: impl FnOnce() -> Result<T, SqlFailure>) -> Result<T, SqlFailure> {
    catch_unwind(AssertUnwindSafe(act)).unwrap_or_else(|panic| {
        let message = panic_text(&*panic).to_owned();
        Err(SqlFailure::Panicked { message })
    })
}

pub(crate) fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("no panic message")
}
