//! Renders a reply in rqlite's JSON format, directly into the response body.
//!
//! A value's representation depends on its storage class and on the declared type of its column. A
//! column without a declared type reports the type of its value in the first row.
//!
//! rqlite's clients expect a BLOB in a text column or an expression as a string, which can't hold
//! invalid UTF-8. With `blob_array`, every BLOB is an array of its bytes instead. A query whose
//! result needs that parameter fails without it, and a write gets the arrays unasked.

use crate::format::{date, json};
use sqlrep_sql::{Outcome, Reply, Rows, SqlError, Value, Written};
use std::collections::BTreeMap;
use std::time::Duration;

/// SQLite's result code for a value of the wrong type.
const SQLITE_MISMATCH: i32 = 20;

/// Output options from the query parameters.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Format {
    /// Render rows as objects instead of arrays.
    pub(crate) associative: bool,
    /// Render every BLOB as an array of bytes, whatever the type of its column.
    pub(crate) blob_array: bool,
    /// Include execution times.
    pub(crate) timings: bool,
    /// Include SQLite's result code with each error, a sqlrep extension.
    pub(crate) codes: bool,
    /// Whether this is the response to a read. In the associative format, a read's errors have an
    /// empty `rows` field.
    pub(crate) read: bool,
    /// Whether the statements may have changed something, so that they can't simply be repeated.
    pub(crate) may_have_written: bool,
}

/// The top-level fields other than `results`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Envelope<'a> {
    /// Total duration of the request.
    pub(crate) took: Option<Duration>,
    /// Index of the request's log entry.
    pub(crate) raft_index: Option<u64>,
    /// Whether the results are those of an earlier request with the same idempotency key, a sqlrep
    /// extension.
    pub(crate) replayed: bool,
    /// A request-level error that doesn't invalidate the results.
    pub(crate) error: Option<&'a str>,
}

/// Renders the complete response body.
pub(crate) fn reply(reply: &Reply, format: Format, envelope: Envelope<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.extend_from_slice(b"{\"results\":[");
    for (at, outcome) in reply.outcomes.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        match outcome {
            Outcome::Written(written) => self::written(&mut out, written, format),
            Outcome::Rows(rows) => exact_rows(&mut out, rows, format),
            Outcome::Failed(error) => failed(&mut out, error, format),
        }
    }
    out.push(b']');
    if let Some(took) = envelope.took {
        time(&mut out, took);
    }
    if let Some(index) = envelope.raft_index.filter(|index| *index > 0) {
        out.extend_from_slice(b",\"raft_index\":");
        json::integer(&mut out, index);
    }
    if envelope.replayed {
        out.extend_from_slice(REPLAYED);
    }
    if let Some(error) = envelope.error {
        out.extend_from_slice(b",\"error\":");
        json::string(&mut out, error);
    }
    out.push(b'}');
    out
}

const REPLAYED: &[u8] = b",\"replayed\":true";

/// Renders the response to a retried request whose original results weren't stored.
pub(crate) fn results_not_stored(text: &str) -> Vec<u8> {
    let mut out = error(text);
    out.pop();
    out.extend_from_slice(REPLAYED);
    out.push(b'}');
    out
}

/// Renders the response to a request that failed without results.
pub(crate) fn error(text: &str) -> Vec<u8> {
    let mut out = b"{\"results\":[],\"error\":".to_vec();
    json::string(&mut out, &sqlrep_lexer::shorten_message(text));
    out.push(b'}');
    out
}

/// Writes a field name, preceded by a comma unless it is the object's first field.
fn name(out: &mut Vec<u8>, name: &[u8]) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
    out.extend_from_slice(name);
}

fn time(out: &mut Vec<u8>, took: Duration) {
    if !took.is_zero() {
        name(out, b"\"time\":");
        json::float(out, took.as_secs_f64());
    }
}

