//! The dump of a connection's TEMP objects, and the queries that produce it.
//!
//! Invariant: replaying a dump restores every value with its storage class, every rowid, and
//! `sqlite_sequence`.

mod append;

use crate::classify::is;
use crate::pragmas::set_flag;
use serde::{Deserialize, Serialize};
use sqlrep_lexer::{StatementKind, classify, quote, tokens, unquote};
use sqlrep_service::SessionId;
use sqlrep_sql::{Parameter, Statement, Value, makes_temporary};
use std::fmt::Write;

/// Maximum number of rows in a TEMP table.
pub(crate) const ROWS_MAX: usize = 10_000;

/// Size that each value counts toward the limit in addition to its content.
const VALUE_BYTES: usize = 2;

/// Number of parameters at which an INSERT is split, to stay below SQLite's limit.
const PARAMETERS_MAX: usize = 900;

/// Lists the TEMP objects in the order of their creation, each table with its stored columns.
/// SQLite never drops `sqlite_sequence`, so a writer may have that table from an earlier client.
/// The query omits it, because a replay must return the same rows.
pub(crate) const SCHEMA: &str = "SELECT s.type AS kind, s.name AS name, s.sql AS text, c.name AS of, \
    c.hidden AS hidden FROM sqlite_temp_schema AS s \
    LEFT JOIN pragma_table_xinfo(CASE s.type WHEN 'table' THEN s.name END, 'temp') AS c \
    WHERE s.sql IS NOT NULL AND s.name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
    ORDER BY s.rowid, c.cid";

const SEQUENCE: &str = "sqlite_sequence";

/// The statements that recreate a connection's TEMP objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TempTables {
    /// Names of all objects.
    names: Vec<String>,
    /// Definitions of the tables, indexes and views.
    schema: Vec<String>,
    /// Statements that fill the tables, each with the bits of its floating-point parameters. A
    /// decimal literal isn't guaranteed to convert back to the same number.
    rows: Vec<(String, Vec<u64>)>,
    /// Definitions of the triggers, which must not fire while the tables are filled.
    triggers: Vec<String>,
    /// The session that has left exactly these objects on its node, which may still have them.
    #[serde(with = "crate::session_token", skip_serializing_if = "Option::is_none")]
    pub(crate) kept_by: Option<SessionId>,
    /// The extent of each table, if the dump can be extended. It is left out of a saved state,
    /// which takes as long to encode as a new dump.
    #[serde(skip)]
    extents: Option<Vec<append::Extent>>,
}

/// A TEMP table, index, view or trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Object {
    kind: String,
    name: String,
    sql: String,
    /// For a table, the name of each column and whether it is generated.
    columns: Vec<(String, bool)>,
}

/// Converts the rows of [`SCHEMA`].
pub(crate) fn objects(rows: Vec<Vec<Value>>) -> Vec<Object> {
    let mut all: Vec<Object> = Vec::new();
    for row in rows {
        let Ok(
            [
                Value::Text(kind),
                Value::Text(name),
                Value::Text(sql),
                column,
                hidden,
            ],
        ) = <[Value; 5]>::try_from(row)
        else {
            continue;
        };
        if all
            .last()
            .is_none_or(|last| last.name != name || last.kind != kind)
        {
            let sql = recreate_sql(&kind, sql);
            all.push(Object {
                kind,
                name,
                sql,
                columns: Vec::new(),
            });
        }
        if let (Some(table), Value::Text(column)) = (all.last_mut(), column) {
            table.columns.push((column, hidden != Value::Integer(0)));
        }
    }
    // `sqlite_sequence` comes last, because filling the other tables changes it.
    if all
        .iter()
        .any(|object| has_keyword(&object.sql, "AUTOINCREMENT"))
    {
        all.push(Object {
            kind: "table".to_owned(),
            name: SEQUENCE.to_owned(),
            sql: format!("CREATE TEMP TABLE {SEQUENCE}(name,seq)"),
            columns: vec![("name".to_owned(), false), ("seq".to_owned(), false)],
        });
    }
    all
}

