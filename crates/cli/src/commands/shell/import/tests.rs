//! Tests of `.import` against plain SQLite, with one batch and with many.

use super::*;
use crate::commands::shell::format::Rows;
use rusqlite::types::Value;
use sqlrep_env::Moment;
use std::cell::RefCell;
use std::fmt::Write;
use std::time::Duration;

/// A plain SQLite database that can limit the rows that a transaction inserts into `t`.
struct Sqlite {
    connection: rusqlite::Connection,
    rows_max: u64,
    warnings: RefCell<Vec<String>>,
    /// The statements so far, each of which takes `latency`.
    statements: Vec<String>,
    latency: Duration,
    /// Number of statements after which the user cancels the transaction.
    canceled_after: usize,
}

impl Sqlite {
    fn new(rows_max: u64) -> Self {
        Self {
            connection: rusqlite::Connection::open_in_memory().unwrap(),
            rows_max,
            warnings: RefCell::default(),
            statements: Vec::new(),
            latency: Duration::ZERO,
            canceled_after: usize::MAX,
        }
    }
}

impl Database for Sqlite {
    fn run(&mut self, sql: &str, parameters: &[&str]) -> Result<Rows, ShellError> {
        self.statements.push(sql.to_owned());
        if self.statements.len() > self.canceled_after && !self.is_autocommit() && sql != "ROLLBACK"
        {
            return Err(ShellError::Sql("canceled".to_owned()));
        }
        let run = || {
            let mut statement = self.connection.prepare(sql)?;
            let width = statement.column_count();
            let row = |row: &rusqlite::Row<'_>| (0..width).map(|at| row.get(at)).collect();
            let rows = statement.query_map(rusqlite::params_from_iter(parameters), row)?;
            rows.collect::<rusqlite::Result<_>>()
        };
        if sql.starts_with("INSERT INTO \"t\"") && self.rows_max < u64::MAX {
            let (_, rows) = sql.split_once(" FROM ").unwrap();
            // Batches share a transaction, which began on an empty table.
            let rows = if parameters.is_empty() { rows } else { "t" };
            let exceeds = format!("SELECT count(*) > {} FROM {rows}", self.rows_max);
            if self.connection.query_row(&exceeds, [], |row| row.get(0)) == Ok(true) {
                return Err(ShellError::Sql("too many steps (steps_max)".to_owned()));
            }
        }
        let values = run().map_err(|error| ShellError::Sql(error.to_string()))?;
        Ok(Rows {
            columns: Vec::new(),
            values,
        })
    }

    fn supports_transactions(&self) -> bool {
        true
    }

    fn is_autocommit(&self) -> bool {
        self.connection.is_autocommit()
    }

    fn random(&self) -> u64 {
        7
    }

    fn now(&self) -> Moment {
        Moment(self.latency * self.statements.len().try_into().unwrap())
    }

    fn warn(&self, text: &str) {
        self.warnings.borrow_mut().push(text.to_owned());
    }
}

/// The result of an import into the table `t`.
#[derive(Debug, PartialEq)]
struct Imported {
    error: String,
    warnings: String,
    /// The rows of `t`, or `None` if the table doesn't exist.
    rows: Option<Vec<String>>,
}

fn import_with(schema: &str, csv: &str, import: &Import, limits: (usize, u64)) -> Imported {
    let mut sqlite = Sqlite::new(limits.1);
    sqlite.connection.execute_batch(schema).unwrap();
    let progress = Progress::new("sent", None);
    let result = import.run_on(&mut sqlite, csv.as_bytes(), progress, limits.0);
    assert!(sqlite.is_autocommit());
    let staging = "SELECT name FROM sqlite_schema WHERE name GLOB '_import*7*'";
    assert_eq!(sqlite.run(staging, &[]).unwrap(), Rows::default());
    let field = |value: &Value| match value {
        Value::Text(text) => format!("'{text}'"),
        Value::Integer(integer) => integer.to_string(),
        other => format!("{other:?}"),
    };
    let row = |row: &Vec<Value>| row.iter().map(field).collect::<Vec<_>>().join(" ");
    let rows = sqlite.run("SELECT * FROM t", &[]).ok();
    Imported {
        error: result.err().map(|it| it.to_string()).unwrap_or_default(),
        warnings: sqlite.warnings.take().join("\n"),
        rows: rows.map(|rows| rows.values.iter().map(row).collect()),
    }
}

