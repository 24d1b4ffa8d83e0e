//! A consumer that follows the manual, and applies changes to a SQLite file with all constraints.

use crate::database::Database;
use rusqlite::config::DbConfig;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, params_from_iter};
use sqlrep_changes::order::{RowImage, Step, Survey, follows_rows};
use sqlrep_changes::{Column, SchemaChange, Table, TableChanges, Transaction, Value};
use sqlrep_row_diff::replay::Model;

/// How often a copy needed the manual's procedures.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Detours {
    /// Tables whose updates failed, although another order succeeds.
    pub(crate) misordered: usize,
    /// Tables whose updates fail in every order.
    pub(crate) swaps: usize,
    /// Tables whose earlier rows violate their new definition.
    pub(crate) staged: usize,
}

/// Applies `changes` to the file `before` as a stream and as a webhook present them, and checks
/// that both copies equal `expected`.
pub(crate) fn check(before: &[u8], changes: &Transaction, expected: &Model) -> [Detours; 2] {
    [false, true].map(|is_webhook| {
        let database = Database::from_image(before.to_vec());
        let sqlite = &database.sqlite;
        for option in [
            DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY,
            DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER,
        ] {
            sqlite.set_db_config(option, false).unwrap();
        }
        let mut copy = Consumer {
            sqlite,
            changes,
            staged: Vec::new(),
            detours: Detours::default(),
        };
        copy.run("BEGIN");
        copy.apply(is_webhook);
        assert_eq!(Model::read(sqlite).unwrap().difference(expected), None);
        copy.detours
    })
}

/// A row with its rowid.
type Row<'a> = (Option<i64>, &'a [Value]);

/// The row before and after an event.
type Event<'a> = (Option<Row<'a>>, Option<Row<'a>>);

fn events<'a>(
    changes: &'a TableChanges,
    schema: &[SchemaChange],
    is_webhook: bool,
) -> Vec<Event<'a>> {
    let rows = &changes.rows;
    let stored = |handle: usize| {
        let row = &rows[handle];
        let image = |image: &'a Option<Vec<Value>>| Some((row.rowid, image.as_deref()?));
        (image(&row.before), image(&row.after))
    };
    let mut survey = Survey::default();
    for row in rows {
        survey.observe(row.rowid, row.before.is_some(), row.after.is_some());
    }
    let Some(mut renumbering) = survey.finish(&changes.table, schema).filter(|_| is_webhook) else {
        return (0..rows.len()).map(stored).collect();
    };
    for (handle, row) in rows.iter().enumerate() {
        renumbering.observe(handle, row);
    }
    let only = |image: RowImage| {
        let (before, after) = stored(image.handle);
        before.xor(after).map(|row| (Some(image.rowid), row.1))
    };
    let event = |step| match step {
        Step::Row(handle) => stored(handle),
        Step::Move(from, to) => (only(from), only(to)),
    };
    renumbering.steps().map(event).collect()
}

struct Consumer<'a> {
    sqlite: &'a Connection,
    changes: &'a Transaction,
    /// The tables whose rows are in `staged_NAME`, which has no constraints.
    staged: Vec<String>,
    detours: Detours,
}

