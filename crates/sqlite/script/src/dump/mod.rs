//! Dumps a database as SQL text from a single snapshot.
//!
//! ```text
//!  PRAGMA foreign_keys=OFF;            as in the dumps of sqlite3 and rqlite
//!  BEGIN TRANSACTION;
//!  PRAGMA user_version=5;              header fields that differ from their defaults
//!  CREATE TABLE t (a);                 tables sorted by name, each followed by its rows
//!  INSERT INTO "t" VALUES(1);
//!  DELETE FROM "sqlite_sequence"; …    SQLite's internal tables
//!  CREATE INDEX i ON t (a);            indexes, triggers and views, in order of creation
//!  COMMIT;
//! ```
//!
//! Only one row is held in memory at a time.
//!
//! A virtual table is inserted directly into `sqlite_schema`, and its shadow tables are dumped like
//! ordinary tables. Loading the dump therefore needs no module and rebuilds no index.
//!
//! In a table without an INTEGER PRIMARY KEY, rowids are normally left for SQLite to assign. After
//! a gap the rowid is written explicitly, because an FTS table may refer to it.
//!
//! The page size and the auto-vacuum mode are not preserved. A schema that is not valid UTF-8
//! cannot be dumped, and a literal longer than [`STATEMENT_BYTES_MAX`](crate::STATEMENT_BYTES_MAX)
//! cannot be read back.

mod declarations;
mod literal;
mod out;
mod schema;
mod warning;

use crate::application::INDEX;
use crate::error::{code_and_message, failed};
use crate::{PartKind, ScriptError, missing_parts};
use literal::ByteOrder;
use out::Out;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row};
use schema::{Filter, Table};
use sqlrep_lexer::{quote, terminator};
use std::io::Write;
pub use warning::dump_warning;

/// A summary of a dump.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dumped {
    /// Number of tables, excluding SQLite's internal tables.
    pub tables: u64,
    /// Total number of rows in those tables.
    pub rows: u64,
    /// The requested names that do not exist.
    pub missing: Vec<String>,
}

/// Writes a database as SQL text that [`run`](crate::run()) and the `sqlite3` shell can load.
///
/// `tables` selects tables, with their indexes and triggers, and views. The names are trimmed, and
/// empty names are ignored. If no name remains, the whole database is dumped.
///
/// ```
/// let sqlite = rusqlite::Connection::open_in_memory()?;
/// sqlite.execute_batch("CREATE TABLE t (a); INSERT INTO t VALUES ('it''s')")?;
/// let mut text = Vec::new();
/// let dumped = sqlrep_script::dump(&sqlite, &[], &mut text)?;
/// assert_eq!(dumped.rows, 1);
/// assert!(String::from_utf8(text)?.contains("INSERT INTO \"t\" VALUES('it''s');\n"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
///
/// [`ScriptError::Write`] if `out` fails, and [`ScriptError::Sqlite`] if the database cannot be
/// read.
pub fn dump(
    connection: &Connection,
    tables: &[String],
    out: &mut impl Write,
) -> Result<Dumped, ScriptError> {
    dump_and_warn(connection, tables, out, |_| {})
}

/// Like [`dump`], but also passes the dump's warning to `warn`.
///
/// # Errors
///
/// As [`dump`].
pub fn dump_and_warn(
    connection: &Connection,
    tables: &[String],
    out: &mut impl Write,
    warn: impl FnOnce(&str),
) -> Result<Dumped, ScriptError> {
    let _snapshot = Snapshot::take(connection)?;
    let mut dump = Dump {
        sqlite: connection,
        order: schema::text_order(connection)?,
        filter: Filter::new(connection, tables)?,
        out: Out::new(out),
        writable_schema: false,
        dumped: Dumped::default(),
    };
    dump.all(warn)?;
    dump.dumped.missing = dump.filter.missing();
    dump.out.finish()?;
    Ok(dump.dumped)
}

/// Adds the cause to SQLite's error for a WITHOUT ROWID table whose key has a missing collation.
fn name_missing_collations(sqlite: &Connection, error: rusqlite::Error) -> rusqlite::Error {
    let (code, mut message) = code_and_message(&error);
    if message != "no query solution" {
        return error;
    }
    // If the schema can't be read either, the original message remains.
    for part in missing_parts(sqlite).unwrap_or_default() {
        if part.kind == PartKind::Collation {
            message += &format!("; {part}");
        }
    }
    message += "; back up the database as a SQLite file";
    rusqlite::Error::SqliteFailure(rusqlite::ffi::Error::new(code), Some(message))
}

/// A read transaction, nested in the connection's open transaction if there is one.
struct Snapshot<'c>(&'c Connection);