fn into_t() -> Import {
    Import {
        table: "t".to_owned(),
        ..Import::default()
    }
}

/// Imports a file as one batch and as one batch per row, which must have the same result.
fn import_as(schema: &str, csv: &str, import: &Import) -> Imported {
    let whole = import_with(schema, csv, import, (BATCH_BYTES, u64::MAX));
    assert_eq!(import_with(schema, csv, import, (1, u64::MAX)), whole);
    whole
}

fn import(schema: &str, csv: &str) -> Imported {
    import_as(schema, csv, &into_t())
}

#[track_caller]
fn assert_rows(imported: &Imported, rows: &[&str], warning: &str) {
    assert_eq!(imported.error, "");
    assert_eq!(imported.rows.as_ref().unwrap(), rows);
    assert_eq!(
        imported.warnings.is_empty(),
        warning.is_empty(),
        "{imported:?}"
    );
    assert!(imported.warnings.contains(warning), "{imported:?}");
}

#[test]
fn a_wide_row_is_read_once_for_each_group_of_fields() {
    let fields = |prefix: &str| Vec::from_iter((0..200).map(|at| format!("{prefix}{at}")));
    let csv = ["c", "a", "b"].map(|row| fields(row).join(",")).join("\n");
    let rows = ["a", "b"].map(|row| format!("'{}'", fields(row).join("' '")));
    assert_rows(&import("", &csv), &[&rows[0], &rows[1]], "");

    // SQLite runs this function each time that it reads the row.
    let mut sqlite = Sqlite::new(u64::MAX);
    let reads = std::sync::Arc::new(sqlrep_env::Lock::new(0));
    let counted = reads.clone();
    let read = move |_: &mut rusqlite::functions::Context<'_>| {
        *counted.lock() += 1;
        Ok("[]")
    };
    let flags = rusqlite::functions::FunctionFlags::SQLITE_UTF8;
    (sqlite
        .connection
        .create_scalar_function("read", 0, flags, read))
    .unwrap();
    let schema = format!(
        "CREATE TABLE t ({}); CREATE TABLE lines AS SELECT 1 AS line;
        CREATE VIEW staged AS SELECT line, read() AS fields FROM lines",
        fields("c").join(",")
    );
    sqlite.connection.execute_batch(&schema).unwrap();
    let mapping = Mapping {
        columns: fields("c").into_iter().zip(0..).collect(),
        ..Mapping::default()
    };
    let insert = Insert::new("t", &mapping, Source::Staging("staged"));
    insert.run(&mut sqlite, 1..2).unwrap();
    assert_eq!(*reads.lock(), 7);
}

#[test]
fn fields_are_matched_by_the_names_in_the_header() {
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, name, n INT DEFAULT 5, twice AS (2 * n))";
    let subset = import(schema, " Name \nAnn\n");
    assert_rows(&subset, &["1 'Ann' 5 10"], "");
    let reordered = import(schema, "twice;N;name;id\r\n0;4;it's;9\r\n");
    assert_rows(&reordered, &["9 'it's' 4 8"], "");
}

#[test]
fn a_new_table_has_text_columns_with_any_names() {
    let csv = "rowid,line,\"a\"\"); --\"\n007,\"x\r\n\\u0041\",[1]\n1\n";
    let rows = ["'007' 'x\r\n\\u0041' '[1]'", "'1' Null Null"];
    // The view makes SQLite reject every rename.
    for schema in ["", "CREATE VIEW v AS SELECT * FROM t"] {
        assert_rows(&import(schema, csv), &rows, "as NULL; first in line 4");
    }
    assert_rows(&import("", "a,b\n"), &[], "");
}

