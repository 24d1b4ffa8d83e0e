//! Recognizes the failures that a stale index causes.
//!
//! Another version of SQLite may have computed another result for the condition of a partial index.
//! A write then misses the entry that it has to delete, or leaves an entry without a row, and
//! SQLite reports corruption. The pages are intact and equal on all nodes, so this is an SQL error.
//! It doesn't mask corrupt pages, which are detected by their hashes.

use crate::{SqlError, SqlFailure};
use rusqlite::{Connection, ffi};

/// This message is replicated state, and must never be reworded.
const MESSAGE: &str = "an index doesn't match its table, probably because another version of \
    SQLite computed it; run REINDEX on the tables that the statement uses";

const PARTIAL_INDEX: &str = "
    SELECT 1 FROM main.sqlite_schema AS t CROSS JOIN pragma_index_list(t.name, 'main') AS i
    WHERE t.type = 'table' AND t.rootpage > 0 AND i.partial";

/// Returns the error for a client if a stale index explains `failure`.
pub(crate) fn explain(
    sqlite: &Connection,
    failure: &SqlFailure,
) -> rusqlite::Result<Option<SqlError>> {
    let SqlFailure::Sqlite { code, .. } = *failure else {
        return Ok(None);
    };
    // An entry without a row has no code of its own.
    let is_stale = code == ffi::SQLITE_CORRUPT_INDEX
        || code == ffi::SQLITE_CORRUPT && sqlite.prepare(PARTIAL_INDEX)?.exists([])?;
    Ok(is_stale.then(|| SqlError {
        code,
        message: MESSAGE.to_owned(),
    }))
}
