//! Reads the properties of a table that determine how its rows and indexes are stored.
//!
//! PRAGMA statements are used instead of their table-valued functions, which a table of the same
//! name would hide.

use crate::rejection;
use rusqlite::{Connection, Result, Row};
use sqlrep_lexer::quote;

/// An ordinary table.
pub(crate) struct Table {
    /// `main` or `temp`.
    pub(crate) schema: &'static str,
    pub(crate) name: String,
    pub(crate) without_rowid: bool,
    pub(crate) is_strict: bool,
}

/// A type affinity. INTEGER stores values exactly as NUMERIC does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affinity {
    Blob,
    Text,
    Numeric,
    Real,
}

pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) affinity: Affinity,
    pub(crate) default: Option<String>,
    /// The position in the primary key, starting at 1, or 0.
    pub(crate) key_position: i64,
    pub(crate) is_generated: bool,
}

/// An index that SQLite creates for a PRIMARY KEY or UNIQUE constraint.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConstraintIndex {
    /// The number at the end of its name, by which SQLite matches it with its constraint.
    number: Option<String>,
    pub(crate) is_primary_key: bool,
    /// The position of each column, and whether it is in descending order.
    columns: Vec<(i64, bool)>,
}

fn rows<T>(
    sqlite: &Connection,
    sql: &str,
    read: impl FnMut(&Row<'_>) -> Result<T>,
) -> Result<Vec<T>> {
    sqlite.prepare(sql)?.query_map([], read)?.collect()
}

/// Reads a text column. A loaded database may contain names that aren't valid UTF-8.
pub(crate) fn text(row: &Row<'_>, index: usize) -> Result<String> {
    Ok(String::from_utf8_lossy(row.get_ref(index)?.as_bytes()?).into_owned())
}

impl Table {
    /// Finds a table that may be altered. The errors for other objects are those of SQLite's own
    /// ALTER TABLE.
    pub(crate) fn find(
        sqlite: &Connection,
        schema: &'static str,
        name: &str,
    ) -> Result<Option<Self>> {
        let list = format!("PRAGMA {schema}.table_list({})", quote(name));
        let found = rows(sqlite, &list, |row| {
            let table = Self {
                schema,
                name: text(row, 1)?,
                without_rowid: row.get(4)?,
                is_strict: row.get(5)?,
            };
            Ok((table, text(row, 2)?))
        })?;
        let Some((table, kind)) = found.into_iter().next() else {
            return Ok(None);
        };
        let name = &table.name;
        let is_internal = name.to_ascii_lowercase().starts_with("sqlite_");
        Err(rejection(match kind.as_str() {
            "table" if !is_internal => return Ok(Some(table)),
            "view" => format!("view {name} may not be altered"),
            "virtual" => "virtual tables may not be altered".to_owned(),
            _ => format!("table {name} may not be altered"),
        }))
    }

    pub(crate) fn qualified_name(&self) -> String {
        format!("{}.{}", self.schema, quote(&self.name))
    }

    /// Returns the text of a pragma that takes the table as its argument.
    pub(crate) fn pragma(&self, pragma: &str) -> String {
        format!("PRAGMA {}.{pragma}({})", self.schema, quote(&self.name))
    }

    /// Returns the stored `CREATE TABLE` text.
    pub(crate) fn create_text(&self, sqlite: &Connection) -> Result<String> {
        let sql = format!(
            "SELECT CAST(sql AS BLOB) FROM {}.sqlite_schema WHERE type = 'table' AND name = ?1",
            self.schema
        );
        let bytes = sqlite.query_row(&sql, [&self.name], |row| row.get(0))?;
        String::from_utf8(bytes).map_err(|_| {
            rejection(format!(
                "ALTER COLUMN can't change {}: its definition isn't valid UTF-8",
                self.name
            ))
        })
    }

    pub(crate) fn columns(&self, sqlite: &Connection) -> Result<Vec<Column>> {
        rows(sqlite, &self.pragma("table_xinfo"), |row| {
            Ok(Column {
                name: row.get(1)?,
                affinity: affinity(&text(row, 2)?, self.is_strict),
                default: row.get(4)?,
                key_position: row.get(5)?,
                is_generated: row.get(6)?,
            })
        })
    }

    /// Returns the collation of a column in upper case, and whether the column is AUTOINCREMENT.
    pub(crate) fn attributes(&self, sqlite: &Connection, column: &str) -> Result<(String, bool)> {
        let (_, collation, _, _, autoincrement) =
            sqlite.column_metadata(Some(self.schema), &self.name, column)?;
        let collation = collation.unwrap_or_default();
        Ok((
            collation.to_string_lossy().to_ascii_uppercase(),
            autoincrement,
        ))
    }

    pub(crate) fn constraint_indexes(&self, sqlite: &Connection) -> Result<Vec<ConstraintIndex>> {
        let all = rows(sqlite, &self.pragma("index_list"), |row| {
            Ok((text(row, 1)?, text(row, 3)?))
        })?;
        let mut indexes = Vec::new();
        for (name, origin) in all.into_iter().filter(|(_, origin)| origin != "c") {
            let info = format!("PRAGMA {}.index_xinfo({})", self.schema, quote(&name));
            indexes.push(ConstraintIndex {
                number: name.rsplit('_').next().map(str::to_owned),
                is_primary_key: origin == "pk",
                columns: rows(sqlite, &info, |row| Ok((row.get(1)?, row.get(3)?)))?,
            });
        }
        indexes.sort();
        Ok(indexes)
    }

    /// Whether a TEMP trigger is attached to a table of this name.
    pub(crate) fn has_temporary_trigger(&self, sqlite: &Connection) -> Result<bool> {
        let sql = "SELECT 1 FROM temp.sqlite_schema \
                   WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE";
        sqlite.prepare(sql)?.exists([&self.name])
    }
}

/// Returns the affinity of a declared type (<https://sqlite.org/datatype3.html#affinity>).
fn affinity(declared: &str, is_strict: bool) -> Affinity {
    let declared = declared.to_ascii_uppercase();
    let has = |parts: &[&str]| parts.iter().any(|part| declared.contains(part));
    if has(&["INT"]) {
        Affinity::Numeric
    } else if has(&["CHAR", "CLOB", "TEXT"]) {
        Affinity::Text
    } else if has(&["BLOB"]) || declared.is_empty() || (is_strict && declared == "ANY") {
        Affinity::Blob
    } else if has(&["REAL", "FLOA", "DOUB"]) {
        Affinity::Real
    } else {
        Affinity::Numeric
    }
}