impl Consumer<'_> {
    fn run(&self, sql: &str) {
        self.sqlite.execute_batch(sql).expect(sql);
    }

    fn texts(&self, query: &str, argument: &str) -> Vec<String> {
        let mut statement = self.sqlite.prepare_cached(query).unwrap();
        let rows = statement.query_map([argument], |row| row.get(0)).unwrap();
        rows.map(Result::unwrap).collect()
    }

    /// Returns the writable columns. The rowid is last, so that it overrides its alias.
    fn columns(&self, table: &str) -> Vec<String> {
        let query = "SELECT name FROM pragma_table_info(?1)
                     UNION ALL SELECT 'rowid' FROM pragma_table_list(?1) WHERE NOT wr";
        self.texts(query, table)
    }

    /// Returns `false` if the statement violates a constraint.
    fn attempt(&self, sql: &str, values: &[Value]) -> bool {
        let parameters = values.iter().map(|value| match value {
            Value::Null => ValueRef::Null,
            Value::Integer(number) => ValueRef::Integer(*number),
            Value::Real(number) => ValueRef::Real(*number),
            Value::Text(text) => ValueRef::Text(text),
            Value::Blob(blob) => ValueRef::Blob(blob),
            Value::PartialBlob { .. } => panic!("unexpected partial blob"),
        });
        let mut statement = self.sqlite.prepare_cached(sql).unwrap();
        match statement.execute(params_from_iter(parameters)) {
            Ok(_) => true,
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) => {
                false
            }
            Err(error) => panic!("{sql}: {error}"),
        }
    }

    fn apply(&mut self, is_webhook: bool) {
        let Transaction { schema, tables } = self.changes;
        let has_rows = |name: &str| tables.iter().any(|rows| rows.table.name == name);
        let follows = follows_rows(schema, has_rows);
        let (last, first): (Vec<usize>, _) = (0..schema.len()).partition(|at| follows[*at]);
        let order: Vec<_> = first.iter().chain(&last).map(|at| &schema[*at]).collect();
        (0..first.len()).for_each(|at| self.change_schema(order[at], &order[at + 1..]));
        for rows in tables {
            self.change_rows(&rows.table, events(rows, schema, is_webhook));
        }
        (first.len()..order.len()).for_each(|at| self.change_schema(order[at], &order[at + 1..]));
        self.detours.staged = self.staged.len();
        assert!(self.staged.iter().all(|table| self.unstage(table)));
    }

    fn change_schema(&mut self, change: &SchemaChange, later: &[&SchemaChange]) {
        let (old, new) = match (&change.before, &change.after) {
            (Some(old), Some(new)) if old.kind == "table" => (old, new),
            (Some(old), Some(new)) => {
                return self.run(&format!(
                    "DROP {} IF EXISTS {}; {}",
                    old.kind, old.name, new.sql
                ));
            }
            (Some(old), None) => return self.run(&format!("DROP {} {}", old.kind, old.name)),
            (None, new) => return self.run(&new.as_ref().unwrap().sql),
        };
        let (mut names, mut sources, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for column in &change.columns {
            let (name, source) = match column {
                Column::Kept { name, from } => (name, from.as_str()),
                Column::Added { name, value } => {
                    values.push(value.clone());
                    (name, "?")
                }
            };
            names.push(name.as_str());
            sources.push(source);
        }
        let (names, sources) = (names.join(", "), sources.join(", "));
        let has_rowids = self.columns(&old.name).contains(&"rowid".into());
        let (rowid, from, to) = (
            if has_rowids { "rowid" } else { "NULL" },
            &old.name,
            &new.name,
        );
        self.run(&format!("CREATE TABLE staged_{to}({names})"));
        let convert = format!(
            "INSERT INTO staged_{to}(rowid, {names}) SELECT {rowid}, {sources} FROM {from}"
        );
        assert!(self.attempt(&convert, &values));

        let query = "SELECT sql FROM sqlite_schema
                     WHERE tbl_name = ? AND type != 'table' AND sql NOT NULL";
        let mut kept = self.texts(query, from);
        kept.retain(|sql| {
            later
                .iter()
                .flat_map(|change| &change.before)
                .all(|old| old.sql != *sql)
        });
        self.run(&format!(
            "DROP TABLE {from}; {}; {}",
            new.sql,
            kept.join(";")
        ));
        if !self.unstage(to) {
            self.staged.push(to.clone());
        }
    }

    fn unstage(&self, table: &str) -> bool {
        let columns = self.columns(table).join(", ");
        let sql = format!("INSERT INTO {table}({columns}) SELECT {columns} FROM staged_{table}");
        // A value that doesn't fit a STRICT table aborts the statement without undoing it.
        let fits = self.attempt(&sql, &[]);
        self.run(&if fits {
            format!("DROP TABLE staged_{table}")
        } else {
            format!("DELETE FROM {table}")
        });
        fits
    }

    fn change_rows(&mut self, table: &Table, mut events: Vec<Event<'_>>) {
        let columns = self.columns(&table.name);
        let write = |event: &Event<'_>| self.write(table, &columns, *event);
        let Some(failed) = events.iter().position(|event| !write(event)) else {
            return;
        };
        events.drain(..failed);

        // No update prevents another, so repeated attempts find an order if there is one.
        self.run("SAVEPOINT search");
        let mut left = events.clone();
        while left.extract_if(.., |event| write(event)).count() > 0 {}
        self.run("ROLLBACK TO search");

        let mut aside = Vec::new();
        for (before, after) in events {
            if !write(&(before, after)) {
                assert!(before.is_some() && write(&(before, None)));
                aside.push((None, after));
            }
        }
        assert!(aside.iter().all(write));
        self.detours.misordered += usize::from(left.is_empty());
        self.detours.swaps += usize::from(!left.is_empty());
    }

    /// Returns whether the event changed a row without violating a constraint.
    fn write(&self, table: &Table, columns: &[String], (before, after): Event<'_>) -> bool {
        let value = |(rowid, values): Row<'_>, name: &str| {
            let column = table.columns.iter().position(|column| column == name);
            column.map_or_else(|| Value::Integer(rowid.unwrap()), |at| values[at].clone())
        };
        let key: Vec<&str> = match before {
            Some((None, _)) => table
                .primary_key
                .iter()
                .map(|at| &*table.columns[*at])
                .collect(),
            _ => vec!["rowid"],
        };
        let mut values = Vec::new();
        values.extend(columns.iter().filter_map(|name| Some(value(after?, name))));
        values.extend(key.iter().filter_map(|name| Some(value(before?, name))));

        let prefix = if self.staged.contains(&table.name) {
            "staged_"
        } else {
            ""
        };
        let name = format!("{prefix}{}", table.name);
        let (list, marks) = (columns.join(", "), vec!["?"; columns.len()].join(", "));
        let tests: Vec<_> = key
            .iter()
            .map(|name| format!("{name} = ? COLLATE BINARY"))
            .collect();
        let condition = tests.join(" AND ");
        let sql = match (before, after) {
            (None, _) => format!("INSERT INTO {name}({list}) VALUES ({marks})"),
            (_, None) => format!("DELETE FROM {name} WHERE {condition}"),
            _ => format!("UPDATE {name} SET ({list}) = ({marks}) WHERE {condition}"),
        };
        self.attempt(&sql, &values) && self.sqlite.changes() == 1
    }
}
