//! `.import FILE TABLE`: converts a CSV or TSV file to a SQL script, which the node loads
//! atomically.
//!
//! As in the `sqlite3` shell, a table that doesn't exist is created, with one TEXT column for each
//! field of the first row. For an existing table, the first row is imported as data, unless it
//! matches the table's column names.

use super::{FileError, file_error, send};
use crate::client::Client;
use serde_json::{Value, json};
use sqlrep_script::{ScriptError, Table};
use std::fs::File;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};
use std::path::Path;

fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Returns the names of a table's columns, without generated columns. The list is empty if the
/// table doesn't exist.
fn columns(client: &Client, table: &str) -> Result<Vec<String>, FileError> {
    let sql = "SELECT name FROM pragma_table_xinfo(?) WHERE hidden = 0";
    let outcomes = client.request(&json!([[sql, table]]), "weak")?;
    let rows = outcomes.into_iter().flat_map(|outcome| outcome.values);
    let name = |row: Vec<Value>| row.first().and_then(Value::as_str).map(str::to_owned);
    Ok(rows.filter_map(name).collect())
}

/// Imports a file into a table.
pub(crate) fn import(client: &Client, file: &Path, table: &str) -> Result<(), FileError> {
    let table_error = |source: ScriptError| FileError::Table {
        file: file.display().to_string(),
        source,
    };
    let rows = Table::new(File::open(file).map_err(file_error(file))?).map_err(table_error)?;
    let existing = columns(client, table)?;
    let mut text = tempfile::tempfile().map_err(file_error(file))?;
    let mut out = BufWriter::new(&mut text);
    write_script(rows, table, &existing, &mut out)
        .map_err(file_error(file))?
        .map_err(table_error)?;
    out.flush().map_err(file_error(file))?;
    drop(out);
    text.seek(SeekFrom::Start(0)).map_err(file_error(file))?;
    send(client, &text, file)
}

fn write_script(
    rows: Table<impl io::Read>,
    table: &str,
    existing: &[String],
    out: &mut impl Write,
) -> io::Result<Result<(), ScriptError>> {
    let header: Vec<String> = rows.header().to_vec();
    let is_named = header.len() == existing.len()
        && header
            .iter()
            .zip(existing)
            .all(|(ours, theirs)| ours.trim().eq_ignore_ascii_case(theirs));
    let name = quote(table);
    if existing.is_empty() {
        let columns: Vec<String> = header
            .iter()
            .map(|column| format!("{} TEXT", quote(column.trim())))
            .collect();
        writeln!(out, "CREATE TABLE {name} ({});", columns.join(", "))?;
    } else if !is_named {
        insert(out, &name, header.iter().map(|field| Some(field.as_str())))?;
    }
    for row in rows {
        let row = match row {
            Ok(row) => row,
            Err(error) => return Ok(Err(error)),
        };
        // Missing fields at the end of a row become NULL.
        let missing = std::iter::repeat_n(None, row.missing);
        let fields = row.fields.iter().map(|field| Some(field.as_str()));
        insert(out, &name, fields.chain(missing))?;
    }
    Ok(Ok(()))
}

fn insert<'a>(
    out: &mut impl Write,
    table: &str,
    fields: impl Iterator<Item = Option<&'a str>>,
) -> io::Result<()> {
    let literal = |field: Option<&str>| match field {
        Some(text) => format!("'{}'", text.replace('\'', "''")),
        None => "NULL".to_owned(),
    };
    let values: Vec<String> = fields.map(literal).collect();
    writeln!(out, "INSERT INTO {table} VALUES ({});", values.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sql(csv: &str, existing: &[&str]) -> String {
        let existing: Vec<String> = existing.iter().map(|&name| name.to_owned()).collect();
        let mut out = Vec::new();
        let rows = Table::new(csv.as_bytes()).unwrap();
        write_script(rows, "it's", &existing, &mut out)
            .unwrap()
            .unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn rows_become_statements() {
        let csv = "a;b\r\n1;it's\r\n2\r\n";
        let rows =
            "INSERT INTO \"it's\" VALUES ('1','it''s');\nINSERT INTO \"it's\" VALUES ('2',NULL);\n";
        let made = "CREATE TABLE \"it's\" (\"a\" TEXT, \"b\" TEXT);\n";
        assert_eq!(sql(csv, &[]), format!("{made}{rows}"));
        assert_eq!(sql(csv, &["A", "b"]), rows);
        let first = "INSERT INTO \"it's\" VALUES ('a','b');\n";
        assert_eq!(sql(csv, &["x", "y"]), format!("{first}{rows}"));
    }
}
