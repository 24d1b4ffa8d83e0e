//! The JSON form of events, which the webhook and the change stream share.
//!
//! Row events are byte for byte those of rqlite's change data capture. The other events are
//! sqlrep's own, and have values of `op` that rqlite doesn't use.

mod scalar;

pub use scalar::{base64, bytes_as_text, float, integer, string};
pub(crate) use scalar::{unquoted_base64, unquoted_text};

use crate::{Column, GapReason, RowChange, SchemaChange, Table, Transaction, Value};

/// The events of a transaction that a consumer receives.
#[derive(Clone, Copy)]
pub struct Selection<'a> {
    /// Returns whether the events of the table with this name are included.
    pub includes_table: &'a dyn Fn(&str) -> bool,
    /// Whether schema events are included.
    pub schema: bool,
    /// Whether row events have `before` and `after`.
    pub values: bool,
    /// Whether to depart from rqlite's format where it loses information. See [`value`]. A rowid of
    /// 0 is then written too.
    pub exact: bool,
}

/// Writes the selected events of a transaction, separated by commas and without brackets. Returns
/// the number of events.
///
/// A schema event is selected by the table that its object belongs to before or after the change.
pub fn events(out: &mut Vec<u8>, transaction: &Transaction, selection: Selection<'_>) -> usize {
    let mut count = 0;
    let mut separate = |out: &mut Vec<u8>| {
        if count > 0 {
            out.push(b',');
        }
        count += 1;
    };
    let schema = &transaction.schema;
    let has_rows = |name: &str| (transaction.tables.iter()).any(|rows| rows.table.name == name);
    let (trailing, leading): (Vec<_>, Vec<_>) = (schema.iter())
        .zip(crate::order::follows_rows(schema, has_rows))
        .filter(|(change, _)| selection.schema && is_selected(change, selection.includes_table))
        .partition(|(_, follows)| *follows);
    for (change, _) in leading {
        separate(out);
        schema_event(out, change, selection.exact);
    }
    for changes in &transaction.tables {
        if (selection.includes_table)(&changes.table.name) {
            let layout = RowLayout::new(&changes.table, selection);
            for row in &changes.rows {
                separate(out);
                layout.event(out, row);
            }
        }
    }
    for (change, _) in trailing {
        separate(out);
        schema_event(out, change, selection.exact);
    }
    count
}

pub(crate) fn is_selected(change: &SchemaChange, includes_table: impl Fn(&str) -> bool) -> bool {
    let mut objects = change.before.iter().chain(&change.after);
    objects.any(|object| includes_table(&object.table))
}

/// Writes the event that reports missing changes.
pub fn gap_event(out: &mut Vec<u8>, reason: GapReason) {
    notice(out, "GAP", reason.name(), reason.message());
}

/// Writes the event that reports that a load replaced the database.
pub fn replaced_event(out: &mut Vec<u8>) {
    notice(out, "REPLACED", "load", "a load replaced the database");
}

/// Writes an event without a row. It has the key `error` because that is how rqlite reports a
/// change that it can't describe, and an empty `table` because receivers expect that key.
fn notice(out: &mut Vec<u8>, operation: &str, reason: &str, message: &str) {
    begin_event(out, operation);
    text_member(out, "table", "");
    text_member(out, "reason", reason);
    text_member(out, "error", message);
    out.push(b'}');
}

/// Writes a value according to its storage class. A BLOB becomes a string in base64.
///
/// With `exact`, the storage class and the bytes can be recovered: a REAL always has a decimal
/// point or an exponent, a BLOB is `{"blob":"BASE64"}`, and TEXT that isn't valid UTF-8 is
/// `{"text":"BASE64"}`.
///
/// A partial BLOB is `{"length":N,"ranges":[{"offset":N,"blob":"BASE64"}]}` in both forms.
pub fn value(out: &mut Vec<u8>, value: &Value, exact: bool) {
    match value {
        Value::Null => out.extend_from_slice(b"null"),
        Value::Integer(number) => integer(out, number),
        Value::Real(number) => {
            let start = out.len();
            float(out, *number);
            let is_whole = |byte: &u8| byte.is_ascii_digit() || *byte == b'-';
            if exact && out[start..].iter().all(is_whole) {
                out.extend_from_slice(b".0");
            }
        }
        Value::Text(text) if exact && str::from_utf8(text).is_err() => tagged(out, "text", text),
        Value::Text(text) => bytes_as_text(out, text),
        Value::Blob(bytes) if exact => tagged(out, "blob", bytes),
        Value::Blob(bytes) => base64(out, bytes),
        Value::PartialBlob { length, ranges } => partial_blob(out, *length, ranges),
    }
}

