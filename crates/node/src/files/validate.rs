//! Validates and converts an uploaded SQLite file before it becomes the cluster's database. SQLite
//! recovers any leftover journal, checks for corruption, and rewrites the file if its page size or
//! text encoding differs from the cluster's.

use super::scratch::{Scratch, ScratchSpace};
use super::{failed, script_error};
use crate::Mode;
use sqlrep_script::{PartKind, missing_parts};
use sqlrep_service::FileError;
use sqlrep_sql::{Functions, SqlSettings};
use sqlrep_vfs::rusqlite::functions::FunctionFlags;
use sqlrep_vfs::rusqlite::types::{ToSqlOutput, ValueRef};
use sqlrep_vfs::rusqlite::{self, Connection, ErrorCode, OpenFlags};
use std::io::{BufReader, BufWriter, Write};

/// The magic string at the start of a SQLite file.
pub(super) const MAGIC: &[u8] = b"SQLite format 3\0";

/// Buffer size for reading and writing SQL text.
const BUFFER_BYTES: usize = 256 << 10;

/// Opens a scratch file with plain SQLite, and registers the extensions that its schema may use.
pub(super) fn open(file: &Scratch, functions: &Functions) -> Result<Connection, FileError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
    let open_error = |error: rusqlite::Error| match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => invalid_file(&error),
        _ => failed(error),
    };
    let sqlite = Connection::open_with_flags(file.path()?, flags).map_err(open_error)?;
    functions.install_with_built_ins(&sqlite).map_err(failed)?;
    // Syncs are unnecessary, because scratch files are discarded when the process exits.
    let unsynced = sqlite.pragma_update(None, "synchronous", "OFF");
    unsynced.map_err(open_error)?;
    Ok(sqlite)
}

fn invalid_file(error: &rusqlite::Error) -> FileError {
    FileError::Input(format!("invalid SQLite file: {error}"))
}

/// Returns the error of a statement that reads a whole database, which may have failed only
/// because something is missing.
fn unreadable_file(sqlite: &Connection, error: &rusqlite::Error) -> FileError {
    // If the schema can't be read either, the first error describes the damage.
    let missing = missing_parts(sqlite).unwrap_or_default();
    let message = error.to_string();
    match missing.iter().find(|part| message.contains(&part.name)) {
        Some(part) => FileError::Input(format!("failed to read the database: {part}")),
        None => invalid_file(error),
    }
}

/// Validates a SQLite file, and converts it to a self-contained UTF-8 database with the cluster's
/// page size.
pub(super) fn normalize(
    file: Scratch,
    scratch: &ScratchSpace,
    functions: &Functions,
) -> Result<Scratch, FileError> {
    let sqlite = open(&file, functions)?;
    let damage = find_corruption(&sqlite).map_err(|error| unreadable_file(&sqlite, &error))?;
    if let Some(damage) = damage {
        return Err(FileError::Input(format!(
            "the SQLite file is damaged: {damage}"
        )));
    }
    let encoding = sqlite.pragma_query_value(None, "encoding", |row| row.get::<_, String>(0));
    if encoding.map_err(|error| invalid_file(&error))? != "UTF-8" {
        return convert_to_utf8(&sqlite, scratch, functions);
    }
    let (found, wanted) = (
        sqlite.pragma_query_value(None, "page_size", |row| row.get::<_, u32>(0)),
        scratch.page_bytes(),
    );
    if found.map_err(|error| invalid_file(&error))? != wanted {
        return compact(&sqlite, scratch);
    }
    close(sqlite)?;
    Ok(file)
}

/// Copies a database into a new scratch file that has the cluster's page size and no free pages.
///
/// A plain VACUUM renumbers the rows of a table that has neither an INTEGER PRIMARY KEY nor an
/// index, which breaks full-text indexes with external content. VACUUM INTO keeps all rowids.
pub(super) fn compact(sqlite: &Connection, scratch: &ScratchSpace) -> Result<Scratch, FileError> {
    declare_missing_functions(sqlite)?;
    // VACUUM INTO accepts an empty file, which keeps its private permissions.
    let copy = scratch.file()?;
    let path = ValueRef::Text(copy.path()?.as_os_str().as_encoded_bytes());
    let copied = sqlite
        .pragma_update(None, "page_size", scratch.page_bytes())
        .and_then(|()| sqlite.execute("VACUUM INTO ?1", [ToSqlOutput::Borrowed(path)]));
    copied.map_err(|error| match error.sqlite_error_code() {
        Some(
            ErrorCode::DiskFull
            | ErrorCode::SystemIoFailure
            | ErrorCode::CannotOpen
            | ErrorCode::OutOfMemory,
        ) => failed(error),
        _ => unreadable_file(sqlite, &error),
    })?;
    Ok(copy)
}

/// Registers a function that always fails in place of each missing function. VACUUM needs the names
/// to recreate the schema, but copies rows and indexes without calling the functions.
fn declare_missing_functions(sqlite: &Connection) -> Result<(), FileError> {
    let missing = missing_parts(sqlite).map_err(script_error)?;
    for part in missing
        .iter()
        .filter(|part| part.kind == PartKind::Function)
    {
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
        let message = part.to_string();
        let declared = sqlite.create_scalar_function(part.name.as_str(), -1, flags, move |_| {
            Err::<i64, _>(rusqlite::Error::UserFunctionError(message.clone().into()))
        });
        declared.map_err(|error| invalid_file(&error))?;
    }
    Ok(())
}

