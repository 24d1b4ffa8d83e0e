//! Builds the SQL error for a statement that exceeded a memory limit (safety rule 45: statement
//! memory).
//!
//! A real allocation failure isn't handled here, and remains a node-local failure.

use crate::SqlFailure;
use crate::classify_error::{Halt, reject};
use rusqlite::ffi;
use sqlrep_vfs::{Connection, MemoryExceeded};

/// Returns memory to the pool before `connection` becomes idle.
pub(crate) fn release(connection: &Connection) -> Result<(), SqlFailure> {
    let released = connection.release_memory();
    released.map_err(|source| SqlFailure::Connection {
        operation: "release memory after a request",
        source,
    })
}

/// Replaces the result of a statement with a memory limit error, after an allocation was rejected.
///
/// SQLite may have reported any error code, or none, so its result is ignored. Only panics and
/// failures that the VFS recorded take precedence.
pub(crate) fn exceeded<T>(result: Result<T, Halt>, reason: MemoryExceeded) -> Halt {
    if let Err(Halt::Failed(failure)) = result
        && !matches!(failure, SqlFailure::Sqlite { .. })
    {
        return failure.into();
    }
    let too_large = |max: u64, setting: &str| {
        let message = format!(
            "the statement needs more than {max} bytes of memory ({setting}); process fewer rows \
             or smaller values at a time"
        );
        reject(ffi::SQLITE_TOOBIG, message)
    };
    match reason {
        MemoryExceeded::RequestLimit(max) => too_large(max, "write_memory_bytes_max"),
        MemoryExceeded::PoolSize(max) => too_large(max, "this node's --memory"),
        _ => reject(
            ffi::SQLITE_NOMEM,
            "other queries and transactions are using the memory that the statement needs (this \
             node's --memory); try again later, or process fewer rows at a time",
        ),
    }
}