fn partial_blob(out: &mut Vec<u8>, length: usize, ranges: &[(usize, Vec<u8>)]) {
    out.extend_from_slice(br#"{"length":"#);
    integer(out, length);
    out.extend_from_slice(br#","ranges":["#);
    for (index, (offset, bytes)) in ranges.iter().enumerate() {
        out.extend((index > 0).then_some(b','));
        out.extend_from_slice(br#"{"offset":"#);
        integer(out, offset);
        out.extend_from_slice(br#","blob":"#);
        base64(out, bytes);
        out.push(b'}');
    }
    out.extend_from_slice(b"]}");
}

fn tagged(out: &mut Vec<u8>, tag: &str, bytes: &[u8]) {
    out.push(b'{');
    string(out, tag);
    out.push(b':');
    base64(out, bytes);
    out.push(b'}');
}

/// The parts of a row event that are the same for all rows of a table.
struct RowLayout<'a> {
    table: &'a Table,
    selection: Selection<'a>,
    order: Vec<usize>,
}

impl<'a> RowLayout<'a> {
    fn new(table: &'a Table, selection: Selection<'a>) -> Self {
        let order = column_order(table);
        Self {
            table,
            selection,
            order,
        }
    }

    fn event(&self, out: &mut Vec<u8>, row: &RowChange) {
        let [old, new] = [&row.before, &row.after].map(|image| image.as_ref().map(|_| row.rowid));
        begin_row_event(out, &self.table.name, old, new, self.selection.exact);
        for (name, image) in [("before", &row.before), ("after", &row.after)] {
            if let Some(values) = image.as_ref().filter(|_| self.selection.values) {
                key(out, name);
                self.image(out, values);
            }
        }
        out.push(b'}');
    }

    fn image(&self, out: &mut Vec<u8>, values: &[Value]) {
        out.push(b'{');
        for (at, &column) in self.order.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            string(out, &self.table.columns[column]);
            out.push(b':');
            value(out, &values[column], self.selection.exact);
        }
        out.push(b'}');
    }
}

/// Returns the indexes of the columns by the bytes of their names, as Go orders a map's keys.
pub(crate) fn column_order(table: &Table) -> Vec<usize> {
    let mut order: Vec<usize> = (0..table.columns.len()).collect();
    order.sort_by_key(|&column| &table.columns[column]);
    order
}

/// A rowid, or `None` in a WITHOUT ROWID table.
type Rowid = Option<i64>;

/// Writes a row event up to its images. `old` and `new` are present if their image is.
pub(crate) fn begin_row_event(
    out: &mut Vec<u8>,
    table: &str,
    old: Option<Rowid>,
    new: Option<Rowid>,
    exact: bool,
) {
    let operation = match (old, new) {
        (None, _) => "INSERT",
        (_, None) => "DELETE",
        _ => "UPDATE",
    };
    begin_event(out, operation);
    text_member(out, "table", table);
    for (name, rowid) in [("new_row_id", new), ("old_row_id", old)] {
        // rqlite omits a rowid of 0.
        if let Some(rowid) = rowid.flatten().filter(|&rowid| rowid != 0 || exact) {
            key(out, name);
            integer(out, rowid);
        }
    }
}

pub(crate) fn schema_event(out: &mut Vec<u8>, change: &SchemaChange, exact: bool) {
    let (before, after) = (change.before.as_ref(), change.after.as_ref());
    let operation = match (before, after) {
        (None, _) => "CREATE",
        (_, None) => "DROP",
        _ => "ALTER",
    };
    begin_event(out, operation);
    if let Some(object) = after.or(before) {
        text_member(out, "table", &object.table);
        text_member(out, "type", &object.kind);
        text_member(out, "name", &object.name);
        if let Some(before) = before.filter(|before| before.name != object.name) {
            text_member(out, "old_name", &before.name);
        }
    }
    for (name, object) in [("sql", after), ("old_sql", before)] {
        if let Some(object) = object {
            text_member(out, name, &object.sql);
        }
    }
    if !change.columns.is_empty() {
        key(out, "columns");
        for (at, column) in change.columns.iter().enumerate() {
            out.push(if at == 0 { b'[' } else { b',' });
            column_source(out, column, exact);
        }
        out.push(b']');
    }
    out.push(b'}');
}

fn column_source(out: &mut Vec<u8>, column: &Column, exact: bool) {
    let (Column::Kept { name, .. } | Column::Added { name, .. }) = column;
    out.extend_from_slice(b"{\"name\":");
    string(out, name);
    match column {
        Column::Kept { from, .. } => text_member(out, "from", from),
        Column::Added { value: initial, .. } => {
            key(out, "value");
            value(out, initial, exact);
        }
    }
    out.push(b'}');
}

fn begin_event(out: &mut Vec<u8>, operation: &str) {
    out.extend_from_slice(b"{\"op\":");
    string(out, operation);
}

/// Writes the key of a member other than the first of its object.
pub(crate) fn key(out: &mut Vec<u8>, name: &str) {
    out.push(b',');
    string(out, name);
    out.push(b':');
}

fn text_member(out: &mut Vec<u8>, name: &str, text: &str) {
    key(out, name);
    string(out, text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SchemaObject, TableChanges};

    const ALL: Selection<'static> = Selection {
        includes_table: &|_| true,
        schema: true,
        values: true,
        exact: false,
    };

    fn render(transaction: &Transaction, selection: Selection<'_>) -> String {
        let mut out = Vec::new();
        let count = events(&mut out, transaction, selection);
        let text = String::from_utf8(out).unwrap();
        assert_eq!(count, text.matches("{\"op\":").count());
        text
    }

    fn table(name: &str, columns: &[&str], rows: Vec<RowChange>) -> TableChanges {
        let table = Table {
            name: name.to_owned(),
            columns: columns.iter().map(|&name| name.to_owned()).collect(),
            primary_key: Vec::new(),
        };
        TableChanges { table, rows }
    }

    fn row(rowid: Option<i64>, before: Option<i64>, after: Option<i64>) -> RowChange {
        let image = |number| vec![Value::Integer(number)];
        RowChange {
            rowid,
            before: before.map(image),
            after: after.map(image),
        }
    }

    fn rows(changes: TableChanges) -> Transaction {
        Transaction {
            schema: Vec::new(),
            tables: vec![changes],
        }
    }

    fn object(name: &str, sql: &str) -> Option<SchemaObject> {
        Some(SchemaObject {
            kind: "table".to_owned(),
            name: name.to_owned(),
            table: name.to_owned(),
            sql: sql.to_owned(),
        })
    }

    #[test]
    fn row_events_have_the_keys_of_rqlite_in_its_order() {
        for (change, expected) in [
            (
                row(Some(3), None, Some(7)),
                r#"{"op":"INSERT","table":"t","new_row_id":3,"after":{"x":7}}"#,
            ),
            (
                row(Some(-1), Some(1), Some(2)),
                r#"{"op":"UPDATE","table":"t","new_row_id":-1,"old_row_id":-1,"before":{"x":1},"after":{"x":2}}"#,
            ),
            (
                row(Some(3), Some(7), None),
                r#"{"op":"DELETE","table":"t","old_row_id":3,"before":{"x":7}}"#,
            ),
            (
                row(Some(0), None, Some(7)),
                r#"{"op":"INSERT","table":"t","after":{"x":7}}"#,
            ),
            (
                row(None, Some(7), None),
                r#"{"op":"DELETE","table":"t","before":{"x":7}}"#,
            ),
        ] {
            let transaction = rows(table("t", &["x"], vec![change]));
            assert_eq!(render(&transaction, ALL), expected);
        }
    }

    #[test]
    fn columns_are_sorted_by_bytes_and_values_follow_their_storage_class() {
        let insert = RowChange {
            rowid: None,
            before: None,
            after: Some(vec![
                Value::Null,
                Value::Integer(i64::MIN),
                Value::Real(2.0),
                Value::Real(f64::INFINITY),
                Value::Text(b"<\0\xff".to_vec()),
                Value::Blob(vec![0xde, 0xad]),
            ]),
        };
        let columns = ["é", "b", "Z", "a\"", "a", "_"];
        assert_eq!(
            render(&rows(table("a&b", &columns, vec![insert])), ALL),
            r#"{"op":"INSERT","table":"a\u0026b","after":{"Z":2,"_":"3q0=","a":"\u003c\u0000\ufffd","a\"":9.0e+999,"b":-9223372036854775808,"é":null}}"#
        );
    }

    #[test]
    fn schema_events_precede_rows_and_can_be_deselected() {
        let change = |before, after, columns| SchemaChange {
            before,
            after,
            columns,
        };
        let columns = vec![
            Column::Kept {
                name: "x".to_owned(),
                from: "y".to_owned(),
            },
            Column::Added {
                name: "z".to_owned(),
                value: Value::Null,
            },
        ];
        let transaction = Transaction {
            schema: vec![
                change(None, object("t", "T"), Vec::new()),
                change(object("old", "O"), object("new", "N"), columns),
                change(object("d", "D"), None, Vec::new()),
            ],
            tables: vec![table("t", &["x"], vec![row(Some(1), None, Some(7))])],
        };
        let create = r#"{"op":"CREATE","table":"t","type":"table","name":"t","sql":"T"}"#;
        let alter = r#"{"op":"ALTER","table":"new","type":"table","name":"new","old_name":"old","sql":"N","old_sql":"O","columns":[{"name":"x","from":"y"},{"name":"z","value":null}]}"#;
        let drop = r#"{"op":"DROP","table":"d","type":"table","name":"d","old_sql":"D"}"#;
        let insert = r#"{"op":"INSERT","table":"t","new_row_id":1,"after":{"x":7}}"#;
        assert_eq!(
            render(&transaction, ALL),
            [create, alter, drop, insert].join(",")
        );
        let renamed = Selection {
            includes_table: &|name| name == "old",
            ..ALL
        };
        assert_eq!(render(&transaction, renamed), alter);
        let row_ids = Selection {
            schema: false,
            values: false,
            ..ALL
        };
        assert_eq!(
            render(&transaction, row_ids),
            r#"{"op":"INSERT","table":"t","new_row_id":1}"#
        );
    }

    #[test]
    fn the_exact_form_loses_nothing() {
        let insert = RowChange {
            rowid: Some(0),
            before: None,
            after: Some(vec![
                Value::Real(-0.0),
                Value::Real(1e21),
                Value::Text("é".into()),
                Value::Text(vec![0xff]),
                Value::Blob(Vec::new()),
            ]),
        };
        let transaction = rows(table("t", &["a", "b", "c", "d", "e"], vec![insert]));
        assert_eq!(
            render(&transaction, Selection { exact: true, ..ALL }),
            r#"{"op":"INSERT","table":"t","new_row_id":0,"after":{"a":-0.0,"b":1e+21,"c":"é","d":{"text":"/w=="},"e":{"blob":""}}}"#
        );
    }

    #[test]
    fn a_partial_blob_is_the_same_in_both_forms() {
        let two = vec![(0, vec![0xde, 0xad]), (99, vec![0xff])];
        let values = [Vec::new(), two].map(|ranges| Value::PartialBlob {
            length: 100,
            ranges,
        });
        let insert = RowChange {
            rowid: None,
            before: None,
            after: Some(values.into()),
        };
        let transaction = rows(table("t", &["a", "b"], vec![insert]));
        for exact in [false, true] {
            assert_eq!(
                render(&transaction, Selection { exact, ..ALL }),
                r#"{"op":"INSERT","table":"t","after":{"a":{"length":100,"ranges":[]},"b":{"length":100,"ranges":[{"offset":0,"blob":"3q0="},{"offset":99,"blob":"/w=="}]}}}"#
            );
        }
    }

    #[test]
    fn a_gap_names_its_reason() {
        let mut out = Vec::new();
        gap_event(&mut out, GapReason::Lost);
        assert_eq!(
            String::from_utf8(out).unwrap(),
            r#"{"op":"GAP","table":"","reason":"lost","error":"changes are no longer stored on any member of the cluster"}"#
        );
    }
}