fn has_keyword(sql: &str, keyword: &str) -> bool {
    tokens(sql).any(|token| is(token, keyword))
}

/// Returns the SQL that recreates a TEMP object. SQLite removes the TEMP keyword from the stored
/// SQL, so it is added back. An index doesn't need the keyword, because it follows its table, and
/// neither does a name qualified with `temp.`.
fn recreate_sql(kind: &str, sql: String) -> String {
    match sql.strip_prefix("CREATE ") {
        Some(rest) if kind != "index" && !makes_temporary(&sql) => format!("CREATE TEMP {rest}"),
        _ => sql,
    }
}

/// Returns whether the objects are within the limits, given the results of their size queries.
pub(crate) fn is_within_limits(
    objects: &[Object],
    sizes: &[Vec<Vec<Value>>],
    bytes_max: usize,
) -> bool {
    let number = |value: &Value| match value {
        Value::Integer(number) => usize::try_from(*number).unwrap_or_default(),
        _ => 0,
    };
    let mut bytes: usize = objects.iter().map(|object| object.sql.len()).sum();
    for (count, columns) in sizes.iter().flatten().filter_map(|row| row.split_first()) {
        if number(count) > ROWS_MAX {
            return false;
        }
        let values = number(count) * columns.len();
        bytes += values * VALUE_BYTES + columns.iter().map(number).sum::<usize>();
    }
    bytes <= bytes_max
}

impl Object {
    /// Returns a name for the rowid, if the table has one that SQL can refer to.
    fn rowid(&self) -> Option<&'static str> {
        let is_free = |alias: &&str| !self.columns.iter().any(|(name, _)| is(name, alias));
        let rowid = ["rowid", "_rowid_", "oid"].into_iter().find(is_free);
        rowid.filter(|_| self.has_rowid())
    }

    /// Returns the quoted names of the stored columns, starting with any [`rowid`](Self::rowid).
    fn stored_columns(&self) -> impl Iterator<Item = String> {
        let stored = self.columns.iter().filter(|(_, generated)| !generated);
        let rowid = self.rowid().map(str::to_owned);
        rowid.into_iter().chain(stored.map(|(name, _)| quote(name)))
    }

    fn has_rowid(&self) -> bool {
        // Table options follow the last parenthesis.
        !tokens(&self.sql).fold(false, |found, token| {
            token != ")" && (found || is(token, "WITHOUT"))
        })
    }

    /// Returns a query over the table's rows, with `first` and one expression per stored column.
    fn query(&self, first: &str, expression: impl Fn(&str) -> String) -> Option<Statement> {
        (self.kind == "table").then(|| {
            let all: Vec<_> = self
                .stored_columns()
                .map(|name| expression(&name))
                .collect();
            let (all, table) = (all.join(","), quote(&self.name));
            Statement::text(format!("SELECT {first}{all} FROM temp.{table} NOT INDEXED"))
        })
    }

    /// Returns the query for a table's number of rows and the size of each column.
    pub(crate) fn size_query(&self) -> Option<Statement> {
        self.query("count(*),", |name| {
            format!("sum(length(CAST({name} AS BLOB)))")
        })
    }

    /// Returns the query for a table's rows. Text is returned as a BLOB, because it may not be
    /// valid UTF-8, and a BLOB is returned as hexadecimal text.
    pub(crate) fn dump_query(&self) -> Option<Statement> {
        self.query("", |name| {
            format!(
                "CASE typeof({name}) WHEN 'text' THEN CAST({name} AS BLOB) \
                 WHEN 'blob' THEN hex({name}) ELSE {name} END"
            )
        })
    }
}

