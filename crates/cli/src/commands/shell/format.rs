//! The output formats of the shell.
//!
//! `table` and `line` are for people, and escape control characters. The others are for
//! programs. Every format prints a float with enough digits to identify it. A BLOB is a SQL literal
//! for people, and base64 in JSON. `csv` and `tabs` reject it, because an import would store any
//! representation as text.

use crate::output::terminal::escape_control;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use rusqlite::types::Value;
use serde_json::Value as Json;
use std::borrow::Cow;
use std::fmt::Write;

/// The result of a statement.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Rows {
    /// The column names. The list is empty for a statement that can't return rows.
    pub(super) columns: Vec<String>,
    pub(super) values: Vec<Vec<Value>>,
}

/// An output format for result rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Aligned columns with borders
    Table,
    /// RFC 4180 with a header; NULL is an empty field
    Csv,
    /// Like csv, with tabs
    Tabs,
    /// An array of objects, one per row
    Json,
    /// One line per value, as name = value
    Line,
}

/// The narrowest column in which wrapped text is still readable.
const COLUMN_WIDTH_MIN: usize = 20;

/// The options that apply to the formats.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    /// Whether a table and CSV begin with the column names.
    pub(super) headers: bool,
    /// The delimiter that `.mode` or `.separator` has chosen. It also applies to `.import`.
    pub(super) delimiter: Option<char>,
    /// The width of the terminal, if the output goes to one.
    pub(super) width: Option<u16>,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            headers: true,
            delimiter: None,
            width: None,
        }
    }
}

impl Format {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Csv => "csv",
            Self::Tabs => "tabs",
            Self::Json => "json",
            Self::Line => "line",
        }
    }

    /// Returns the delimiter of a format that `.import` can read.
    pub(super) const fn delimiter(self) -> Option<char> {
        match self {
            Self::Csv => Some(','),
            Self::Tabs => Some('\t'),
            Self::Table | Self::Json | Self::Line => None,
        }
    }

    fn reject_blobs(self, result: &Rows) -> Result<(), String> {
        let mut values = result
            .values
            .iter()
            .flat_map(|row| row.iter().zip(&result.columns));
        match values.find(|(value, _)| matches!(value, Value::Blob(_))) {
            Some((_, column)) => Err(format!(
                "the statement has run, but the column {column:?} has a BLOB, which the format {} \
                 can't represent; select its hex(), or use the format line, or .dump",
                self.name()
            )),
            None => Ok(()),
        }
    }

    #[cfg(test)]
    fn show(self, result: &Rows) -> String {
        self.lay_out(result, Layout::default()).unwrap()
    }

    /// Formats the rows. Returns an empty string for a statement that has no result columns.
    pub(super) fn lay_out(self, result: &Rows, layout: Layout) -> Result<String, String> {
        let (columns, rows) = (&result.columns, &result.values);
        if columns.is_empty() {
            return Ok(String::new());
        }
        if self.delimiter().is_some() {
            self.reject_blobs(result)?;
        }
        Ok(match self {
            Self::Table => table(columns, rows, layout),
            Self::Csv => csv(columns, rows, layout, ','),
            Self::Tabs => csv(columns, rows, layout, '\t'),
            Self::Json => json(columns, rows),
            Self::Line => line(columns, rows),
        })
    }
}

/// Formats a value without quotes. NULL becomes an empty string.
fn plain(value: &Value) -> Cow<'_, str> {
    match value {
        Value::Null => "".into(),
        Value::Integer(integer) => integer.to_string().into(),
        Value::Real(f64::INFINITY) => "Inf".into(),
        Value::Real(f64::NEG_INFINITY) => "-Inf".into(),
        Value::Real(real) => Json::from(*real).to_string().into(),
        Value::Text(text) => text.into(),
        Value::Blob(bytes) => STANDARD.encode(bytes).into(),
    }
}

pub(super) fn json_string(text: &str) -> String {
    serde_json::to_string(text).expect("any text is a JSON string")
}

/// Formats a value as JSON. As in SQLite's JSON functions, infinity is a number that overflows.
fn json_value(value: &Value) -> String {
    match value {
        Value::Null => "null".to_owned(),
        Value::Real(f64::INFINITY) => "9.0e+999".to_owned(),
        Value::Real(f64::NEG_INFINITY) => "-9.0e+999".to_owned(),
        Value::Integer(_) | Value::Real(_) => plain(value).into_owned(),
        Value::Text(_) | Value::Blob(_) => json_string(&plain(value)),
    }
}

