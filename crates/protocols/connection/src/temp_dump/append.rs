//! Extends a dump by the rows that a statement has appended. A new dump for each INSERT would make
//! filling a table take quadratic time.
//!
//! Invariant: the result is equivalent to a new dump. The rows after the former last rowids must
//! account for the statement's whole `total_changes()`, so it changed no other row. They must also
//! account for the growth of each table, because REPLACE deletes rows without counting them.

use super::{Object, ROWS_MAX, SEQUENCE, TempTables, VALUE_BYTES};
use sqlrep_lexer::quote;
use sqlrep_sql::{Parameter, Statement, Value};
use std::sync::Arc;

/// Maximum length of a floating-point number as text.
const REAL_BYTES_MAX: usize = 32;

/// The rows of a table that a dump has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    table: Arc<Object>,
    count: usize,
    /// The lowest rowid that an appended row can have.
    next_rowid: i64,
}

impl Extent {
    /// Returns `None` for a table whose changes can't be found by its rowids.
    pub(super) fn new(table: &Object, rows: &[Vec<Value>]) -> Option<Self> {
        // SQLite doesn't count the changes of `sqlite_sequence`.
        table.rowid().filter(|_| table.name != SEQUENCE)?;
        let empty = Self {
            table: Arc::new(table.clone()),
            count: 0,
            next_rowid: i64::MIN,
        };
        empty.with(rows)
    }

    /// Adds rows that are in the order of their rowids.
    fn with(&self, rows: &[Vec<Value>]) -> Option<Self> {
        let next_rowid = match rows.last().and_then(|row| row.first()) {
            None => self.next_rowid,
            Some(Value::Integer(last)) => last.checked_add(1)?,
            Some(_) => return None,
        };
        Some(Self {
            table: self.table.clone(),
            count: self.count + rows.len(),
            next_rowid,
        })
    }

    /// Returns the queries for the number of all rows, and for the appended rows.
    fn queries(&self) -> Option<[Statement; 2]> {
        let (name, rowid) = (quote(&self.table.name), self.table.rowid()?);
        let count = Statement::text(format!("SELECT count(*) FROM temp.{name}"));
        let appended = Statement {
            sql: format!("{} WHERE {rowid} >= ?", self.table.dump_query()?.sql),
            parameters: vec![Parameter::Positional(Value::Integer(self.next_rowid))],
        };
        Some([count, appended])
    }
}

impl TempTables {
    /// Returns the queries for [`extended`](Self::extended), if this dump can be extended by the
    /// rows of a statement that made so many `changes`.
    pub(crate) fn append_queries(&self, changes: usize) -> Option<Vec<Statement>> {
        let extents = self.extents.as_ref().filter(|_| changes <= ROWS_MAX)?;
        let queries: Option<Vec<_>> = extents.iter().map(Extent::queries).collect();
        Some(queries?.into_flattened())
    }

    /// Returns the dump after a statement that made so many `changes`. Returns `None` unless the
    /// statement has only appended rows, and the objects are certainly within their limits.
    pub(crate) fn extended(
        &self,
        results: Vec<Vec<Vec<Value>>>,
        changes: usize,
        bytes_max: usize,
    ) -> Option<Self> {
        let (mut dump, mut results) = (self.clone(), results.into_iter());
        let (mut extents, mut appended) = (Vec::new(), 0);
        for before in self.extents.as_ref()? {
            let (count, rows) = (results.next()?, results.next()?);
            let after = before.with(&rows).filter(|it| it.count <= ROWS_MAX)?;
            if count != [[Value::Integer(after.count.try_into().ok()?)]] {
                return None;
            }
            appended += rows.len();
            dump.add_rows(&after.table, rows);
            extents.push(after);
        }
        (dump.extents, dump.kept_by) = (Some(extents), None);
        (appended == changes && dump.bytes_at_most() <= bytes_max).then_some(dump)
    }

    /// Returns an upper bound on the size that counts toward the limit. A literal and its separator
    /// are longer than their value, and at least as long as `VALUE_BYTES`.
    fn bytes_at_most(&self) -> usize {
        let definitions = self.schema.iter().chain(&self.triggers).map(String::len);
        let rows = self.rows.iter();
        let rows = rows.map(|(sql, reals)| VALUE_BYTES * sql.len() + REAL_BYTES_MAX * reals.len());
        definitions.chain(rows).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::temp_dump::{SCHEMA, objects};
    use sqlrep_service::mock::Mock;
    use sqlrep_service::{Database, WriteOptions};
    use sqlrep_sql::Outcome;

    async fn run(mock: &Mock, statements: Vec<Statement>) -> Vec<Vec<Vec<Value>>> {
        let request = crate::outgoing::request(statements);
        let response = mock
            .execute(request, WriteOptions::default())
            .await
            .unwrap();
        let rows = |outcome| match outcome {
            Outcome::Rows(rows) => rows.values,
            Outcome::Written(_) => Vec::new(),
            Outcome::Failed(error) => panic!("{error:?}"),
        };
        response.reply.outcomes.into_iter().map(rows).collect()
    }

    async fn query(mock: &Mock, sql: &str) -> Vec<Vec<Value>> {
        run(mock, vec![Statement::text(sql)]).await.remove(0)
    }

    async fn dump(mock: &Mock) -> TempTables {
        let objects = objects(query(mock, SCHEMA).await);
        let queries = objects.iter().filter_map(Object::dump_query).collect();
        TempTables::new(objects, run(mock, queries).await)
    }

    #[tokio::test]
    async fn a_dump_is_extended_only_if_that_equals_a_new_dump() {
        let mock = Mock::with_sqlite();
        query(
            &mock,
            "CREATE TEMP TABLE a (id INTEGER PRIMARY KEY, x UNIQUE)",
        )
        .await;
        query(&mock, "CREATE TEMP TABLE b (rowid)").await;
        query(&mock, "INSERT INTO a VALUES (5, 'five')").await;
        for (sql, changes, is_extended) in [
            ("INSERT INTO b VALUES (0.1), (x'00')", 2, true),
            ("INSERT INTO a (x) VALUES ('six')", 1, true),
            ("INSERT OR IGNORE INTO a (x) VALUES ('six')", 0, true),
            ("INSERT INTO a VALUES (1, 'lower')", 1, false),
            ("REPLACE INTO a (x) VALUES ('five')", 1, false),
            (
                "INSERT INTO a VALUES (1, 0) ON CONFLICT DO UPDATE SET x = 1",
                1,
                false,
            ),
            (
                "INSERT INTO a VALUES (1, 0) ON CONFLICT DO UPDATE SET id = 99",
                1,
                false,
            ),
            ("INSERT INTO b VALUES (zeroblob(999))", 1, false),
        ] {
            let before = dump(&mock).await;
            query(&mock, sql).await;
            let results = run(&mock, before.append_queries(changes).unwrap()).await;
            let expected = is_extended.then_some(dump(&mock).await);
            assert_eq!(before.extended(results, changes, 1000), expected, "{sql}");
        }
        for create in [
            "(k PRIMARY KEY) WITHOUT ROWID",
            "(k INTEGER PRIMARY KEY AUTOINCREMENT)",
        ] {
            query(&mock, &format!("CREATE TEMP TABLE c {create}")).await;
            assert_eq!(dump(&mock).await.append_queries(1), None, "{create}");
            query(&mock, "DROP TABLE c").await;
        }
    }
}
