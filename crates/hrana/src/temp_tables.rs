//! TEMP tables of persistent connections.
//!
//! The cluster keeps TEMP tables only within a transaction. To make them last longer, this module
//! dumps them as SQL before each COMMIT, and recreates them before the first statement of the next
//! transaction.
//!
//! ```text
//!   COMMIT   ─► dump the TEMP schema and rows ─► replay in the next transaction
//!   ROLLBACK ─► keep the previous dump
//! ```
//!
//! While TEMP tables exist, each autocommit statement is wrapped in its own transaction. If the
//! dump exceeds `texts_bytes_max`, the TEMP tables are dropped when their transaction ends.
//!
//! Streams over HTTP don't keep TEMP tables, because a request may be retried and all of the
//! stream's state must fit in the baton.

use crate::HranaError;
use crate::classify::Kind;
use crate::result::StatementOutput;
use crate::stream::Stream;
use sqlrep_core::WriteError;
use sqlrep_service::SessionId;
use sqlrep_sql::{Begin, Outcome, Statement, Value, makes_temporary};

/// Maximum number of rows in a TEMP table that is preserved.
const ROWS_MAX: usize = 10_000;

/// Maximum number of attempts for a wrapped autocommit statement that conflicts with other writers.
const ATTEMPTS: usize = 8;

/// Lists the TEMP schema: first the tables with their columns, then the objects that depend on
/// them.
const SCHEMA: &str = "SELECT s.type AS kind, s.name AS name, s.sql AS text, c.name AS of \
    FROM sqlite_temp_schema AS s \
    LEFT JOIN pragma_table_xinfo(CASE s.type WHEN 'table' THEN s.name END, 'temp') AS c ON c.hidden = 0 \
    WHERE s.sql IS NOT NULL AND s.name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
    ORDER BY s.type <> 'table', s.rowid, c.cid";

/// The SQL statements that recreate a connection's TEMP objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TempTables(Vec<String>);

impl TempTables {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn statements(&self) -> impl Iterator<Item = Statement> {
        self.0.iter().map(Statement::text)
    }
}

/// A TEMP table, index, view or trigger.
#[derive(Debug, PartialEq, Eq)]
struct Object {
    sql: String,
    /// For a table, its name and its stored, non-generated columns.
    table: Option<(String, Vec<String>)>,
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the SQL that recreates a TEMP object. SQLite removes the TEMP keyword from the stored
/// SQL, so it is added back. An index doesn't need the keyword, because it follows its table, and
/// neither does a name qualified with `temp.`.
fn recreate_sql(kind: &str, sql: &str) -> String {
    match sql.strip_prefix("CREATE ") {
        Some(rest) if kind != "index" && !makes_temporary(sql) => format!("CREATE TEMP {rest}"),
        _ => sql.to_owned(),
    }
}

fn objects(rows: Vec<Vec<Value>>) -> Vec<Object> {
    let mut all: Vec<Object> = Vec::new();
    for row in rows {
        let mut texts = row.into_iter().map(|value| match value {
            Value::Text(text) => Some(text),
            _ => None,
        });
        let mut next = || texts.next().flatten();
        let (Some(kind), Some(name), Some(sql), column) = (next(), next(), next(), next()) else {
            continue;
        };
        let Some(column) = column else {
            let sql = recreate_sql(&kind, &sql);
            all.push(Object { sql, table: None });
            continue;
        };
        match all.last_mut().and_then(|last| last.table.as_mut()) {
            Some((table, columns)) if *table == name => columns.push(column),
            _ => all.push(Object {
                sql: recreate_sql(&kind, &sql),
                table: Some((name, vec![column])),
            }),
        }
    }
    all
}

/// Returns a query that formats each row as a VALUES tuple. `quote` truncates a string at its first
/// NUL, so such a string is dumped as a BLOB.
fn dump_query(table: &str, columns: &[String]) -> String {
    let literal = |column: &String| {
        let column = quoted(column);
        format!(
            "iif(typeof({column}) = 'text' AND instr({column}, char(0)), \
             'CAST(' || quote(CAST({column} AS BLOB)) || ' AS TEXT)', quote({column}))"
        )
    };
    let all: Vec<String> = columns.iter().map(literal).collect();
    let (all, table) = (all.join(" || ',' || "), quoted(table));
    let limit = ROWS_MAX + 1;
    format!("SELECT '(' || {all} || ')' AS row FROM temp.{table} LIMIT {limit}")
}

impl Stream<'_> {
    /// Returns whether the stream has TEMP tables that its next statement may use.
    pub(super) const fn has_temporary(&self) -> bool {
        self.rights.write && !self.state.temporary.is_empty()
    }

    /// Returns whether an autocommit statement may use or create TEMP tables.
    pub(super) fn needs_temporary(&self, kind: &Kind, sql: &str) -> bool {
        let is_excluded = matches!(kind, Kind::Vacuum | Kind::Pragma { sets: true });
        let makes = || *kind == Kind::Other && self.rights.write && makes_temporary(sql);
        self.is_persistent && !is_excluded && (self.has_temporary() || makes())
    }

