//! Recognizes the shadow tables, in which virtual tables store their data.
//!
//! SQLite's defensive mode goes by names alone. It takes `recipe_content` for a shadow table of the
//! full-text table `recipe` even if that is the application's own table of external content. Since
//! [`Rules::V11`](crate::Rules::V11), writers therefore aren't defensive, and use this module,
//! which also considers the options of the virtual table. The messages are replicated state, and
//! must never be reworded.

use crate::tokens;
use rusqlite::{Connection, Result, Row};
use sqlrep_lexer::{quote, unquote};

/// The virtual tables of the main database.
pub(crate) struct VirtualTables(Vec<VirtualTable>);

/// The definition of a virtual table. All texts are in lowercase.
struct VirtualTable {
    name: String,
    module: String,
    /// The arguments of the form `key = value`, with the first token of the value.
    options: Vec<(String, String)>,
}

impl VirtualTables {
    pub(crate) fn read(sqlite: &Connection) -> Result<Self> {
        let mut statement = sqlite.prepare(
            "SELECT name, sql FROM main.sqlite_schema
             WHERE ifnull(rootpage, 0) = 0 AND type = 'table' COLLATE NOCASE",
        )?;
        let parse = |row: &Row<'_>| Ok(VirtualTable::parse(&text(row, 0)?, &text(row, 1)?));
        let tables = statement.query_map([], parse)?;
        tables.collect::<Result<_>>().map(Self)
    }

    /// Returns whether a virtual table stores data under this name, or may do so later.
    pub(crate) fn is_shadow(&self, sqlite: &Connection, name: &str) -> Result<bool> {
        let lower = name.to_ascii_lowercase();
        for table in &self.0 {
            let rest = lower.strip_prefix(table.name.as_str());
            let Some(suffix) = rest.and_then(|rest| rest.strip_prefix('_')) else {
                continue;
            };
            let is_shadow = match table.has_shadow(suffix) {
                Some(known) => known,
                None => is_declared_by_module(sqlite, name)?,
            };
            if is_shadow {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Describes a trigger of the database `schema` that is on a shadow table, if there is one. It
    /// would run in the middle of a change to the virtual table, which modules don't expect.
    pub(crate) fn find_trigger(&self, sqlite: &Connection, schema: &str) -> Result<Option<String>> {
        if self.0.is_empty() {
            return Ok(None);
        }
        let mut statement = sqlite.prepare(&format!(
            "SELECT name, tbl_name FROM {schema}.sqlite_schema WHERE type = 'trigger' COLLATE NOCASE"
        ))?;
        let triggers = statement.query_map([], |row| Ok((text(row, 0)?, text(row, 1)?)))?;
        for (trigger, table) in triggers.collect::<Result<Vec<_>>>()? {
            if self.is_shadow(sqlite, &table)? {
                return Ok(Some(format!(
                    "the trigger {trigger} is on {table}, which is a shadow table of a virtual \
                     table and can't have triggers"
                )));
            }
        }
        Ok(None)
    }
}

impl VirtualTable {
    fn parse(name: &str, sql: &str) -> Self {
        let sql = sql.to_ascii_lowercase();
        let mut rest = tokens(&sql).skip_while(|token| *token != "using").skip(1);
        let module = rest.next().map(unquote).unwrap_or_default();
        let arguments: Vec<&str> = rest.collect();
        let mut options = Vec::new();
        let mut depth = 0_usize;
        for (at, token) in arguments.iter().enumerate() {
            match *token {
                "(" => depth += 1,
                ")" => depth = depth.saturating_sub(1),
                _ => {}
            }
            if depth == 1
                && let ["(" | ",", key, "=", value, ..] = arguments[at..]
            {
                options.push((key.to_owned(), unquote(value)));
            }
        }
        Self {
            name: name.to_ascii_lowercase(),
            module,
            options,
        }
    }

    /// Returns whether this table has a shadow table with `suffix`, or `None` if its module isn't
    /// built in.
    fn has_shadow(&self, suffix: &str) -> Option<bool> {
        // FTS5 accepts abbreviated keys. The shorter ones of `columnsize` mean `content`.
        let is_content = |key: &str| "content".starts_with(key);
        let is_column_size = |key: &str| "columnsize".starts_with(key) && !is_content(key);
        let keeps_unindexed = |key: &str| key.starts_with("contentless_u");
        Some(match (self.module.as_str(), suffix) {
            ("fts5", "content") => {
                self.option(is_content).is_none() || self.option(keeps_unindexed) == Some("1")
            }
            ("fts5", "docsize") => self.option(is_column_size) != Some("0"),
            ("fts5", _) => matches!(suffix, "config" | "data" | "idx"),
            ("fts4", "content") => self.option(|key| key == "content").is_none(),
            ("fts4", "docsize") => self.option(|key| key == "matchinfo").is_none(),
            ("fts3" | "fts4", _) => matches!(suffix, "content" | "segdir" | "segments" | "stat"),
            ("rtree" | "rtree_i32", _) => matches!(suffix, "node" | "parent" | "rowid"),
            ("vec0", _) => {
                let kind = suffix.trim_end_matches(|c: char| c.is_ascii_digit());
                matches!(suffix, "auxiliary" | "chunks" | "info" | "rowids")
                    || (kind != suffix && matches!(kind, "metadatachunks" | "metadatatext"))
            }
            _ => return None,
        })
    }

    /// Returns the value of the last option whose key matches.
    fn option(&self, matches: impl Fn(&str) -> bool) -> Option<&str> {
        let found = self.options.iter().rfind(|(key, _)| matches(key));
        found.map(|(_, value)| value.as_str())
    }
}

/// Returns whether a loadable extension's module has told SQLite that `name` is a shadow table.
fn is_declared_by_module(sqlite: &Connection, name: &str) -> Result<bool> {
    let mut list = sqlite.prepare(&format!("PRAGMA main.table_list({})", quote(name)))?;
    let kind = list.query_map([], |row| text(row, 2))?.next().transpose()?;
    Ok(kind.is_some_and(|kind| kind == "shadow"))
}

/// Reads a text column. A loaded database may contain names that aren't valid UTF-8.
fn text(row: &Row<'_>, column: usize) -> Result<String> {
    let bytes = row.get_ref(column)?.as_bytes().unwrap_or_default();
    Ok(String::from_utf8_lossy(bytes).into_owned())
}