fn written(out: &mut Vec<u8>, written: &Written, format: Format) {
    out.push(b'{');
    if written.last_insert_id != 0 {
        name(out, b"\"last_insert_id\":");
        json::integer(out, written.last_insert_id);
    }
    if written.rows_affected != 0 {
        name(out, b"\"rows_affected\":");
        json::integer(out, written.rows_affected);
    }
    if format.timings {
        time(out, written.took);
    }
    if format.associative {
        name(out, b"\"rows\":null");
    }
    out.push(b'}');
}

fn failed(out: &mut Vec<u8>, error: &SqlError, format: Format) {
    out.push(b'{');
    if format.associative && format.read {
        name(out, b"\"rows\":[]");
    }
    name(out, b"\"error\":");
    json::string(out, &error.client_message());
    if format.codes {
        name(out, b"\"code\":");
        json::integer(out, error.code);
    }
    out.push(b'}');
}

pub(crate) fn list<T>(
    out: &mut Vec<u8>,
    items: impl IntoIterator<Item = T>,
    write: impl Fn(&mut Vec<u8>, T),
) {
    out.push(b'[');
    for (at, item) in items.into_iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        write(out, item);
    }
    out.push(b']');
}

/// Renders rows in a format that preserves their BLOBs, or else an error.
fn exact_rows(out: &mut Vec<u8>, rows: &Rows, mut format: Format) {
    let columns = Columns::of(rows);
    if !format.blob_array
        && let Some(at) = columns.find_binary_in_text()
    {
        if !format.may_have_written {
            return failed(out, &needs_blob_array(&rows.columns[at]), format);
        }
        // Clients take an error for a write that has failed, and would repeat it. The rows of a
        // DELETE with RETURNING would also be lost for good.
        format.blob_array = true;
    }
    match format.associative {
        true => associative(out, &columns, format),
        false => arrays(out, &columns, format),
    }
}

fn needs_blob_array(column: &str) -> SqlError {
    SqlError {
        code: SQLITE_MISMATCH,
        message: format!(
            "the column {column:?} has a BLOB that isn't valid UTF-8, so it can't be returned as a \
             string; add the parameter blob_array to the URL, or select hex() of the value"
        ),
    }
}

fn arrays(out: &mut Vec<u8>, columns: &Columns<'_>, format: Format) {
    let rows = columns.rows;
    out.push(b'{');
    if !rows.columns.is_empty() {
        name(out, b"\"columns\":");
        list(out, 0..rows.columns.len(), |out, at| columns.name(out, at));
        name(out, b"\"types\":");
        list(out, 0..rows.columns.len(), |out, at| {
            json::string(out, columns.type_of(at, format));
        });
    }
    if !rows.values.is_empty() {
        name(out, b"\"values\":");
        list(out, &rows.values, |out, row| {
            list(out, row.iter().zip(&columns.kinds), |out, (one, kind)| {
                value(out, one, *kind, format);
            });
        });
    }
    if format.timings {
        time(out, rows.took);
    }
    out.push(b'}');
}

/// Renders rows as objects with keys in byte order. If several columns have the same name, the last
/// one wins.
fn associative(out: &mut Vec<u8>, columns: &Columns<'_>, format: Format) {
    let rows = columns.rows;
    let order: BTreeMap<String, usize> = (0..rows.columns.len())
        .map(|at| (columns.qualified(at), at))
        .collect();
    let keys: Vec<(Vec<u8>, usize)> = order
        .into_iter()
        .map(|(key, at)| {
            let mut text = Vec::new();
            json::string(&mut text, &key);
            text.push(b':');
            (text, at)
        })
        .collect();
    out.push(b'{');
    if !keys.is_empty() {
        name(out, b"\"types\":{");
        for (key, at) in &keys {
            name(out, key);
            json::string(out, columns.type_of(*at, format));
        }
        out.push(b'}');
    }
    name(out, b"\"rows\":");
    list(out, &rows.values, |out, row| {
        out.push(b'{');
        for (key, at) in &keys {
            name(out, key);
            let one = row.get(*at).unwrap_or(&Value::Null);
            value(out, one, columns.kinds[*at], format);
        }
        out.push(b'}');
    });
    if format.timings {
        time(out, rows.took);
    }
    out.push(b'}');
}