    /// Records whether a statement that is about to run in the open transaction may change TEMP
    /// tables.
    pub(super) fn note_temporary(&mut self, kind: &Kind, sql: &str) {
        let changes =
            matches!(kind, Kind::Change(_) | Kind::Other) && self.needs_temporary(kind, sql);
        if let Some(transaction) = &mut self.state.transaction {
            transaction.temporary |= changes;
        }
    }

    /// Dumps the TEMP tables for the next transaction. Returns `None` if they haven't changed.
    pub(super) async fn read_temporary(&mut self, session: SessionId) -> Option<TempTables> {
        let changed = self.state.transaction.as_ref()?.temporary;
        if !changed {
            return None;
        }
        let read = self.dump_temp_tables(session).await;
        if read.is_none() {
            tracing::debug!(%session, "dropping TEMP tables at the end of the transaction: they are too large to \
                 preserve");
        }
        Some(read.unwrap_or_default())
    }

    async fn dump_temp_tables(&mut self, session: SessionId) -> Option<TempTables> {
        let schema = self.values(session, SCHEMA.to_owned()).await?;
        let mut all = Vec::new();
        let mut left = self.hrana.limits.texts_bytes_max;
        for object in objects(schema) {
            left = left.checked_sub(object.sql.len())?;
            all.push(object.sql);
            let Some((table, columns)) = object.table else {
                continue;
            };
            let rows = self.values(session, dump_query(&table, &columns)).await?;
            if rows.is_empty() {
                continue;
            }
            let names: Vec<String> = columns.iter().map(|name| quoted(name)).collect();
            let mut sql = format!("INSERT INTO temp.{}({})", quoted(&table), names.join(","));
            for (at, row) in rows.iter().enumerate() {
                let [Value::Text(row)] = &row[..] else {
                    return None;
                };
                sql.push_str(if at == 0 { " VALUES " } else { "," });
                sql.push_str(row);
            }
            left = left
                .checked_sub(sql.len())
                .filter(|_| rows.len() <= ROWS_MAX)?;
            all.push(sql);
        }
        Some(TempTables(all))
    }

    async fn values(&mut self, session: SessionId, sql: String) -> Option<Vec<Vec<Value>>> {
        let outcomes = self.call(session, vec![Statement::text(sql)]).await.ok()?;
        match outcomes.into_iter().next()? {
            Outcome::Rows(rows) => Some(rows.values),
            _ => None,
        }
    }

    /// Runs an autocommit statement in its own transaction, so that TEMP tables are available to
    /// it.
    pub(super) async fn run_in_implicit_transaction(
        &mut self,
        kind: &Kind,
        statement: Statement,
    ) -> Result<StatementOutput, HranaError> {
        let reads = kind.only_reads() || matches!(kind, Kind::Pragma { .. });
        let begin = if reads {
            Begin::Deferred
        } else {
            Begin::Immediate
        };
        let mut attempts = ATTEMPTS;
        loop {
            attempts -= 1;
            let result = self
                .try_implicit_transaction(begin, kind, statement.clone())
                .await;
            if self.state.transaction.is_some() {
                let ended = self.roll_back().await;
                tracing::debug!(
                    ?ended,
                    "rolled back the implicit transaction of a failed statement"
                );
            }
            (self.state.undone, self.begin_failed) = (false, false);
            match result {
                Err(HranaError::Write(WriteError::Conflict)) if attempts > 0 => {}
                result => return result,
            }
        }
    }

    async fn try_implicit_transaction(
        &mut self,
        begin: Begin,
        kind: &Kind,
        statement: Statement,
    ) -> Result<StatementOutput, HranaError> {
        self.begin(begin, false).await?;
        let output = self.run_in_transaction(kind, statement).await?;
        let at = self.commit().await?.at;
        Ok(StatementOutput { at, ..output })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_recreated_in_the_temp_schema() {
        let text = |text: &str| Value::Text(text.into());
        let row = |kind, name, sql, column: Option<&str>| {
            vec![
                text(kind),
                text(name),
                text(sql),
                column.map_or(Value::Null, text),
            ]
        };
        let table = "CREATE TABLE t(a, b)";
        let all = objects(vec![
            row("table", "t", table, Some("a")),
            row("table", "t", table, Some("b")),
            row("table", "u", "CREATE TABLE u AS x", Some("c")),
            row("index", "i", "CREATE INDEX i ON t(a)", None),
            row(
                "trigger",
                "g",
                "CREATE TRIGGER temp.g AFTER INSERT ON t BEGIN SELECT 1; END",
                None,
            ),
        ]);
        let texts: Vec<&str> = all.iter().map(|one| &*one.sql).collect();
        assert_eq!(
            texts,
            [
                "CREATE TEMP TABLE t(a, b)",
                "CREATE TEMP TABLE u AS x",
                "CREATE INDEX i ON t(a)",
                "CREATE TRIGGER temp.g AFTER INSERT ON t BEGIN SELECT 1; END",
            ]
        );
        let columns = vec!["a".to_owned(), "b".to_owned()];
        assert_eq!(all[0].table, Some(("t".to_owned(), columns)));
    }
}