#[test]
fn a_first_row_without_column_names_is_unchanged_data() {
    let schema = "CREATE TABLE t (a, b, c)";
    let imported = import(schema, " x ,y,\n1,2,3\n");
    assert_rows(&imported, &["' x ' 'y' ''", "'1' '2' '3'"], "as data");
    let mut options = into_t();
    options.no_header = true;
    assert_rows(&import_as(schema, "b,a,x", &options), &["'b' 'a' 'x'"], "");
}

#[test]
fn options_skip_lines_and_select_commas() {
    let mut options = into_t();
    (options.skip, options.delimiter) = (2, Some(','));
    let titled = import_as("CREATE TABLE t (a, b)", "Title\n\nb,a\n1,2\n", &options);
    assert_rows(&titled, &["'2' '1'"], "");
    let single = import_as("", "\n\na;b\n1;2\n", &options);
    assert_rows(&single, &["'1;2'"], "as one column");
}

#[test]
fn repeated_and_empty_names_are_numbered() {
    let (csv, row) = ("a,A,\n1,2,3\n", "'1' '2' '3'");
    assert_rows(&import("", csv), &[row], r#"named "a_1", "A_2", "?""#);
    let again = import(r#"CREATE TABLE t (a_1, A_2, "?")"#, csv);
    assert_rows(&again, &[row], "");
}

#[test]
fn a_doubtful_file_is_rejected_with_the_option_that_reads_it() {
    for (csv, option) in [
        ("a,red;blue\nb,tan;gray\n", "--colsep"),
        ("a\tb\n\"Slow\" Train\t1\n", "--no-quotes"),
        ("a\tb\n\"Slow Train\t1\n", "--no-quotes"),
    ] {
        let imported = import("", csv);
        assert!(imported.error.contains(option), "{imported:?}");
        assert_eq!(imported.rows, None);
    }
}

#[test]
fn a_doubtful_header_is_rejected() {
    for (csv, cause) in [
        ("email,name\na,b\n", "names the column \"name\""),
        ("E-Mail,First Name\na,b\n", "names the column \"E-Mail\""),
        ("email,EMAIL\na,b\n", "\"EMAIL\" twice"),
        ("Report,\n,\nemail,first_name\n", "use --skip 2"),
        ("Report\nemail,first_name\n", "1 field(s) instead of 2"),
    ] {
        let imported = import("CREATE TABLE t (first_name, email)", csv);
        assert!(imported.error.contains(cause), "{imported:?}");
        assert_eq!(imported.rows, Some(Vec::new()));
    }
}

#[test]
fn doubtful_numbers_cause_a_warning() {
    let schema = "CREATE TABLE t (n int, day DATE)";
    for (number, stored, warning) in [
        (" +1e2 ", "100", ""),
        (
            "1,5",
            "'1,5'",
            "as text; first in line 2, column \"n\": '1,5'",
        ),
        ("NaN", "'NaN'", "as text"),
        ("", "''", "as text"),
        ("1.000", "1", "could separate thousands"),
    ] {
        let imported = import(schema, &format!("n;day\n{number};today\n"));
        assert_rows(&imported, &[&format!("{stored} 'today'")], warning);
    }
}

/// Returns a header and the numbers from 1 to 40, except that the line `wrong` repeats 1.
fn numbers(wrong: u64) -> String {
    let mut csv = "n\n".to_owned();
    for line in 2..=41 {
        writeln!(csv, "{}", if line == wrong { 1 } else { line - 1 }).unwrap();
    }
    csv
}

#[test]
fn a_failed_import_changes_nothing_and_names_the_line() {
    for conflict in ["ABORT", "FAIL"] {
        let schema = format!("CREATE TABLE t (n INT UNIQUE ON CONFLICT {conflict})");
        for line in [3, 4, 22, 40, 41] {
            let imported = import(&schema, &numbers(line));
            let error = format!("line {line}: UNIQUE constraint failed: t.n");
            assert_eq!((imported.error, imported.rows), (error, Some(Vec::new())));
        }
    }
    let rollback = import(
        "CREATE TABLE t (n UNIQUE ON CONFLICT ROLLBACK)",
        &numbers(9),
    );
    assert!(rollback.error.contains("UNIQUE"), "{rollback:?}");
    assert_eq!(rollback.rows, Some(Vec::new()));
    let truncated = import("", &(numbers(0) + "\"4"));
    assert!(truncated.error.starts_with("line 42: "), "{truncated:?}");
    assert_eq!(truncated.rows, None);
}

#[test]
fn rows_that_exceed_one_transaction_are_imported_in_several() {
    let schema = "CREATE TABLE t (n INT UNIQUE)";
    let all: Vec<String> = (1..=40).map(|n| n.to_string()).collect();
    let imported = import_with(schema, &numbers(0), &into_t(), (1, 7));
    assert_eq!((&*imported.error, imported.rows), ("", Some(all.clone())));
    assert!(imported.warnings.contains("several transactions"));

    let failed = import_with(schema, &numbers(30), &into_t(), (1, 7));
    let error = "line 30 (all earlier rows were imported): UNIQUE constraint failed: t.n";
    assert_eq!(
        (&*failed.error, failed.rows),
        (error, Some(all[..28].to_vec()))
    );
}

#[test]
fn a_valid_reference_to_a_later_row_is_not_blamed() {
    let csv = "id,parent\n1,3\n2,3\n3,3\n4,99\n";
    let parents = "PRAGMA foreign_keys = ON; CREATE TABLE p (id INTEGER PRIMARY KEY);
                   INSERT INTO p VALUES (3)";
    for (parent, line) in [("p", "line 5: "), ("T", "")] {
        let columns = format!("id INTEGER PRIMARY KEY, parent INT REFERENCES {parent}");
        let imported = import(&format!("{parents}; CREATE TABLE t ({columns})"), csv);
        let error = format!("{line}FOREIGN KEY constraint failed");
        assert_eq!((imported.error, imported.rows), (error, Some(Vec::new())));
    }
}

#[test]
fn the_table_of_an_interrupted_import_is_named() {
    let schema = "CREATE TABLE _import_00000000000000ab (line, fields)";
    let imported = import_with(schema, "a\n1\n", &into_t(), (1, u64::MAX));
    assert_rows(&imported, &["'1'"], "_import_00000000000000ab belongs");
}

/// Imports `rows` rows, one per batch. Returns the result, and whether a staging table was used.
fn import_rows(mut sqlite: Sqlite, rows: usize) -> (Result<i64, String>, bool) {
    sqlite
        .connection
        .execute_batch("CREATE TABLE t (n)")
        .unwrap();
    let csv = "n\n".to_owned() + &"1\n".repeat(rows);
    let result = into_t().run_on(&mut sqlite, csv.as_bytes(), Progress::new("sent", None), 1);
    let count = "SELECT count(*) FROM t";
    let count = sqlite.connection.query_row(count, [], |row| row.get(0));
    let is_staged = sqlite.statements.iter().any(|sql| sql.contains("_import_"));
    let result = result.map(|()| count.unwrap());
    (result.map_err(|error| error.to_string()), is_staged)
}

#[test]
fn only_a_large_file_or_a_slow_network_needs_a_staging_table() {
    assert_eq!(import_rows(Sqlite::new(u64::MAX), 100), (Ok(100), false));
    assert_eq!(import_rows(Sqlite::new(u64::MAX), 200), (Ok(200), true));
    let mut slow = Sqlite::new(u64::MAX);
    slow.latency = Duration::from_millis(100);
    assert_eq!(import_rows(slow, 100), (Ok(100), true));
}

#[test]
fn a_canceled_import_does_not_start_over() {
    let mut sqlite = Sqlite::new(u64::MAX);
    sqlite.canceled_after = 50;
    assert_eq!(
        import_rows(sqlite, 100),
        (Err("canceled".to_owned()), false)
    );
}

#[test]
fn a_row_may_refer_to_a_row_of_a_later_batch() {
    let schema =
        "PRAGMA foreign_keys = ON; CREATE TABLE t (id INTEGER PRIMARY KEY, up INT REFERENCES t)";
    assert_rows(&import(schema, "id,up\n1,2\n2,2\n"), &["1 2", "2 2"], "");
}