/// Formats a value for display, so that NULL can be distinguished from an empty string.
fn visible(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Blob(bytes) => {
            let mut literal = "X'".to_owned();
            for byte in bytes {
                write!(literal, "{byte:02X}").expect("writing to a String can't fail");
            }
            literal + "'"
        }
        other => escape_control(&plain(other)),
    }
}

/// A table that is too wide for the terminal wraps its cells, or becomes one line per value if it
/// has too many columns for that.
fn table(columns: &[String], rows: &[Vec<Value>], layout: Layout) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::UTF8_FULL_CONDENSED)
        .set_content_arrangement(ContentArrangement::Disabled);
    if layout.headers {
        table.set_header(columns.iter().map(|name| escape_control(name)));
    }
    for row in rows {
        table.add_row(row.iter().map(visible));
    }
    if let Some(width) = layout.width {
        // Each column has a border and two spaces.
        let widths = table.column_max_content_widths().into_iter();
        let narrowest = widths.map(|it| usize::from(it).min(COLUMN_WIDTH_MIN) + 3);
        if narrowest.sum::<usize>() >= width.into() && !rows.is_empty() {
            return line(columns, rows);
        }
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(width);
    }
    format!("{table}\n")
}

fn csv(columns: &[String], rows: &[Vec<Value>], layout: Layout, default: char) -> String {
    let delimiter = layout.delimiter.unwrap_or(default);
    let mut text = String::new();
    if layout.headers {
        csv_row(&mut text, delimiter, columns.iter().map(Cow::from));
    }
    for row in rows {
        csv_row(&mut text, delimiter, row.iter().map(plain));
    }
    text
}

fn csv_row<'a>(text: &mut String, delimiter: char, fields: impl Iterator<Item = Cow<'a, str>>) {
    for (index, field) in fields.enumerate() {
        if index > 0 {
            text.push(delimiter);
        }
        // The search for one character is much faster than that for any of several.
        if [delimiter, '"', '\n', '\r']
            .iter()
            .any(|it| field.contains(*it))
        {
            text.push('"');
            text.push_str(&field.replace('"', "\"\""));
            text.push('"');
        } else {
            text.push_str(&field);
        }
    }
    text.push('\n');
}

/// Builds the JSON by hand, because two columns can have the same name and both must appear.
fn json(columns: &[String], rows: &[Vec<Value>]) -> String {
    let names = Vec::from_iter(columns.iter().map(|name| json_string(name)));
    let mut text = "[".to_owned();
    for (index, row) in rows.iter().enumerate() {
        text.push_str(if index == 0 { "{" } else { ",\n{" });
        for (index, (name, value)) in names.iter().zip(row).enumerate() {
            let separator = if index == 0 { "" } else { "," };
            text.extend([separator, name, ":", &json_value(value)]);
        }
        text.push('}');
    }
    text + "]\n"
}

