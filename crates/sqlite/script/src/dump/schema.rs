//! Reads the schema of a database, and builds the queries that read its rows.

use super::literal::ByteOrder;
use crate::ScriptError;
use crate::error::failed;
use crate::missing::module_of;
use crate::table::COLUMNS_MAX;
use rusqlite::{Connection, OptionalExtension};
use sqlrep_lexer::quote;

/// The aliases of the rowid. A column with the same name hides an alias.
const ROWIDS: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// The modules whose shadow tables are known.
const BUILT_IN_MODULES: [&str; 8] = [
    "fts3",
    "fts4",
    "fts4aux",
    "fts5",
    "fts5vocab",
    "rtree",
    "rtree_i32",
    "vec0",
];

pub(super) struct Table {
    pub(super) name: String,
    pub(super) sql: String,
    pub(super) is_virtual: bool,
    /// Whether the table uses AUTOINCREMENT.
    pub(super) has_autoincrement: bool,
    /// A usable alias of the rowid, if the rowid is not one of the columns.
    pub(super) rowid: Option<&'static str>,
    /// The column names, excluding generated columns.
    pub(super) columns: Vec<String>,
    /// The ORDER BY expression, if the table has a rowid.
    order: Option<String>,
}

impl Table {
    /// Describes one of SQLite's internal tables.
    pub(super) fn internal(name: &str, columns: &[&str]) -> Self {
        Self {
            name: name.to_owned(),
            sql: String::new(),
            is_virtual: false,
            has_autoincrement: false,
            rowid: None,
            columns: columns.iter().map(|name| (*name).to_owned()).collect(),
            order: Some("rowid".to_owned()),
        }
    }

    /// Returns the column list, preceded by the rowid if it has to be preserved.
    pub(super) fn all_columns(&self) -> String {
        let names = self.columns.iter().map(|name| quote(name));
        let rowid = self.rowid.map(str::to_owned);
        rowid.into_iter().chain(names).collect::<Vec<_>>().join(",")
    }

    /// Returns the query that reads the table's rows. `wide` is set for a UTF-16 database.
    pub(super) fn select(&self, wide: bool) -> String {
        let names = self.columns.iter().map(|name| column(&quote(name), wide));
        let rowid = self.rowid.map(str::to_owned);
        let names: Vec<String> = rowid.into_iter().chain(names).collect();
        let order = self.order.as_ref().map(|name| format!(" ORDER BY {name}"));
        format!(
            "SELECT {} FROM main.{} NOT INDEXED{}",
            names.join(","),
            quote(&self.name),
            order.unwrap_or_default()
        )
    }
}

/// Returns the expression that selects a column. SQLite converts UTF-16 text to UTF-8, which loses
/// invalid sequences. In a UTF-16 database, text is therefore selected as a BLOB, and a BLOB as hex
/// text.
fn column(name: &str, wide: bool) -> String {
    match wide {
        false => name.to_owned(),
        true => format!(
            "CASE typeof({name}) WHEN 'text' THEN CAST({name} AS BLOB) WHEN 'blob' THEN hex({name}) ELSE {name} END"
        ),
    }
}

/// The selection of tables to dump.
pub(super) struct Filter {
    /// The requested names. An empty list selects everything.
    names: Vec<String>,
    found: Vec<String>,
}

impl Filter {
    pub(super) fn new(sqlite: &Connection, names: &[String]) -> Result<Self, ScriptError> {
        let names = names.iter().map(|name| name.trim());
        let names: Vec<String> = names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect();
        let sql = "SELECT name FROM main.sqlite_master WHERE type IN ('table', 'view')";
        let found = match names.is_empty() {
            true => Vec::new(),
            false => list(sqlite, sql, |row| row.get(0))?,
        };
        let mut filter = Self { names, found };
        filter.add_shadows(sqlite)?;
        Ok(filter)
    }