/// Appends a value from [`Object::dump_query`] to an INSERT.
fn write_literal(sql: &mut String, reals: &mut Vec<u64>, value: Value) -> std::fmt::Result {
    match value {
        Value::Null => sql.write_str("NULL"),
        Value::Integer(number) => write!(sql, "{number}"),
        Value::Real(number) => {
            reals.push(number.to_bits());
            sql.write_str("?")
        }
        Value::Text(digits) => write!(sql, "x'{digits}'"),
        Value::Blob(bytes) => match std::str::from_utf8(&bytes) {
            Ok(text) if !text.contains('\0') => write!(sql, "'{}'", text.replace('\'', "''")),
            _ => {
                sql.write_str("CAST(x'")?;
                bytes
                    .iter()
                    .try_for_each(|byte| write!(sql, "{byte:02x}"))?;
                sql.write_str("' AS TEXT)")
            }
        },
    }
}

impl TempTables {
    /// Creates a dump from the results of the objects' dump queries.
    pub(crate) fn new(objects: Vec<Object>, contents: Vec<Vec<Vec<Value>>>) -> Self {
        let mut dump = Self::default();
        let tables = objects.iter().filter(|object| object.kind == "table");
        let mut extents = Vec::new();
        for (table, rows) in tables.zip(contents) {
            extents.push(append::Extent::new(table, &rows));
            dump.add_rows(table, rows);
        }
        dump.extents = extents.into_iter().collect();
        for object in objects.into_iter().filter(|object| object.name != SEQUENCE) {
            dump.names.push(object.name);
            match object.kind == "trigger" {
                true => dump.triggers.push(object.sql),
                false => dump.schema.push(object.sql),
            }
        }
        dump
    }

    fn add_rows(&mut self, table: &Object, rows: Vec<Vec<Value>>) {
        let name = quote(&table.name);
        if table.name == SEQUENCE {
            self.rows
                .push((format!("DELETE FROM temp.{name}"), Vec::new()));
        }
        let columns = table.stored_columns().collect::<Vec<_>>().join(",");
        let insert = format!("INSERT INTO temp.{name}({columns}) VALUES ");
        let mut last = self
            .rows
            .iter()
            .rposition(|(sql, _)| sql.starts_with(&insert));
        for row in rows {
            let at = last.filter(|at| self.rows[*at].1.len() < PARAMETERS_MAX);
            match at {
                Some(at) => self.rows[at].0.push(','),
                None => self.rows.push((insert.clone(), Vec::new())),
            }
            let at = *last.insert(at.unwrap_or(self.rows.len() - 1));
            let (sql, reals) = &mut self.rows[at];
            for (at, value) in row.into_iter().enumerate() {
                sql.push(if at == 0 { '(' } else { ',' });
                write_literal(sql, reals, value).expect("a String accepts any text");
            }
            sql.push(')');
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) const fn has_triggers(&self) -> bool {
        !self.triggers.is_empty()
    }

    /// Returns the statements that recreate everything but the triggers. `defers` is the value of
    /// `PRAGMA defer_foreign_keys` that must be in effect afterward.
    pub(crate) fn statements(&self, defers: bool) -> Vec<Statement> {
        let mut all: Vec<Statement> = self.schema.iter().map(Statement::text).collect();
        let real = |bits: &u64| Parameter::Positional(Value::Real(f64::from_bits(*bits)));
        // A child row may precede its parent or have none. Ending the deferral discards the
        // violations that SQLite has counted.
        let has_keys = self.schema.iter().any(|sql| has_keyword(sql, "REFERENCES"));
        all.extend(has_keys.then(|| set_flag("defer_foreign_keys", true)));
        all.extend(self.rows.iter().map(|(sql, reals)| Statement {
            sql: sql.clone(),
            parameters: reals.iter().map(real).collect(),
        }));
        all.extend(has_keys.then(|| set_flag("defer_foreign_keys", false)));
        all.extend((has_keys && defers).then(|| set_flag("defer_foreign_keys", true)));
        all
    }

    pub(crate) fn triggers(&self) -> impl ExactSizeIterator<Item = Statement> + use<'_> {
        self.triggers.iter().map(Statement::text)
    }

