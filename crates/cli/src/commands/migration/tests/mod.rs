//! Runs migrations on a plain SQLite database. The end-to-end tests run them on nodes.

mod directories;
mod scripts;

use super::database::Database;
use rusqlite::types::ValueRef;
use serde_json::{Value, json};
use std::cell::RefCell;

struct Local {
    sqlite: rusqlite::Connection,
    enforces: bool,
    /// Whether the first response to each write is lost, so that the write is repeated.
    repeats: bool,
    warnings: RefCell<String>,
}

impl Local {
    fn new(enforces: bool, schema: &str) -> Self {
        let sqlite = rusqlite::Connection::open_in_memory().unwrap();
        let sql = format!("PRAGMA foreign_keys=OFF; {schema}; PRAGMA foreign_keys={enforces}");
        sqlite.execute_batch(&sql).unwrap();
        Self {
            sqlite,
            enforces,
            repeats: false,
            warnings: RefCell::default(),
        }
    }

    fn values(&self, sql: &str) -> rusqlite::Result<Value> {
        let mut statement = self.sqlite.prepare(sql)?;
        let columns = 0..statement.column_count();
        let rows = statement.query_map([], |row| {
            let value = |at: usize| match row.get_ref_unwrap(at) {
                ValueRef::Integer(number) => json!(number),
                other => json!(other.as_str_or_null().unwrap()),
            };
            Ok(Value::from_iter(columns.clone().map(value)))
        })?;
        rows.collect()
    }

    fn value(&self, sql: &str) -> Value {
        self.values(sql).unwrap()[0][0].take()
    }

    fn transact(&self, statements: &[&str]) -> Vec<Value> {
        let (mut results, mut end) = (Vec::new(), "COMMIT");
        for sql in statements {
            if self.sqlite.is_autocommit() && !sql.starts_with("PRAGMA foreign_keys") {
                self.sqlite.execute_batch("BEGIN").unwrap();
            }
            results.push(self.read(sql).unwrap());
            if results.last().unwrap()["error"].is_string() {
                end = "ROLLBACK";
                break;
            }
        }
        let end = format!("{end}; PRAGMA foreign_keys={}", self.enforces);
        self.sqlite.execute_batch(&end).unwrap();
        results
    }
}

impl Database for Local {
    fn write(&self, statements: &[&str]) -> Result<Vec<Value>, String> {
        if self.repeats {
            self.transact(statements);
        }
        Ok(self.transact(statements))
    }

    fn read(&self, sql: &str) -> Result<Value, String> {
        Ok(match self.values(sql) {
            Ok(values) => json!({ "values": values }),
            Err(error) => json!({ "error": error.to_string() }),
        })
    }

    fn warn(&self, text: &str) {
        self.warnings.borrow_mut().push_str(text);
    }
}

#[track_caller]
fn assert_fails<T>(result: Result<T, String>, says: &str) {
    let why = result.err().unwrap_or_default();
    assert!(why.contains(says), "expected {says:?} in {why:?}");
}