    /// Adds the shadow tables of the selected virtual tables, which hold their data.
    fn add_shadows(&mut self, sqlite: &Connection) -> Result<(), ScriptError> {
        if self.is_all() {
            return Ok(());
        }
        // SQLite doesn't recognize all shadow tables of `vec0`. It recognizes none of a missing
        // module, whose tables have no columns, or of a loaded module that doesn't declare them.
        // Every table with the prefix may then hold the data.
        let sql = "SELECT s.name, v.name, m.sql, s.type = 'shadow' OR v.ncol = 0
                OR substr(s.name, length(v.name) + 1) GLOB '_vector_chunks[0-9][0-9]'
            FROM pragma_table_list v JOIN pragma_table_list s
            ON s.schema = 'main' AND v.schema = 'main' AND v.type = 'virtual'
            AND s.type IN ('shadow', 'table')
            AND substr(s.name, 1, length(v.name) + 1) = v.name || '_'
            JOIN main.sqlite_master m ON m.type = 'table' AND m.name = v.name";
        let wanted = list(sqlite, sql, |row| {
            let (table, of, definition): (String, String, String) =
                (row.get(0)?, row.get(1)?, row.get(2)?);
            let module = module_of(&definition).unwrap_or_default().to_lowercase();
            let is_shadow = row.get(3)? || !BUILT_IN_MODULES.contains(&&*module);
            Ok((is_shadow && self.has(&of)).then_some(table))
        })?;
        self.names.extend(wanted.into_iter().flatten());
        Ok(())
    }

    pub(super) fn is_all(&self) -> bool {
        self.names.is_empty()
    }

    pub(super) fn has(&self, name: &str) -> bool {
        let is = |one: &String| one.eq_ignore_ascii_case(name);
        self.is_all() || self.names.iter().any(is)
    }

    pub(super) fn missing(&self) -> Vec<String> {
        let exists = |name: &&String| !self.found.iter().any(|one| one.eq_ignore_ascii_case(name));
        self.names.iter().filter(exists).cloned().collect()
    }
}