/// Rejects a database on which the nodes would diverge in statement mode: once a table has the
/// largest rowid, SQLite picks new rowids at random (safety rule 34: random numbers).
pub(super) fn check_rowids(sqlite: &Connection, mode: Mode) -> Result<(), FileError> {
    if mode != Mode::Statement {
        return Ok(());
    }
    match table_with_largest_rowid(sqlite).map_err(failed)? {
        None => Ok(()),
        Some(table) => Err(FileError::Input(format!(
            "table {table} has the rowid {}, after which each node would choose different rowids \
             in statement mode; change that rowid or use page mode",
            i64::MAX
        ))),
    }
}

fn table_with_largest_rowid(sqlite: &Connection) -> rusqlite::Result<Option<String>> {
    // Select each table, with an alias for its rowid that no column shadows.
    let mut tables = sqlite.prepare(
        "SELECT t.name, min(alias.column1)
         FROM main.sqlite_schema AS t, (VALUES ('rowid'), ('_rowid_'), ('oid')) AS alias
         WHERE t.type = 'table' AND t.rootpage > 0 AND alias.column1 NOT IN
             (SELECT lower(name) FROM pragma_table_xinfo(t.name, 'main'))
         GROUP BY t.name",
    )?;
    for found in tables.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))? {
        let (table, rowid): (String, String) = found?;
        // A WITHOUT ROWID table has no rowid, and AUTOINCREMENT fails instead of picking a random
        // rowid.
        let (main, name) = (Some("main"), table.as_str());
        if !sqlite.column_exists(main, name, &rowid)?
            || sqlite.column_metadata(main, name, &rowid)?.4
        {
            continue;
        }
        let quoted = table.replace('"', "\"\"");
        let query = format!("SELECT 1 FROM main.\"{quoted}\" WHERE {rowid} = ?1");
        if sqlite.prepare(&query)?.exists([i64::MAX])? {
            return Ok(Some(table));
        }
    }
    Ok(None)
}

/// Returns the first corruption that `PRAGMA quick_check` finds, if any.
fn find_corruption(sqlite: &Connection) -> rusqlite::Result<Option<String>> {
    // Checkpoint any WAL, and clear WAL mode in the file header.
    sqlite.pragma_update_and_check(None, "journal_mode", "DELETE", |_| Ok(()))?;
    let check = || sqlite.query_row("PRAGMA quick_check(1)", [], |row| row.get::<_, String>(0));
    // The check opens every virtual table. Another version of sqlite-vec may have created a table
    // that ours can't open, and the rest of such a database is still usable.
    let found = check().or_else(|_| {
        sqlrep_vfs::remove_vector_module(sqlite)?;
        check()
    })?;
    Ok((found != "ok").then_some(found))
}

fn close(sqlite: Connection) -> Result<(), FileError> {
    sqlite.close().map_err(|(_, error)| failed(error))
}

/// Converts a database to UTF-8 by dumping it as SQL and loading the dump.
fn convert_to_utf8(
    sqlite: &Connection,
    scratch: &ScratchSpace,
    functions: &Functions,
) -> Result<Scratch, FileError> {
    let (text, new) = (scratch.file()?, scratch.file()?);
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, text.cursor());
    sqlrep_script::dump(sqlite, &[], &mut out).map_err(script_error)?;
    out.flush().map_err(failed)?;
    let mut translated = open(&new, functions)?;
    fix_format(&translated, scratch)?;
    run(&mut translated, &text, &SqlSettings::default())?;
    close(translated)?;
    Ok(new)
}

/// Runs SQL text under the settings that affect the result of a statement.
pub(super) fn run(
    sqlite: &mut Connection,
    text: &Scratch,
    settings: &SqlSettings,
) -> Result<u64, FileError> {
    let set = sqlite.pragma_update(None, "recursive_triggers", settings.recursive_triggers);
    set.map_err(failed)?;
    let _local_time = settings.local_time.enter();
    let text = BufReader::with_capacity(BUFFER_BYTES, text.cursor());
    sqlrep_script::run_with_foreign_keys(sqlite, settings.foreign_keys, text, |_| {})
        .map_err(script_error)
}

/// Fixes the page size and encoding of a database without a schema, so that the pragmas of a script
/// on this connection can't change them. Both are already fixed in a database with a schema.
pub(super) fn fix_format(sqlite: &Connection, scratch: &ScratchSpace) -> Result<(), FileError> {
    let fix = || {
        sqlite.pragma_update(None, "page_size", scratch.page_bytes())?;
        if sqlite.prepare("SELECT 1 FROM sqlite_schema")?.exists([])? {
            return Ok(());
        }
        sqlite.pragma_update(None, "encoding", "UTF-8")?;
        sqlite.execute_batch("CREATE TABLE t (x); DROP TABLE t; VACUUM")
    };
    fix().map_err(failed)
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use sqlrep_disk::RealDisk;
    use sqlrep_store::{Options, Store};
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::sync::Arc;

    #[test]
    fn scratch_copies_are_private() {
        let directory = tempfile::tempdir().unwrap();
        let disk = RealDisk::open(directory.path()).unwrap();
        let scratch = ScratchSpace {
            store: Store::open(Options::new(Arc::new(disk))).unwrap(),
            directory: Some(directory.path().to_owned()),
        };
        let file = scratch.file().unwrap();
        let sqlite = open(&file, &Functions::default()).unwrap();
        let sql = "CREATE TABLE t (x); INSERT INTO t VALUES (1), (2);";
        sqlite.execute_batch(sql).unwrap();
        let copy = compact(&sqlite, &scratch).unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(
            [&file, &copy].map(|one| mode(one.path().unwrap())),
            [0o600; 2]
        );
    }
}