fn line(columns: &[String], rows: &[Vec<Value>]) -> String {
    let names: Vec<String> = columns.iter().map(|name| escape_control(name)).collect();
    let width = names.iter().map(|name| name.chars().count()).max();
    let width = width.unwrap_or(0);
    let mut text = String::new();
    for (index, row) in rows.iter().enumerate() {
        if index > 0 {
            text.push('\n');
        }
        for (name, value) in names.iter().zip(row) {
            writeln!(text, "{name:>width$} = {}", visible(value))
                .expect("writing to a String can't fail");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    fn rows(columns: &[&str], values: &[&[Value]]) -> Rows {
        Rows {
            columns: columns.iter().map(|&name| name.to_owned()).collect(),
            values: values.iter().map(|row| row.to_vec()).collect(),
        }
    }

    fn string(text: &str) -> Value {
        Value::Text(text.to_owned())
    }

    fn sample() -> Rows {
        rows(
            &["id", "name"],
            &[
                &[Value::Integer(1), string("a,\"b\"")],
                &[Value::Integer(i64::MAX), Value::Null],
                &[Value::Real(1.5), string("two\nlines")],
            ],
        )
    }

    #[test]
    fn a_blob_is_never_written_as_a_field() {
        let blob = [Value::Null, Value::Blob(vec![0x41, 0xff])];
        let result = rows(&["a", "b"], &[&blob]);
        assert_eq!(Format::Line.show(&result), "a = NULL\nb = X'41FF'\n");
        assert_eq!(
            Format::Json.show(&result),
            "[{\"a\":null,\"b\":\"Qf8=\"}]\n"
        );
        for format in [Format::Csv, Format::Tabs] {
            let error = format.lay_out(&result, Layout::default()).unwrap_err();
            assert!(error.contains("the column \"b\" has a BLOB"), "{error}");
        }
    }

    #[test]
    fn floats_lose_nothing() {
        let sum = "0.30000000000000004";
        for (value, [line, csv, json]) in [
            (Value::Real(f64::INFINITY), ["Inf", "Inf", "9.0e+999"]),
            (
                Value::Real(f64::NEG_INFINITY),
                ["-Inf", "-Inf", "-9.0e+999"],
            ),
            (Value::Real(0.1 + 0.2), [sum; 3]),
            (Value::Real(2.0), ["2.0"; 3]),
        ] {
            let result = rows(&["a"], &[&[value]]);
            assert_eq!(Format::Line.show(&result), format!("a = {line}\n"));
            assert_eq!(Format::Csv.show(&result), format!("a\n{csv}\n"));
            assert_eq!(Format::Json.show(&result), format!("[{{\"a\":{json}}}]\n"));
        }
    }

    #[test]
    fn csv_quotes_fields_with_special_characters() {
        let expected = "id,name\n1,\"a,\"\"b\"\"\"\n9223372036854775807,\n1.5,\"two\nlines\"\n";
        assert_eq!(Format::Csv.show(&sample()), expected);
    }

    #[test]
    fn json_preserves_values_and_duplicate_column_names() {
        let text = Format::Json.show(&sample());
        let back: Json = serde_json::from_str(&text).unwrap();
        assert_eq!(
            back[1],
            json!({"id": 9_223_372_036_854_775_807_i64, "name": null})
        );
        let twice = Format::Json.show(&rows(
            &["a", "a"],
            &[&[Value::Integer(1), Value::Integer(2)]],
        ));
        assert_eq!(twice, "[{\"a\":1,\"a\":2}]\n");
        assert_eq!(Format::Json.show(&rows(&["a"], &[])), "[]\n");
    }

    #[test]
    fn lines_align_names() {
        let expected = "  id = 1\nname = a,\"b\"\n\n  id = 9223372036854775807\nname = NULL\n\n  id = 1.5\nname = two\nlines\n";
        assert_eq!(Format::Line.show(&sample()), expected);
    }

    #[test]
    fn tables_have_a_header_and_escape_control_characters() {
        let text = Format::Table.show(&rows(&["x"], &[&[string("\u{1b}[2J")], &[Value::Null]]));
        assert!(
            text.contains("\\u{1b}[2J") && !text.contains('\u{1b}'),
            "{text}"
        );
        assert!(text.contains("NULL"), "{text}");
        assert!(Format::Table.show(&rows(&["x"], &[])).contains('x'));
    }

    #[test]
    fn wide_rows_fit_the_terminal_and_lose_nothing() {
        let layout = Layout {
            width: Some(60),
            ..Layout::default()
        };
        let long = string(&"x".repeat(50));
        for (count, is_table) in [(2, true), (3, false)] {
            let wide = rows(&vec!["a"; count], &[&vec![long.clone(); count]]);
            let text = Format::Table.lay_out(&wide, layout).unwrap();
            assert!(
                text.lines().all(|line| line.chars().count() <= 60),
                "{text}"
            );
            assert_eq!(text.matches('x').count(), 50 * count);
            assert_eq!(text.contains('│'), is_table, "{text}");
        }
    }

    #[test]
    fn a_write_shows_nothing() {
        assert_eq!(Format::Table.show(&Rows::default()), "");
    }

    proptest! {
        #[test]
        fn rows_of_different_lengths_never_panic(widths in proptest::collection::vec(0usize..4, 0..4), text in "\\PC{0,6}") {
            let row = |width: &usize| vec![string(&text); *width];
            let values: Vec<Vec<Value>> = widths.iter().map(row).collect();
            let outcome = Rows { columns: vec![text.clone(), "b".to_owned()], values };
            for format in [Format::Table, Format::Csv, Format::Json, Format::Line] {
                prop_assert!(format.show(&outcome).ends_with('\n') || outcome.values.iter().all(Vec::is_empty));
            }
        }
    }
}