fn list<T>(
    sqlite: &Connection,
    sql: &str,
    read: impl FnMut(&rusqlite::Row<'_>) -> rusqlite::Result<T>,
) -> Result<Vec<T>, ScriptError> {
    let rows = sqlite
        .prepare(sql)
        .and_then(|mut select| select.query_map([], read)?.collect());
    rows.map_err(failed("read the schema"))
}

/// Returns the byte order of a UTF-16 database, or `None` for UTF-8.
pub(super) fn text_order(sqlite: &Connection) -> Result<Option<ByteOrder>, ScriptError> {
    let encoding = sqlite.pragma_query_value(None, "encoding", |row| row.get::<_, String>(0));
    match encoding.map_err(failed("read the header"))?.as_str() {
        "UTF-16le" => Ok(Some(ByteOrder::Little)),
        "UTF-16be" => Ok(Some(ByteOrder::Big)),
        _ => Ok(None),
    }
}

/// Returns the selected tables sorted by name, excluding SQLite's internal tables.
pub(super) fn tables(sqlite: &Connection, filter: &Filter) -> Result<Vec<Table>, ScriptError> {
    let sql = "SELECT name, sql, coalesce(rootpage, 0) = 0 FROM main.sqlite_master
        WHERE type = 'table' AND sql IS NOT NULL AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' ORDER BY name";
    let all = list(sqlite, sql, |row| {
        Ok((row.get(0)?, row.get(1)?, row.get(2)?))
    })?;
    let all: Vec<(String, String, bool)> = all;
    all.into_iter()
        .filter(|(name, ..)| filter.has(name))
        .map(|(name, sql, is_virtual)| table(sqlite, name, sql, is_virtual))
        .collect()
}

fn table(
    sqlite: &Connection,
    name: String,
    sql: String,
    is_virtual: bool,
) -> Result<Table, ScriptError> {
    let mut table = Table {
        name,
        sql,
        is_virtual,
        has_autoincrement: false,
        rowid: None,
        columns: Vec::new(),
        order: None,
    };
    if is_virtual {
        return Ok(table);
    }
    describe(sqlite, &mut table).map_err(failed("read the schema"))?;
    Ok(table)
}

fn describe(sqlite: &Connection, table: &mut Table) -> rusqlite::Result<()> {
    let sql = "SELECT name, type, pk, hidden FROM pragma_table_xinfo(?1, 'main')";
    let mut select = sqlite.prepare_cached(sql)?;
    let mut rows = select.query([&table.name])?;
    let (mut names, mut keys) = (Vec::new(), Vec::new());
    while let Some(row) = rows.next()? {
        let (name, of): (String, String) = (row.get(0)?, row.get(1)?);
        if row.get::<_, i64>(2)? > 0 {
            keys.push((name.clone(), of.eq_ignore_ascii_case("INTEGER")));
        }
        if row.get::<_, i64>(3)? == 0 {
            table.columns.push(name.clone());
        }
        names.push(name);
    }
    if let [(key, true)] = keys.as_slice()
        && !has_key_index(sqlite, &table.name)?
    {
        let facts = sqlite.column_metadata(Some("main"), table.name.as_str(), key.as_str())?;
        (table.has_autoincrement, table.order) = (facts.4, Some(quote(key)));
        return Ok(());
    }
    let is_free = |rowid: &&&str| !names.iter().any(|name| name.eq_ignore_ascii_case(rowid));
    let Some(rowid) = ROWIDS.iter().find(is_free) else {
        return Ok(());
    };
    if sqlite.column_exists(Some("main"), table.name.as_str(), *rowid)? {
        table.order = Some((*rowid).to_owned());
        table.rowid = (table.columns.len() < COLUMNS_MAX).then_some(rowid);
    }
    Ok(())
}

/// Whether the primary key has its own index. An INTEGER PRIMARY KEY that aliases the rowid has
/// none.
fn has_key_index(sqlite: &Connection, table: &str) -> rusqlite::Result<bool> {
    let sql = "SELECT 1 FROM pragma_index_list(?1, 'main') WHERE origin = 'pk'";
    let found = sqlite
        .prepare_cached(sql)?
        .query_row([table], |_| Ok(()))
        .optional()?;
    Ok(found.is_some())
}

/// Returns the rows of `sqlite_sequence` for the selected tables.
pub(super) fn sequence(
    sqlite: &Connection,
    filter: &Filter,
) -> Result<Vec<(String, i64)>, ScriptError> {
    let sql = "SELECT name, CAST(seq AS INTEGER) FROM main.sqlite_sequence ORDER BY rowid";
    let mut all: Vec<(String, i64)> = list(sqlite, sql, |row| Ok((row.get(0)?, row.get(1)?)))?;
    all.retain(|(name, _)| filter.has(name));
    Ok(all)
}

pub(super) fn exists(sqlite: &Connection, table: &Table) -> Result<bool, ScriptError> {
    let found = sqlite.table_exists(Some("main"), table.name.as_str());
    found.map_err(failed("read the schema"))
}

pub(super) fn is_empty(sqlite: &Connection, table: &Table) -> Result<bool, ScriptError> {
    let sql = format!("SELECT 1 FROM main.{} LIMIT 1", quote(&table.name));
    let found = list(sqlite, &sql, |_| Ok(()))?;
    Ok(found.is_empty())
}

/// Returns the CREATE statements of indexes, triggers and views in order of creation, so that a
/// trigger on a view follows the view.
pub(super) fn other_objects(
    sqlite: &Connection,
    filter: &Filter,
) -> Result<Vec<String>, ScriptError> {
    let sql = "SELECT tbl_name, sql FROM main.sqlite_master
        WHERE type IN ('index', 'trigger', 'view') AND sql IS NOT NULL ORDER BY rowid";
    let all = list(sqlite, sql, |row| Ok((row.get(0)?, row.get(1)?)))?;
    let all: Vec<(String, String)> = all;
    let wanted = all.into_iter().filter(|(table, _)| filter.has(table));
    Ok(wanted.map(|(_, sql)| sql).collect())
}