struct Columns<'a> {
    rows: &'a Rows,
    kinds: Vec<Kind>,
}

impl<'a> Columns<'a> {
    fn of(rows: &'a Rows) -> Self {
        let mut columns = Self {
            rows,
            kinds: Vec::new(),
        };
        columns.kinds = (0..rows.columns.len())
            .map(|at| Kind::of(columns.declared(at)))
            .collect();
        columns
    }

    /// Returns a column whose BLOBs are rendered as strings, and that has one which isn't UTF-8.
    fn find_binary_in_text(&self) -> Option<usize> {
        let is_binary = |(value, kind): (&Value, &Kind)| match (value, kind) {
            (Value::Blob(bytes), Kind::Text) => str::from_utf8(bytes).is_err(),
            _ => false,
        };
        let mut rows = self.rows.values.iter();
        rows.find_map(|row| row.iter().zip(&self.kinds).position(is_binary))
    }

    fn declared(&self, at: usize) -> &'a str {
        self.rows
            .types
            .get(at)
            .and_then(Option::as_deref)
            .unwrap_or_default()
    }

    fn table(&self, at: usize) -> Option<&'a str> {
        self.rows.tables.as_ref()?.get(at)?.as_deref()
    }

    fn name(&self, out: &mut Vec<u8>, at: usize) {
        match self.table(at) {
            Some(_) => json::string(out, &self.qualified(at)),
            None => json::string(out, &self.rows.columns[at]),
        }
    }

    fn qualified(&self, at: usize) -> String {
        let column = &self.rows.columns[at];
        self.table(at)
            .map_or_else(|| column.clone(), |table| format!("{table}.{column}"))
    }

    /// Returns the declared type, or else the type of the value in the first row. In the latter
    /// case a BLOB is reported as text if it is rendered as text.
    fn type_of(&self, at: usize, format: Format) -> &'a str {
        let declared = self.declared(at);
        if !declared.is_empty() {
            return declared;
        }
        match self.rows.values.first().and_then(|row| row.get(at)) {
            Some(Value::Integer(_)) => "integer",
            Some(Value::Real(_)) => "real",
            Some(Value::Blob(_)) if format.blob_array => "blob",
            Some(Value::Text(_) | Value::Blob(_)) => "text",
            Some(Value::Null) | None => "",
        }
    }
}

/// The effect of a column's declared type on how its values are rendered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Integers are rendered as `true` or `false`.
    Boolean,
    /// Integers and strings are rendered as dates.
    Date,
    Text,
    /// Values are rendered by storage class alone.
    Other,
}

impl Kind {
    fn of(declared: &str) -> Self {
        const TEXTS: [&str; 6] = [
            "varchar",
            "varying character",
            "nchar",
            "native character",
            "nvarchar",
            "clob",
        ];
        match declared {
            "boolean" => Self::Boolean,
            "date" | "datetime" | "timestamp" => Self::Date,
            "" | "text" | "json" => Self::Text,
            _ if TEXTS.iter().any(|text| declared.starts_with(text)) => Self::Text,
            _ => Self::Other,
        }
    }
}

fn value(out: &mut Vec<u8>, value: &Value, kind: Kind, format: Format) {
    match (value, kind) {
        (Value::Null, _) => out.extend_from_slice(b"null"),
        (Value::Integer(number), Kind::Boolean) => {
            let word: &[u8] = if *number > 0 { b"true" } else { b"false" };
            out.extend_from_slice(word);
        }
        (Value::Integer(number), Kind::Date) => date::integer(out, *number),
        (Value::Integer(number), _) => json::integer(out, number),
        (Value::Real(number), _) => json::float(out, *number),
        (Value::Text(text), Kind::Date) => date::text(out, text),
        (Value::Text(text), _) => json::string(out, text),
        (Value::Blob(bytes), _) if format.blob_array => json::byte_array(out, bytes),
        (Value::Blob(bytes), Kind::Text) => json::bytes_as_text(out, bytes),
        (Value::Blob(bytes), _) => json::base64(out, bytes),
    }
}
