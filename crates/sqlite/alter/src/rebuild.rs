//! Detects indexes that a connection would build differently from the program that wrote them.
//!
//! SQLite identifies a collation or function only by its name, and an application may replace a
//! built-in one such as NOCASE. If another connection rebuilds an index that depends on it, the
//! application misses rows and accepts duplicates. The only evidence is the index itself, so it is
//! verified against its table first.
//!
//! An index on an expression also differs if another version of SQLite wrote it, and REINDEX is the
//! remedy for that. REINDEX therefore verifies only the indexes that use a definition which
//! applications commonly replace, and rebuilds a computed index that it names in any case.
//!
//! In statement mode, these checks and their messages are part of the execution rules.

use crate::layout::text;
use crate::{Host, rejection};
use rusqlite::{Connection, Error, Result, ffi};
use sqlrep_lexer::{quote, tokens, unquote};
use std::collections::BTreeSet;

/// The start of the error message for a rejected rebuild.
pub const REJECTION: &str = "can't rebuild index";

/// Number of findings after which SQLite stops the integrity check of one table.
pub(crate) const FINDINGS_MAX: usize = 100;

/// The functions that applications replace in order to support Unicode, as ICU does.
const COMMONLY_REPLACED: [&str; 4] = ["glob", "like", "lower", "upper"];

/// An operation that rebuilds indexes of the main database.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rebuild {
    /// VACUUM, which sorts the entries of collated indexes again but evaluates no expressions.
    Vacuum,
    /// REINDEX of everything, or of the index, table or collation with this name.
    Reindex(Option<String>),
    /// ALTER COLUMN, which converts the values of this table. Nobody has asked it for a repair.
    Conversion(String),
}

impl Rebuild {
    /// Returns the rebuild that a valid statement performs, if any.
    #[must_use]
    pub fn of(sql: &str) -> Option<Self> {
        let words = tokens(sql).skip_while(|token| *token == ";");
        let mut words = words.take_while(|token| *token != ";").map(unquote);
        let is_temp = |name: &str| name.eq_ignore_ascii_case("temp");
        match &*words.next()?.to_ascii_uppercase() {
            "VACUUM" => (!words.any(|word| is_temp(&word))).then_some(Self::Vacuum),
            "REINDEX" => match &words.collect::<Vec<_>>()[..] {
                [schema, _, _] if is_temp(schema) => None,
                name => Some(Self::Reindex(name.last().cloned())),
            },
            _ => None,
        }
    }

    /// Verifies that the rebuild keeps the entries and the order of each index.
    ///
    /// # Errors
    ///
    /// An error that starts with [`REJECTION`] if it might not, or SQLite's error.
    pub fn check(&self, sqlite: &Connection, host: &mut dyn Host) -> Result<()> {
        let Some(Mismatch { index, unverified }) = self.mismatches(sqlite, host, |_| true)?.pop()
        else {
            return Ok(());
        };
        let reason = unverified.as_deref().unwrap_or(
            "it doesn't match the node's collations and functions, so an application may define \
             them differently",
        );
        let remedy = match index.is_computed && host.repairs_indexes() {
            true => format!("first run {}", index.repair()),
            false => "drop the index and create it again".to_owned(),
        };
        Err(rejection(format!(
            "{REJECTION} {} of table {}: {reason}; do this in the application, or {remedy}",
            index.name, index.table
        )))
    }

