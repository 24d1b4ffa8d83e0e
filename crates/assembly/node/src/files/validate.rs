//! Validates and converts an uploaded SQLite file before it becomes the cluster's database. SQLite
//! recovers any leftover journal, checks for corruption, and rewrites the file if its page size or
//! text encoding differs from the cluster's.

use super::btrees::{Schema, quick_check};
use super::scratch::{Scratch, ScratchSpace};
use super::{failed, script_error, store_error};
use crate::Mode;
use sqlrep_file_format::header::SCHEMA_FORMAT;
use sqlrep_lexer::quote;
use sqlrep_script::{Script, ScriptError};
use sqlrep_service::FileError;
use sqlrep_sql::{Functions, SqlSettings};
use sqlrep_vfs::rusqlite::types::ValueRef;
use sqlrep_vfs::rusqlite::{self, Connection, ErrorCode, OpenFlags};
use std::io::{BufReader, BufWriter, Write};
use std::ops::{Deref, DerefMut};

/// Buffer size for reading and writing SQL text.
const BUFFER_BYTES: usize = 256 << 10;

/// A connection to a scratch file, which releases the file when it is dropped.
pub(super) struct ScratchConnection(Option<Connection>);

impl Deref for ScratchConnection {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.0.as_ref().expect("only `drop` takes the connection")
    }
}

impl DerefMut for ScratchConnection {
    fn deref_mut(&mut self) -> &mut Connection {
        self.0.as_mut().expect("only `drop` takes the connection")
    }
}

impl Drop for ScratchConnection {
    fn drop(&mut self) {
        // SQLite can't close a connection on which an extension keeps a prepared statement. An
        // in-memory database then takes the file's place, so that the disk space can be freed.
        if let Some(Err((mut sqlite, _))) = self.0.take().map(Connection::close)
            && let Err(error) = sqlite.deserialize_bytes("main", &[])
        {
            tracing::warn!(%error, "failed to close a scratch file");
        }
    }
}

/// Opens a scratch file with plain SQLite, and registers the extensions that its schema may use.
pub(super) fn open(file: &Scratch, functions: &Functions) -> Result<ScratchConnection, FileError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
    let open_error = |error: rusqlite::Error| match error.sqlite_error_code() {
        Some(ErrorCode::NotADatabase | ErrorCode::DatabaseCorrupt) => invalid_file(&error),
        _ => failed(error),
    };
    let sqlite = Connection::open_with_flags(file.path()?, flags).map_err(open_error)?;
    let sqlite = ScratchConnection(Some(sqlite));
    functions.install_with_built_ins(&sqlite).map_err(failed)?;
    // Syncs are unnecessary, because scratch files are discarded when the process exits.
    let unsynced = sqlite.pragma_update(None, "synchronous", "OFF");
    unsynced.map_err(open_error)?;
    Ok(sqlite)
}

fn invalid_file(error: &rusqlite::Error) -> FileError {
    FileError::Input(format!("invalid SQLite file: {error}"))
}

/// Returns the error of a statement that reads or copies a whole database.
fn sqlite_error(error: rusqlite::Error) -> FileError {
    match error.sqlite_error_code() {
        Some(
            ErrorCode::DiskFull
            | ErrorCode::SystemIoFailure
            | ErrorCode::CannotOpen
            | ErrorCode::OutOfMemory,
        ) => failed(error),
        _ => invalid_file(&error),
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
    let damage = find_corruption(&sqlite).map_err(sqlite_error)?;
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
    drop(sqlite);
    if found.map_err(|error| invalid_file(&error))? != wanted {
        return compact(file, scratch, functions);
    }
    Ok(file)
}

/// Copies a database into a new scratch file that has the cluster's page size and no free pages.
///
/// A plain VACUUM renumbers the rows of a table that has neither an INTEGER PRIMARY KEY nor an
/// index, which breaks full-text indexes with external content. VACUUM INTO keeps all rowids.
/// Every index keeps its entries and their order.
pub(super) fn compact(
    file: Scratch,
    scratch: &ScratchSpace,
    functions: &Functions,
) -> Result<Scratch, FileError> {
    let sqlite = open(&file, functions)?;
    let schema = Schema::read(&sqlite).map_err(sqlite_error)?;
    schema.hide(&sqlite).map_err(sqlite_error)?;
    // VACUUM INTO accepts an empty file, which keeps its private permissions.
    let copy = scratch.file()?;
    let path = ValueRef::Text(copy.path()?.as_os_str().as_encoded_bytes());
    let copied = sqlite
        .pragma_update(None, "page_size", scratch.page_bytes())
        .and_then(|()| sqlite.execute("VACUUM INTO ?1", [path]));
    copied.map_err(sqlite_error)?;
    schema
        .reveal(&*open(&copy, &Functions::default())?)
        .map_err(sqlite_error)?;
    // Old formats ignore DESC in an index, so the format is part of the order.
    let mut format = [0; 4];
    file.file
        .read(SCHEMA_FORMAT as u64, &mut format)
        .map_err(store_error)?;
    copy.file
        .write(SCHEMA_FORMAT as u64, &format)
        .map_err(store_error)?;
    Ok(copy)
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
        let query = format!("SELECT 1 FROM main.{} WHERE {rowid} = ?1", quote(&table));
        if sqlite.prepare(&query)?.exists([i64::MAX])? {
            return Ok(Some(table));
        }
    }
    Ok(None)
}

