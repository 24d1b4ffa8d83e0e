//! Tells a connection's files when its explicit transaction has ended.
//!
//! The commit and rollback hooks don't run for a transaction that has only read, and applications
//! use the callback of `sqlite3_trace_v2` themselves. The deprecated profile callback has a place
//! of its own, and runs after each statement.
//!
//! A program that calls `sqlite3_profile` or `sqlite3_trace` itself keeps its callbacks, so such a
//! transaction keeps the writer until its cursors are closed. Only a preloaded library sees those
//! calls. A library that was loaded in code disables both callbacks instead.

use std::ffi::c_int;
use std::ptr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::api::Api;
use super::catching;
use super::types::{Db, Pointer, Text};

/// The operation that each file receives. It has no argument.
pub(super) const FCNTL_TRANSACTION_END: c_int = c_int::from_be_bytes(*b"SRte");

/// The first SQLite in the process that has needed the callback. The callback's only argument is
/// its connection, because nothing would free anything else if the application replaces it.
static API: OnceLock<&Api> = OnceLock::new();

/// Whether the application is known to use one of the deprecated callbacks. Setting the profile
/// callback would disable both.
pub(super) static IS_TAKEN: AtomicBool = AtomicBool::new(false);

/// Sends [`FCNTL_TRANSACTION_END`] after the statement that ends the connection's transaction.
///
/// # Safety
///
/// `db` must be an open connection of the SQLite that `api` belongs to.
pub(super) unsafe fn watch(api: &'static Api, db: *mut Db) {
    if let Some(profile) = api.profile
        && !IS_TAKEN.load(Relaxed)
        && ptr::eq(*API.get_or_init(|| api), api)
    {
        // SAFETY: Guaranteed by the caller.
        unsafe { profile(db, Some(after_statement), db.cast()) };
    }
}

unsafe extern "C" fn after_statement(db: Pointer, _: Text, _: u64) {
    let db = db.cast::<Db>();
    // SAFETY: SQLite is running a statement of this connection.
    let has_ended = |api: &&&Api| unsafe { (api.get_autocommit)(db) } != 0;
    let Some(api) = API.get().filter(has_ended) else {
        return;
    };
    catching((), || {
        // SAFETY: As above.
        for schema in unsafe { api.schemas(db) } {
            // SAFETY: As above. Any other kind of file reports that it doesn't know the operation.
            unsafe { (api.file_control)(db, schema, FCNTL_TRANSACTION_END, ptr::null_mut()) };
        }
        if let Some(profile) = api.profile.filter(|_| !IS_TAKEN.load(Relaxed)) {
            // SAFETY: As above.
            unsafe { profile(db, None, ptr::null_mut()) };
        }
    });
}