    /// Returns the indexes of the selected tables that the rebuild might change.
    ///
    /// # Errors
    ///
    /// Returns SQLite's error.
    pub fn mismatches(
        &self,
        sqlite: &Connection,
        host: &mut dyn Host,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<Vec<Mismatch>> {
        let (mut indexes, mut built_ins) = (Index::all(sqlite)?, built_in_functions(sqlite)?);
        if let Self::Reindex(name) = self
            && host.repairs_indexes()
        {
            built_ins.retain(|function| COMMONLY_REPLACED.contains(&function.as_str()));
            let name = name.as_deref();
            let is_named =
                |index: &Index| name.is_some_and(|it| it.eq_ignore_ascii_case(&index.name));
            indexes.retain(|index| !(index.is_computed && is_named(index)));
        }
        indexes.retain(|index| is_selected(&index.table) && self.endangers(index, &built_ins));
        let mut found = Vec::new();
        for indexes in indexes.chunk_by(|one, next| one.table == next.table) {
            let pragma = format!("PRAGMA main.integrity_check({})", quote(&indexes[0].table));
            let findings = match scan(sqlite, host, &pragma) {
                Ok(findings) => Ok(findings),
                Err(error) => Err(sql_message(error)?),
            };
            for index in indexes {
                let unverified = match &findings {
                    Err(message) => Some(message.clone()),
                    Ok(lines) if lines.iter().any(|line| index.is_subject_of(line)) => None,
                    Ok(lines) if lines.len() >= FINDINGS_MAX => lines.first().cloned(),
                    Ok(_) if index.has_extra_entries(sqlite, host)? => None,
                    Ok(_) => continue,
                };
                let unverified = unverified.map(|why| format!("it can't be verified ({why})"));
                let index = index.clone();
                found.push(Mismatch { index, unverified });
            }
        }
        Ok(found)
    }

    fn endangers(&self, index: &Index, built_ins: &BTreeSet<String>) -> bool {
        let name = match self {
            Self::Vacuum => return index.is_collated(),
            Self::Reindex(name) => name.as_ref(),
            Self::Conversion(table) => Some(table),
        };
        let is_named = name.is_none_or(|name| {
            let mut names = [&index.name, &index.table]
                .into_iter()
                .chain(&index.collations);
            names.any(|one| one.eq_ignore_ascii_case(name))
                || name.eq_ignore_ascii_case("expressions") && index.is_computed
        });
        // REINDEX is how an operator applies a new version of an extension, so only SQLite's own
        // definitions are in doubt.
        is_named && index.uses_built_in(built_ins)
    }
}

/// An index that a rebuild might change.
#[derive(Debug)]
#[non_exhaustive]
pub struct Mismatch {
    /// The index.
    pub index: Index,
    /// The reason why the index couldn't be verified, or `None` if it certainly differs.
    pub unverified: Option<String>,
}

/// An index of the main database, or the key of a WITHOUT ROWID table.
#[derive(Clone, Debug)]
pub struct Index {
    /// The name of the index.
    pub name: String,
    /// The name of its table.
    pub table: String,
    /// Whether the index has a WHERE clause, an expression or a virtual column.
    pub is_computed: bool,
    is_primary_key: bool,
    collations: Vec<String>,
    /// The CREATE INDEX statement, which is empty for the index of a constraint.
    sql: String,
    /// The CREATE TABLE statement if the table has a virtual column, and otherwise empty.
    table_sql: String,
}

impl Index {
    /// Lists all indexes, grouped by table.
    ///
    /// # Errors
    ///
    /// Returns SQLite's error.
    pub fn all(sqlite: &Connection) -> Result<Vec<Self>> {
        let mut indexes = sqlite.prepare(
            "SELECT i.name, t.name, i.partial, i.origin = 'pk', coalesce(s.sql, ''),
                 iif(2 IN (SELECT hidden FROM pragma_table_xinfo(t.name, 'main')), t.sql, '')
             FROM main.sqlite_schema AS t CROSS JOIN pragma_index_list(t.name, 'main') AS i
             LEFT JOIN main.sqlite_schema AS s ON s.name = i.name AND s.type = 'index'
             WHERE t.type = 'table' AND t.rootpage > 0 ORDER BY t.name",
        )?;
        let mut columns = sqlite.prepare(
            "SELECT coll, cid = -2
                 OR cid IN (SELECT cid FROM pragma_table_xinfo(?2, 'main') WHERE hidden = 2)
             FROM pragma_index_xinfo(?1, 'main')",
        )?;
        let all = indexes.query_map([], |row| {
            let (name, table) = (text(row, 0)?, text(row, 1)?);
            let (mut is_computed, mut collations) = (row.get::<_, bool>(2)?, Vec::new());
            let mut columns = columns.query([&name, &table])?;
            while let Some(column) = columns.next()? {
                collations.push(text(column, 0)?.to_ascii_lowercase());
                is_computed |= column.get::<_, bool>(1)?;
            }
            Ok(Self {
                name,
                table,
                is_computed,
                is_primary_key: row.get(3)?,
                collations,
                sql: text(row, 4)?,
                table_sql: text(row, 5)?,
            })
        });
        all?.collect()
    }

