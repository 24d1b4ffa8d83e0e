//! The boundary to SQLite and to the C library. It converts arguments and results, and contains no
//! other logic. Every function that C code calls catches panics.

#[cfg(windows)]
compile_error!("sqlrep needs Unix sockets and file descriptors; on Windows, build it in WSL 2");

mod api;
#[cfg(all(not(shared_library), target_os = "linux"))]
pub(crate) mod child;
pub(crate) mod clock;
mod connection;
#[cfg(all(any(shared_library, test), target_os = "linux"))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod copies;
mod database;
#[cfg(target_os = "linux")]
pub(crate) mod descriptors;
mod file;
mod first_write;
#[cfg(all(any(shared_library, test), target_os = "linux"))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod initialization;
mod journal;
#[cfg(not(shared_library))]
pub(crate) mod linked;
#[cfg(any(shared_library, test))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod loadable;
#[cfg(all(any(shared_library, test), target_os = "linux"))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
pub(crate) mod locks;
pub(crate) mod os;
#[cfg(all(any(shared_library, test), target_os = "linux"))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod preload;
mod probe;
mod progress;
pub(crate) mod shared;
#[cfg(all(not(shared_library), target_os = "linux"))]
pub(crate) mod signals;
mod transaction_end;
mod types;
#[cfg(all(any(shared_library, test), target_os = "linux"))]
#[cfg_attr(test, allow(dead_code, reason = "compiled only to be linted"))]
mod unlinks;
mod vfs;

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    /// Whether this thread is in a call of the extension, which opens markers without copying them.
    static IS_IN_EXTENSION: Cell<bool> = const { Cell::new(false) };

    /// Whether this thread opens a connection with a cache of its own through a preloaded wrapper.
    static IS_IN_WRAPPER: Cell<bool> = const { Cell::new(false) };
}

/// Returns the result of `action`, or `fallback` if it panics.
fn catching<T>(fallback: T, action: impl FnOnce() -> T) -> T {
    let outer = IS_IN_EXTENSION.replace(true);
    let result = catch_unwind(AssertUnwindSafe(action));
    IS_IN_EXTENSION.set(outer);
    result.unwrap_or(fallback)
}