    fn contains(&self, name: &str) -> bool {
        self.names.iter().any(|known| is(known, name))
    }

    /// Returns whether `sql` may refer to a TEMP object, by its name or through a schema table.
    pub(crate) fn is_named_in(&self, sql: &str) -> bool {
        let refers = |token| {
            let name = unquote(token).to_ascii_lowercase();
            let is_schema = ["sqlite_", "pragma"].iter().any(|p| name.starts_with(p));
            is_schema || name == "temp" || self.contains(&name)
        };
        !self.is_empty() && tokens(sql).any(refers)
    }

    /// Returns whether a statement that writes is known to write only to TEMP objects. Such a
    /// statement doesn't need the cluster's writer.
    pub(crate) fn is_only_target(&self, sql: &str) -> bool {
        if makes_temporary(sql) {
            return true;
        }
        let (kind, rest) = classify(sql);
        // A trigger can write to the main database.
        if self.is_empty() || (self.has_triggers() && kind.changes_rows()) {
            return false;
        }
        // The keywords that can precede the name of the target.
        let skipped: &[&str] = match kind {
            StatementKind::Insert | StatementKind::Update | StatementKind::Delete => &[
                "OR", "ABORT", "FAIL", "IGNORE", "REPLACE", "ROLLBACK", "INTO", "FROM",
            ],
            StatementKind::Other => &["TABLE", "VIEW", "INDEX", "TRIGGER", "IF", "EXISTS"],
            _ => return false,
        };
        let mut words = rest.skip_while(|word| skipped.iter().any(|keyword| is(word, keyword)));
        let name = unquote(words.next().unwrap_or_default());
        match words.next() {
            Some(".") => is(&name, "temp"),
            _ => self.contains(&name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_recreated_in_the_temp_schema() {
        let text = |text: &str| Value::Text(text.into());
        let row = |kind, name, sql, column: Option<&str>| {
            let column = column.map_or(Value::Null, text);
            vec![text(kind), text(name), text(sql), column, Value::Integer(0)]
        };
        let table = "CREATE TABLE t(a, rowid)";
        let trigger = "CREATE TRIGGER temp.g AFTER INSERT ON t BEGIN SELECT 1; END";
        let all = objects(vec![
            row("table", "t", table, Some("a")),
            row("table", "t", table, Some("rowid")),
            row(
                "table",
                "u",
                "CREATE TABLE u(c PRIMARY KEY) without rowid",
                Some("c"),
            ),
            row("index", "i", "CREATE INDEX i ON t(a)", None),
            row("trigger", "g", trigger, None),
        ]);
        let texts: Vec<&str> = all.iter().map(|one| &*one.sql).collect();
        assert_eq!(
            texts,
            [
                "CREATE TEMP TABLE t(a, rowid)",
                "CREATE TEMP TABLE u(c PRIMARY KEY) without rowid",
                "CREATE INDEX i ON t(a)",
                trigger,
            ]
        );
        let columns = |at: usize| all[at].stored_columns().collect::<Vec<_>>();
        assert_eq!(columns(0), ["_rowid_", "\"a\"", "\"rowid\""]);
        assert_eq!(columns(1), ["\"c\""]);
    }

    #[test]
    fn writes_to_temp_tables_are_recognized() {
        let tables = TempTables {
            names: vec!["own".to_owned()],
            ..TempTables::default()
        };
        for (sql, expected) in [
            ("INSERT OR IGNORE INTO \"Own\" SELECT * FROM t", true),
            ("UPDATE temp.own SET a = 1", true),
            ("DROP TABLE IF EXISTS own", true),
            ("CREATE TEMP TABLE other (a)", true),
            ("INSERT INTO t SELECT * FROM own", false),
            ("DELETE FROM main.own", false),
            ("CREATE TABLE own (a)", false),
        ] {
            assert_eq!(tables.is_only_target(sql), expected, "{sql}");
        }
    }
}