    /// Returns the statement that rebuilds exactly this index.
    #[must_use]
    pub fn repair(&self) -> String {
        format!("REINDEX main.{}", quote(&self.name))
    }

    /// Whether a column has a collation other than BINARY.
    #[must_use]
    pub fn is_collated(&self) -> bool {
        self.collations.iter().any(|name| name != "binary")
    }

    /// Whether a line from `PRAGMA integrity_check` says that a search in this index went wrong.
    #[must_use]
    pub fn is_subject_of(&self, finding: &str) -> bool {
        let start = finding.strip_suffix(&self.name).unwrap_or_default();
        let table = finding.strip_prefix("row not in PRIMARY KEY order for ");
        start.ends_with(" from index ")
            || start == "non-unique entry in index "
            || self.is_primary_key && table == Some(&self.table)
    }

    fn uses_built_in(&self, functions: &BTreeSet<String>) -> bool {
        let is_collation = |name: &str| matches!(name, "nocase" | "rtrim");
        let words = tokens(&self.sql).chain(tokens(&self.table_sql));
        let mut words = words.map(|word| unquote(word).to_ascii_lowercase());
        self.collations.iter().any(|name| is_collation(name))
            || self.is_computed
                && words.any(|word| is_collation(&word) || functions.contains(&word))
    }

    /// Whether a partial index has more entries than its condition selects, which SQLite's
    /// integrity check doesn't notice.
    fn has_extra_entries(&self, sqlite: &Connection, host: &mut dyn Host) -> Result<bool> {
        let mut words = tokens(&self.sql);
        let Some(word) = words.find(|word| word.eq_ignore_ascii_case("WHERE")) else {
            return Ok(false);
        };
        let condition = &self.sql[word.as_ptr().addr() - self.sql.as_ptr().addr()..];
        let (table, name) = (quote(&self.table), self.name.replace('\'', "''"));
        let rows = format!("SELECT count(*) || '' FROM main.{table} NOT INDEXED {condition}");
        let entries = format!("SELECT sum(ncell) || '' FROM dbstat('main') WHERE name = '{name}'");
        Ok(scan(sqlite, host, &rows)? != scan(sqlite, host, &entries)?)
    }
}

/// Returns the names of SQLite's own functions that the connection hasn't replaced.
fn built_in_functions(sqlite: &Connection) -> Result<BTreeSet<String>> {
    let sql = "SELECT name FROM pragma_function_list GROUP BY name HAVING min(builtin)";
    sqlite
        .prepare(sql)?
        .query_map([], |row| text(row, 0))?
        .collect()
}

/// Runs a statement that visits every row of a table, and returns its first column.
fn scan(sqlite: &Connection, host: &mut dyn Host, sql: &str) -> Result<Vec<String>> {
    let mut statement = sqlite.prepare(sql)?;
    host.begin_scan(&statement);
    let lines: Result<_> = statement.raw_query().mapped(|row| text(row, 0)).collect();
    let ended = host.end_scan(&statement);
    lines.and_then(|lines| ended.map(|()| lines))
}

/// Returns the message of an error in SQL, such as a missing function.
///
/// # Errors
///
/// Returns `error` if it has another cause, such as a failed read.
pub fn sql_message(error: Error) -> Result<String> {
    match error {
        Error::SqliteFailure(error, Some(msg)) | Error::SqlInputError { error, msg, .. }
            if error.extended_code.get() & 0xff == ffi::SQLITE_ERROR =>
        {
            Ok(msg)
        }
        other => Err(other),
    }
}
