//! Distinguishes new violations of foreign keys from those that a database already had.
//!
//! `PRAGMA foreign_key_check` reports rowids, which a rebuild changes and some tables lack. So rows
//! are counted by their table, their parent table and the value of their key. A table whose name
//! exists only before or only after the script may have been renamed, so its name is disregarded.

use super::database::{Database, row, rows};
use super::step::literal;
use serde::Deserialize;
use serde_json::Value;
use sqlrep_lexer::quote;

/// Lists each [`KeyColumn`] of the foreign keys that any row violates.
pub(super) const VIOLATED_KEYS: &str = "
    SELECT v.child, k.id, k.[table], k.[from], (
        SELECT c.name FROM pragma_table_xinfo(k.[table]) c
        WHERE coalesce(lower(c.name) = lower(k.[to]), c.pk = k.seq + 1)) AS target
    FROM (SELECT DISTINCT [table] AS child, fkid FROM pragma_foreign_key_check) v
    CROSS JOIN pragma_foreign_key_list(v.child) k WHERE k.id = v.fkid
    ORDER BY v.child, k.id, k.seq";

const TABLES: &str = "SELECT lower(name) AS name FROM sqlite_schema WHERE type = 'table'";

#[derive(Deserialize)]
pub(super) struct KeyColumn {
    child: String,
    id: u32,
    parent: String,
    from: String,
    /// `None` if the parent table doesn't exist.
    to: Option<String>,
}

/// The violations before a migration.
pub(super) struct Violations {
    /// The rows of [`orphans`] as a JSON array.
    orphans: String,
    /// The names of all tables as a JSON array.
    tables: String,
}

impl Violations {
    pub(super) fn read(database: &dyn Database) -> Result<Self, String> {
        let orphans = orphans(&rows(&database.read(VIOLATED_KEYS)?)?);
        let (orphans, tables) = row(&database.read(&format!(
            "SELECT json_group_array(json_array(child, parent, value, n)),
                (SELECT json_group_array(name) FROM ({TABLES})) FROM ({orphans})"
        ))?)?;
        Ok(Self { orphans, tables })
    }

    pub(super) fn describe_new(&self, database: &dyn Database) -> Result<Option<String>, String> {
        let keys = rows(&database.read(VIOLATED_KEYS)?)?;
        if keys.is_empty() {
            return Ok(None);
        }
        describe(&database.read(&self.query_for_new(&keys))?)
    }

    /// Returns a query for the number of new violations between each child and parent table.
    /// Every violation of a key other than `keys` is new.
    pub(super) fn query_for_new(&self, keys: &[KeyColumn]) -> String {
        let known = keys
            .iter()
            .map(|it| format!("({}, {})", literal(&it.child), it.id));
        let (known, now) = (Vec::from_iter(known).join(", "), orphans(keys));
        let (old, tables) = (literal(&self.orphans), literal(&self.tables));
        let kept = format!("{TABLES} INTERSECT SELECT value FROM json_each({tables})");
        // With max(), SQLite takes the names from a row of the present state.
        format!(
            "SELECT child, parent, sum(added) FROM (
                SELECT child, parent, max(n), sum(n) AS added FROM (
                    {now}
                    UNION ALL SELECT [table], parent, NULL, 1 FROM pragma_foreign_key_check
                        WHERE ([table], fkid) NOT IN (VALUES {known})
                    UNION ALL SELECT value ->> 0, value ->> 1, value ->> 2, -(value ->> 3)
                        FROM json_each({old}))
                GROUP BY value, iif(lower(child) IN ({kept}), lower(child), NULL),
                    iif(lower(parent) IN ({kept}), lower(parent), NULL))
            WHERE added > 0 GROUP BY child, parent"
        )
    }
}

/// Returns a query for the number of rows that violate `keys` with each value.
fn orphans(keys: &[KeyColumn]) -> String {
    let mut sql = "SELECT '' AS child, '' AS parent, '' AS value, 0 AS n".to_owned();
    for key in keys.chunk_by(|a, b| a.child == b.child && a.id == b.id) {
        let KeyColumn { child, parent, .. } = &key[0];
        let (mut values, mut conditions, mut matches) = (Vec::new(), Vec::new(), Vec::new());
        for column in key {
            let from = quote(&column.from);
            // hex() is the same for 1 and '1', which a change of the column's type converts.
            values.push(format!("hex(c.{from})"));
            conditions.push(format!("c.{from} NOT NULL"));
            // As in a foreign key, only the parent's affinity and collation apply.
            matches.extend(
                column
                    .to
                    .iter()
                    .map(|to| format!("p.{} = +c.{from}", quote(to))),
            );
        }
        if !matches.is_empty() {
            let (parent, matches) = (quote(parent), matches.join(" AND "));
            conditions.push(format!(
                "NOT EXISTS (SELECT 1 FROM main.{parent} p WHERE {matches})"
            ));
        }
        sql += &format!(
            " UNION ALL SELECT {}, {}, {}, count(*) FROM main.{} c WHERE {} GROUP BY 3",
            literal(child),
            literal(parent),
            values.join(" || ',' || "),
            quote(child),
            conditions.join(" AND ")
        );
    }
    sql
}

/// Describes the result of [`Violations::query_for_new`], unless it is empty.
pub(super) fn describe(result: &Value) -> Result<Option<String>, String> {
    let describe = |(child, parent, count): (String, String, u64)| {
        let rows = if count == 1 { "row" } else { "rows" };
        format!("{count} {rows} of {child:?} without a parent in {parent:?}")
    };
    let all = Vec::from_iter(rows(result)?.into_iter().map(describe));
    Ok((!all.is_empty()).then(|| all.join(", ")))
}
