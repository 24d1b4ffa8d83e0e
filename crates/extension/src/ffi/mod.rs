//! The boundary to SQLite and to the C library. It converts arguments and results, and contains no
//! other logic. Every function that C code calls catches panics.

mod api;
mod database;
mod file;
mod journal;
#[cfg(not(shared_library))]
pub(crate) mod linked;
#[cfg(any(shared_library, test))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod loadable;
pub(crate) mod os;
#[cfg(all(any(shared_library, test), target_os = "linux"))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod preload;
mod types;
mod vfs;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Returns the result of `action`, or `fallback` if it panics.
fn catching<T>(fallback: T, action: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(action)).unwrap_or(fallback)
}