impl<'c> Snapshot<'c> {
    fn take(sqlite: &'c Connection) -> Result<Self, ScriptError> {
        let begun = sqlite.execute_batch("SAVEPOINT sqlrep_dump");
        begun.map_err(failed("begin a transaction"))?;
        Ok(Self(sqlite))
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        // Nothing was written. If the release fails, the connection merely stays in a transaction,
        // which the caller can detect.
        drop(self.0.execute_batch("RELEASE sqlrep_dump"));
    }
}

struct Dump<'c, W: Write> {
    sqlite: &'c Connection,
    /// The byte order if the database is UTF-16.
    order: Option<ByteOrder>,
    filter: Filter,
    out: Out<W>,
    /// Whether the dump has turned on `writable_schema`.
    writable_schema: bool,
    dumped: Dumped,
}

impl<W: Write> Dump<'_, W> {
    fn all(&mut self, warn: impl FnOnce(&str)) -> Result<(), ScriptError> {
        self.out
            .put(b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n")?;
        if self.filter.is_all() {
            self.header()?;
        }
        let declarations = declarations::find(self.sqlite, &self.filter);
        let declarations = declarations.map_err(failed("read the schema"))?;
        let tables = schema::tables(self.sqlite, &self.filter)?;
        // Once a client has received rows, it can't be told why the dump has failed.
        for table in tables.iter().filter(|table| !table.is_virtual) {
            let select = self.sqlite.prepare(&table.select(self.order.is_some()));
            let select = select.map_err(|error| name_missing_collations(self.sqlite, error));
            select.map_err(failed("read a table"))?;
        }
        let mismatch = declarations.iter().find(|(pragma, _)| *pragma == INDEX);
        let found = warning::find(self.sqlite, &tables, mismatch.map(|(_, name)| &**name));
        if let Some(text) = found.map_err(failed("read the schema"))? {
            warn(&text);
            self.out
                .put(format!("{}{text}\n", warning::PREFIX).as_bytes())?;
        }
        for (pragma, name) in declarations {
            self.out
                .put(format!("PRAGMA {pragma}={};\n", quote(&name)).as_bytes())?;
        }
        let mut has_autoincrement = false;
        for table in tables {
            has_autoincrement |= table.has_autoincrement;
            self.table(&table)?;
        }
        if has_autoincrement {
            self.sequence()?;
        }
        if self.filter.is_all() {
            self.statistics()?;
        }
        self.other_objects()?;
        if self.writable_schema {
            self.out.put(b"PRAGMA writable_schema=OFF;\n")?;
        }
        self.out.put(b"COMMIT;\n")
    }

    /// Writes the pragmas for the database header, which must precede the first table.
    fn header(&mut self) -> Result<(), ScriptError> {
        match self.order {
            None => {}
            Some(ByteOrder::Little) => self.out.put(b"PRAGMA encoding='UTF-16le';\n")?,
            Some(ByteOrder::Big) => self.out.put(b"PRAGMA encoding='UTF-16be';\n")?,
        }
        for name in ["application_id", "user_version"] {
            let value = self
                .sqlite
                .pragma_query_value(Some("main"), name, |row| row.get::<_, i64>(0));
            let value = value.map_err(failed("read the header"))?;
            if value != 0 {
                self.out
                    .put(format!("PRAGMA {name}={value};\n").as_bytes())?;
            }
        }
        Ok(())
    }

    fn table(&mut self, table: &Table) -> Result<(), ScriptError> {
        self.dumped.tables += 1;
        if table.is_virtual {
            self.enable_writable_schema()?;
            let into = "INSERT INTO sqlite_master(type,name,tbl_name,rootpage,sql)VALUES('table',";
            self.out.put(into.as_bytes())?;
            self.out.text(table.name.as_bytes())?;
            self.out.put(b",")?;
            self.out.text(table.name.as_bytes())?;
            self.out.put(b",0,")?;
            self.out.text(table.sql.as_bytes())?;
            return self.out.put(b");\n");
        }
        self.create(&table.sql)?;
        let unchecked = declarations::may_fail_check(self.sqlite, table);
        let unchecked = unchecked.map_err(failed("read a table"))?;
        if unchecked {
            self.out.put(b"PRAGMA ignore_check_constraints=ON;\n")?;
        }
        self.dumped.rows += self.rows(table)?;
        if unchecked {
            self.out.put(b"PRAGMA ignore_check_constraints=OFF;\n")?;
        }
        Ok(())
    }

    fn create(&mut self, sql: &str) -> Result<(), ScriptError> {
        self.out.put(sql.as_bytes())?;
        self.out.put(terminator(sql).as_bytes())
    }

    /// Turns on `writable_schema`, so that later statements can write SQLite's internal tables.
    fn enable_writable_schema(&mut self) -> Result<(), ScriptError> {
        if !std::mem::replace(&mut self.writable_schema, true) {
            self.out.put(b"PRAGMA writable_schema=ON;\n")?;
        }
        Ok(())
    }

    /// Writes the rows of `table` and returns their number.
    fn rows(&mut self, table: &Table) -> Result<u64, ScriptError> {
        let sql = table.select(self.order.is_some());
        let mut select = self.sqlite.prepare(&sql).map_err(failed("read a table"))?;
        let mut rows = select.raw_query();
        let name = quote(&table.name);
        let plain = format!("INSERT INTO {name} VALUES(");
        let numbered = format!("INSERT INTO {name}({}) VALUES(", table.all_columns());
        let first = usize::from(table.rowid.is_some());
        let (mut count, mut next) = (0, Some(1));
        while let Some(row) = rows.next().map_err(failed("read a table"))? {
            let number = match first {
                0 => None,
                _ => Some(row.get::<_, i64>(0).map_err(failed("read a table"))?),
            };
            match number {
                Some(given) if next != number => {
                    self.out.put(numbered.as_bytes())?;
                    self.out.integer(given)?;
                    self.out.put(b",")?;
                }
                _ => self.out.put(plain.as_bytes())?,
            }
            // After a negative rowid, SQLite does not reliably assign the next integer.
            next = number.and_then(|given| (given >= 0).then_some(given)?.checked_add(1));
            self.values(row, first, first + table.columns.len())?;
            count += 1;
        }
        Ok(count)
    }

    fn values(&mut self, row: &Row<'_>, first: usize, end: usize) -> Result<(), ScriptError> {
        for column in first..end {
            if column > first {
                self.out.put(b",")?;
            }
            let value = row.get_ref(column).map_err(failed("read a value"))?;
            match (value, self.order) {
                (ValueRef::Null, _) => self.out.put(b"NULL")?,
                (ValueRef::Integer(value), _) => self.out.integer(value)?,
                (ValueRef::Real(value), _) => self.out.real(value)?,
                (ValueRef::Text(bytes), None) => self.out.text(bytes)?,
                (ValueRef::Blob(bytes), None) => self.out.blob(bytes)?,
                // In a UTF-16 database, `schema::column` selects BLOBs as hex text and text as
                // BLOBs.
                (ValueRef::Text(digits), Some(_)) => {
                    self.out.put(b"X'")?;
                    self.out.put(digits)?;
                    self.out.put(b"'")?;
                }
                (ValueRef::Blob(bytes), Some(order)) => self.out.wide_text(bytes, order)?,
            }
        }
        self.out.put(b");\n")
    }

    /// Writes the AUTOINCREMENT counters. SQLite creates `sqlite_sequence` together with the first
    /// AUTOINCREMENT table.
    fn sequence(&mut self) -> Result<(), ScriptError> {
        if self.filter.is_all() {
            self.out.put(b"DELETE FROM \"sqlite_sequence\";\n")?;
            self.rows(&Table::internal("sqlite_sequence", &["name", "seq"]))?;
            return Ok(());
        }
        for (name, number) in schema::sequence(self.sqlite, &self.filter)? {
            self.out
                .put(b"DELETE FROM \"sqlite_sequence\" WHERE \"name\"=")?;
            self.out.text(name.as_bytes())?;
            self.out
                .put(b";\nINSERT INTO \"sqlite_sequence\" VALUES(")?;
            self.out.text(name.as_bytes())?;
            self.out.put(format!(",{number});\n").as_bytes())?;
        }
        Ok(())
    }

    /// Writes the statistics of ANALYZE. Running ANALYZE creates their tables, but not every SQLite
    /// build creates `sqlite_stat4`.
    fn statistics(&mut self) -> Result<(), ScriptError> {
        let first = Table::internal("sqlite_stat1", &["tbl", "idx", "stat"]);
        let second = ["tbl", "idx", "neq", "nlt", "ndlt", "sample"];
        let second = Table::internal("sqlite_stat4", &second);
        if schema::exists(self.sqlite, &first)? {
            self.out.put(b"ANALYZE \"sqlite_master\";\n")?;
            self.rows(&first)?;
        }
        if schema::exists(self.sqlite, &second)? && !schema::is_empty(self.sqlite, &second)? {
            self.enable_writable_schema()?;
            let columns = second.all_columns();
            let create = format!("CREATE TABLE IF NOT EXISTS sqlite_stat4({columns});\n");
            self.out.put(create.as_bytes())?;
            self.rows(&second)?;
        }
        Ok(())
    }

    /// Writes indexes, triggers and views.
    fn other_objects(&mut self) -> Result<(), ScriptError> {
        for sql in schema::other_objects(self.sqlite, &self.filter)? {
            self.create(&sql)?;
        }
        Ok(())
    }
}
