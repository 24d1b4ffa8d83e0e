//! Checks and copies the b-trees of a scratch database without interpreting their contents.
//!
//! An application's schema may need collations, functions and modules that the node lacks or
//! defines differently. The schema is therefore replaced with one that describes the same b-trees
//! and needs nothing, as in SQLite's imposter tables (<https://sqlite.org/imposter.html>).

use sqlrep_vfs::rusqlite::types::ValueRef;
use sqlrep_vfs::rusqlite::{Connection, Result, params};
use std::collections::HashMap;

/// The rows of `sqlite_schema`.
pub(super) struct Schema(Vec<Object>);

struct Object {
    rowid: i64,
    /// The type, the name, the table's name and the SQL, which needn't be valid UTF-8.
    texts: [Option<Vec<u8>>; 4],
    root: i64,
    /// Whether the b-tree belongs to an index or a WITHOUT ROWID table.
    is_keyed: bool,
    /// Number of columns of a table, or 0 for an index.
    columns: u32,
    is_partial: bool,
}

impl Object {
    fn text(&self, at: usize) -> ValueRef<'_> {
        self.texts[at]
            .as_deref()
            .map_or(ValueRef::Null, ValueRef::Text)
    }

    /// Returns the name that the b-tree has during a copy.
    fn alias(&self) -> String {
        format!("t{}", self.root)
    }
}

impl Schema {
    pub(super) fn read(sqlite: &Connection) -> Result<Self> {
        // The columns of a view or a virtual table may need a missing part.
        let mut objects = sqlite.prepare(
            "SELECT type, name, tbl_name, sql, rowid, coalesce(rootpage, 0),
                 iif(rootpage > 0, EXISTS (SELECT 1 FROM pragma_index_info(s.name, 'main')), 0),
                 iif(rootpage > 0 AND type = 'table',
                     (SELECT count(*) FROM pragma_table_xinfo(s.name, 'main')), 0),
                 s.name IN (SELECT name FROM pragma_index_list(s.tbl_name, 'main') WHERE partial)
             FROM main.sqlite_schema AS s",
        )?;
        let objects = objects.query_map([], |row| {
            let text = |at: usize| -> Result<_> {
                Ok(row.get_ref(at)?.as_bytes_or_null()?.map(<[u8]>::to_vec))
            };
            Ok(Object {
                texts: [text(0)?, text(1)?, text(2)?, text(3)?],
                rowid: row.get(4)?,
                root: row.get(5)?,
                is_keyed: row.get(6)?,
                columns: row.get(7)?,
                is_partial: row.get(8)?,
            })
        });
        objects?.collect::<Result<_>>().map(Self)
    }

    fn btrees(&self) -> impl Iterator<Item = &Object> {
        self.0.iter().filter(|object| object.root > 0)
    }

    /// Returns the first damage to a b-tree, a record or the free list, or an index with the wrong
    /// number of entries. The database is unchanged afterwards.
    pub(super) fn find_damage(&self, sqlite: &Connection) -> Result<Option<String>> {
        let transaction = sqlite.unchecked_transaction()?;
        rewrite(sqlite, || {
            let mut insert = sqlite.prepare(
                "INSERT INTO main.sqlite_schema VALUES (?1, ?2, ?3, ?4, format(?5, ?2, ?3))",
            )?;
            for object in self.btrees() {
                let more: String = (1..object.columns).map(|at| format!(", c{at}")).collect();
                let sql = match (object.columns, object.is_keyed, object.is_partial) {
                    (0, _, false) => r#"CREATE INDEX "%w" ON "%w" (c)"#.to_owned(),
                    (0, _, true) => r#"CREATE INDEX "%w" ON "%w" (c) WHERE c"#.to_owned(),
                    (_, false, _) => format!(r#"CREATE TABLE "%w" (c{more})"#),
                    _ => format!(r#"CREATE TABLE "%w" (c PRIMARY KEY{more}) WITHOUT ROWID"#),
                };
                let [kind, name, table] = [0, 1, 2].map(|at| object.text(at));
                insert.execute(params![kind, name, table, object.root, sql])?;
            }
            Ok(())
        })?;
        let damage = check_structure(sqlite)?;
        transaction.rollback()?;
        sqlite.pragma_update(None, "writable_schema", "RESET")?;
        Ok(damage)
    }

    /// Declares each b-tree as a table of its own. VACUUM copies the records of such a table in
    /// their stored order, whereas it sorts an index that has a collation.
    pub(super) fn hide(&self, sqlite: &Connection) -> Result<()> {
        let transaction = sqlite.unchecked_transaction()?;
        rewrite(sqlite, || {
            let insert = "INSERT INTO main.sqlite_schema VALUES ('table', ?1, ?1, ?2, ?3)";
            let mut insert = sqlite.prepare(insert)?;
            for object in self.btrees() {
                let name = object.alias();
                let sql = match object.is_keyed {
                    true => format!("CREATE TABLE {name}(c PRIMARY KEY)WITHOUT ROWID"),
                    false => format!("CREATE TABLE {name}(c)"),
                };
                insert.execute(params![name, object.root, sql])?;
            }
            Ok(())
        })?;
        transaction.commit()
    }

    /// Undoes [`hide`](Self::hide) in a copy, whose b-trees have other root pages.
    pub(super) fn reveal(&self, copy: &Connection) -> Result<()> {
        let roots: HashMap<String, i64> = copy
            .prepare("SELECT name, rootpage FROM main.sqlite_schema")?
            .query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?
            .collect::<Result<_>>()?;
        let transaction = copy.unchecked_transaction()?;
        rewrite(copy, || {
            let mut insert = copy.prepare(
                "INSERT INTO main.sqlite_schema (rowid, type, name, tbl_name, rootpage, sql)
                 VALUES (?, ?, ?, ?, ?, ?)",
            )?;
            for object in &self.0 {
                // Views, triggers and virtual tables have no b-tree.
                let root = roots.get(&object.alias()).unwrap_or(&0);
                let [kind, name, table, sql] = [0, 1, 2, 3].map(|at| object.text(at));
                insert.execute(params![object.rowid, kind, name, table, root, sql])?;
            }
            Ok(())
        })?;
        transaction.commit()
    }
}

/// Replaces the rows of `sqlite_schema` with those that `insert` adds.
fn rewrite(sqlite: &Connection, insert: impl FnOnce() -> Result<()>) -> Result<()> {
    sqlite.execute_batch("PRAGMA writable_schema = ON; DELETE FROM main.sqlite_schema")?;
    insert()?;
    sqlite.pragma_update(None, "writable_schema", "RESET")
}

/// Like [`quick_check`], but accepts keys in any order, because only the real schema defines it.
fn check_structure(sqlite: &Connection) -> Result<Option<String>> {
    let mut check = sqlite.prepare(&format!("PRAGMA main.quick_check({})", i32::MAX))?;
    let mut findings = check.query_map([], |row| row.get::<_, String>(0))?;
    let is_harmless = |found: &str| found == "ok" || found.starts_with("row not in PRIMARY KEY");
    let damage = findings.find(|found| !found.as_deref().is_ok_and(is_harmless));
    damage.transpose()
}

/// Returns the first finding of `PRAGMA quick_check`, if any.
pub(super) fn quick_check(sqlite: &Connection) -> Result<Option<String>> {
    let found: String = sqlite.query_row("PRAGMA main.quick_check(1)", [], |row| row.get(0))?;
    Ok((found != "ok").then_some(found))
}