/// Returns the first structural damage, if any. A cluster can hold rows that violate a constraint,
/// or a schema that only the application can evaluate, so it must be able to load them too.
fn find_corruption(sqlite: &Connection) -> rusqlite::Result<Option<String>> {
    // Checkpoint any WAL, and clear WAL mode in the file header.
    sqlite.pragma_update_and_check(None, "journal_mode", "DELETE", |_| Ok(()))?;
    let finding = match quick_check(sqlite) {
        Ok(None) => return Ok(None),
        Ok(Some(damage)) if damage.starts_with("*** in database") => return Ok(Some(damage)),
        Ok(Some(finding)) => finding,
        Err(error) => error.to_string(),
    };
    let damage = Schema::read(sqlite)?.find_damage(sqlite)?;
    if damage.is_none() {
        tracing::warn!(
            finding,
            "the file to load is structurally sound, but fails PRAGMA quick_check on this node"
        );
    }
    Ok(damage)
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
    run(&mut translated, &text, &SqlSettings::default(), u64::MAX).map_err(
        |error| match error {
            FileError::Statement(why) => {
                FileError::Input(format!("failed to convert the database to UTF-8: {why}"))
            }
            other => other,
        },
    )?;
    Ok(new)
}

/// Runs SQL text under the settings that affect the result of a statement.
pub(super) fn run(
    sqlite: &mut Connection,
    text: &Scratch,
    settings: &SqlSettings,
    statement_bytes_max: u64,
) -> Result<u64, FileError> {
    let set = sqlite.pragma_update(None, "recursive_triggers", settings.recursive_triggers);
    set.map_err(failed)?;
    let _local_time = settings.local_time.enter();
    let text = BufReader::with_capacity(BUFFER_BYTES, text.cursor());
    let script = Script::new(text).with_statement_limit(statement_bytes_max);
    let ran = sqlrep_script::run_script(sqlite, settings.foreign_keys, script, |_| {});
    ran.map_err(|error| match error {
        ScriptError::TooLong { limit_bytes, .. } if limit_bytes as u64 == statement_bytes_max => {
            FileError::Statement(format!(
                "{error}. Otherwise split it, or raise write_memory_bytes_max and --memory"
            ))
        }
        error => script_error(error),
    })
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

    fn scratch_space(directory: &Path) -> ScratchSpace {
        let disk = RealDisk::open(directory).unwrap();
        ScratchSpace {
            store: Store::open(Options::new(Arc::new(disk))).unwrap(),
            directory: Some(directory.to_owned()),
        }
    }

    #[test]
    fn scratch_copies_are_private() {
        let directory = tempfile::tempdir().unwrap();
        let (scratch, functions) = (scratch_space(directory.path()), Functions::default());
        let file = scratch.file().unwrap();
        let sql = "CREATE TABLE t (x); INSERT INTO t VALUES (1), (2);";
        open(&file, &functions).unwrap().execute_batch(sql).unwrap();
        let mode = |file: &Scratch| {
            std::fs::metadata(file.path().unwrap())
                .unwrap()
                .permissions()
                .mode()
                & 0o777
        };
        assert_eq!(mode(&file), 0o600);
        assert_eq!(mode(&compact(file, &scratch, &functions).unwrap()), 0o600);
    }

    #[test]
    fn a_statement_that_an_extension_keeps_does_not_hold_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let (scratch, functions) = (scratch_space(directory.path()), Functions::default());
        let file = scratch.file().unwrap();
        let sqlite = open(&file, &functions).unwrap();
        // This lock lasts until SQLite closes the file.
        sqlite
            .execute_batch("PRAGMA locking_mode = EXCLUSIVE; CREATE TABLE t (x)")
            .unwrap();
        std::mem::forget(sqlite.prepare("SELECT x FROM t").unwrap());
        drop(sqlite);
        normalize(file, &scratch, &functions).unwrap();
    }
}
