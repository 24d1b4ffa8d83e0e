//! Encoding of response messages.

use crate::wire::{Writer, code};
use sqlrep_connection::Column;
use sqlrep_sql::Value;

/// Size at which the current message of rows is finished and a new message is started.
const PART_BYTES: usize = 64 << 10;

const DONE: u64 = u64::MAX;
const MORE: u64 = 0xeeee_eeee_eeee_eeee;

/// Encodes an error with a SQLite extended result code or a dqlite error code.
pub(crate) fn failure(code: u64, message: &str) -> Vec<u8> {
    let mut writer = Writer::new(0, 0);
    writer.word(code);
    writer.text(&sqlrep_lexer::shorten_message(message));
    writer.end()
}

/// Encodes the leader's id and address, or empty values if no leader is known. The protocol before
/// dqlite 1.0 has no id field.
pub(crate) fn server(leader: Option<(u64, &str)>, has_id: bool) -> Vec<u8> {
    let (id, address) = leader.unwrap_or_default();
    let mut writer = Writer::new(1, 0);
    if has_id {
        writer.word(id);
    }
    writer.text(address);
    writer.end()
}

/// Encodes the response to a client registration. It contains the heartbeat timeout, although
/// current clients send no heartbeats.
pub(crate) fn welcome() -> Vec<u8> {
    words(2, 0, &[15_000])
}

/// A cluster member as it is reported to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Server {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) role: u64,
}

pub(crate) fn servers(servers: &[Server], roles: bool) -> Vec<u8> {
    let mut writer = Writer::new(3, 0);
    writer.word(servers.len() as u64);
    for server in servers {
        writer.word(server.id);
        writer.text(&server.address);
        if roles {
            writer.word(server.role);
        }
    }
    writer.end()
}

/// Encodes the response to OPEN. The database id is always 0.
pub(crate) fn database() -> Vec<u8> {
    words(4, 0, &[0])
}

/// Encodes the response to PREPARE. `tail` is the offset of the next statement, if the client asked
/// for it.
pub(crate) fn prepared(id: u32, parameters: u64, tail: Option<u64>) -> Vec<u8> {
    let mut writer = Writer::new(5, tail.is_some().into());
    writer.pair(0, id);
    writer.word(parameters);
    if let Some(tail) = tail {
        writer.word(tail);
    }
    writer.end()
}

/// The last inserted rowid and the row count of the most recent statement that changed rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) rowid: i64,
    pub(crate) rows: u64,
}

pub(crate) fn result(counts: Counts) -> Vec<u8> {
    words(6, 0, &[counts.rowid.cast_unsigned(), counts.rows])
}

pub(crate) fn done() -> Vec<u8> {
    words(8, 0, &[0])
}

/// Encodes a node's failure domain and weight.
pub(crate) fn metadata(weight: u64) -> Vec<u8> {
    words(10, 0, &[0, weight])
}

fn words(kind: u8, schema: u8, words: &[u64]) -> Vec<u8> {
    let mut writer = Writer::new(kind, schema);
    words.iter().for_each(|word| writer.word(*word));
    writer.end()
}

/// The parts of a DUMP response that precede and follow the database file.
pub(crate) struct Dump {
    /// The message header, the number of files, and the name and size of the database file.
    pub(crate) before: Vec<u8>,
    /// The second file: an empty WAL, because the database file contains all changes.
    pub(crate) after: Vec<u8>,
}

/// Encodes the framing for a database file of `bytes` bytes. Returns `None` if the file is too
/// large for one message.
pub(crate) fn dump(name: &str, bytes: u64) -> Option<Dump> {
    let mut first = Writer::new(9, 0);
    first.word(2);
    first.text(name);
    first.word(bytes);
    let mut second = Writer::new(9, 0);
    second.text(&format!("{name}-wal"));
    second.word(0);
    let header = crate::wire::HEADER_BYTES;
    let after = second.end().split_off(header);
    let mut before = first.end();
    let own = (before.len() - header + after.len()) as u64;
    let whole = crate::wire::Header {
        body_bytes: own.checked_add(bytes)?,
        kind: 9,
        schema: 0,
    };
    before[..header].copy_from_slice(&whole.encode()?);
    Some(Dump { before, after })
}

/// An iterator that encodes rows as a series of messages. Each message repeats the column names.
pub(crate) struct RowMessages {
    columns: Vec<Column>,
    rows: std::iter::Peekable<std::vec::IntoIter<Vec<Value>>>,
    ended: bool,
}

impl RowMessages {
    pub(crate) fn new(columns: Vec<Column>, rows: Vec<Vec<Value>>) -> Self {
        Self {
            columns,
            rows: rows.into_iter().peekable(),
            ended: false,
        }
    }
}

impl Iterator for RowMessages {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.ended {
            return None;
        }
        let mut writer = Writer::new(7, 0);
        writer.word(self.columns.len() as u64);
        for column in &self.columns {
            writer.text(&column.name);
        }
        while writer.len() < PART_BYTES
            && let Some(row) = self.rows.next()
        {
            write_row(&mut writer, &self.columns, &row);
        }
        self.ended = self.rows.peek().is_none();
        writer.word(if self.ended { DONE } else { MORE });
        Some(writer.end())
    }
}

fn write_row(writer: &mut Writer, columns: &[Column], row: &[Value]) {
    let declared = columns.iter().map(|column| column.declared.as_deref());
    let kinds: Vec<u8> = row
        .iter()
        .zip(declared)
        .map(|(value, declared)| kind(value, declared))
        .collect();
    for eight in kinds.chunks(16) {
        let nibbles = eight.iter().rev();
        writer.word(nibbles.fold(0, |word, kind| word << 4 | u64::from(*kind)));
    }
    for value in row {
        match value {
            Value::Null => writer.word(0),
            Value::Integer(number) => writer.word(number.cast_unsigned()),
            Value::Real(number) => writer.word(number.to_bits()),
            Value::Text(text) => writer.text(text),
            Value::Blob(bytes) => writer.blob(bytes),
        }
    }
}

/// Returns a value's wire type. A value is sent as a time or a boolean if its column is declared as
/// one and the stored value is compatible with that type.
fn kind(value: &Value, declared: Option<&str>) -> u8 {
    let is_time = matches!(declared, Some("DATETIME" | "DATE" | "TIMESTAMP"));
    match value {
        Value::Integer(_) if is_time => code::UNIXTIME,
        Value::Integer(0 | 1) if declared == Some("BOOLEAN") => code::BOOLEAN,
        Value::Integer(_) => code::INTEGER,
        Value::Real(_) => code::FLOAT,
        Value::Text(_) if is_time => code::ISO8601,
        Value::Text(_) => code::TEXT,
        Value::Blob(_) => code::BLOB,
        Value::Null => code::NULL,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(name: &str, declared: Option<&str>) -> Column {
        Column {
            name: name.to_owned(),
            declared: declared.map(str::to_owned),
        }
    }

    /// The expected bytes are those that dqlite sends.
    #[test]
    fn responses_match_dqlite_byte_for_byte() {
        assert_eq!(welcome(), b"\x01\0\0\0\x02\0\0\0\x98\x3a\0\0\0\0\0\0");
        let counts = Counts { rowid: 1, rows: 1 };
        assert_eq!(
            result(counts),
            b"\x02\0\0\0\x06\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0"
        );
        let leader = server(Some((1, "127.0.0.1:9301")), true);
        assert_eq!(leader[..8], *b"\x03\0\0\0\x01\0\0\0");
        assert_eq!(leader[16..], *b"127.0.0.1:9301\0\0");
        let rows: Vec<_> =
            RowMessages::new(vec![column("n", None)], vec![vec![Value::Integer(42)]]).collect();
        let expected = b"\x05\0\0\0\x07\0\0\0\x01\0\0\0\0\0\0\0n\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x2a\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\xff";
        assert_eq!(rows, [expected]);
    }

    #[test]
    fn long_result_is_split_into_nonempty_messages() {
        let row = || vec![Value::Text("x".repeat(PART_BYTES / 2))];
        let parts = RowMessages::new(vec![column("x", None)], (0..5).map(|_| row()).collect());
        let ends: Vec<u8> = parts.map(|part| part[part.len() - 1]).collect();
        assert_eq!(ends, [0xee, 0xee, 0xff]);
        assert_eq!(RowMessages::new(vec![], vec![]).count(), 1);
    }

    #[test]
    fn declared_type_selects_time_and_boolean_types() {
        for (value, declared, expected) in [
            (Value::Integer(1), "DATETIME", code::UNIXTIME),
            (Value::Text(String::new()), "DATE", code::ISO8601),
            (Value::Integer(1), "BOOLEAN", code::BOOLEAN),
            (Value::Integer(2), "BOOLEAN", code::INTEGER),
            (Value::Real(1.0), "TIMESTAMP", code::FLOAT),
            (Value::Null, "BOOLEAN", code::NULL),
            (Value::Integer(1), "INTEGER", code::INTEGER),
        ] {
            assert_eq!(
                kind(&value, Some(declared)),
                expected,
                "{value:?} {declared}"
            );
        }
    }

    #[test]
    fn types_are_packed_into_nibbles_lowest_first() {
        let mut writer = Writer::new(7, 0);
        let columns: Vec<_> = (0..17).map(|_| column("x", None)).collect();
        let mut row = vec![Value::Null; 17];
        row[0] = Value::Integer(0);
        row[16] = Value::Real(0.0);
        write_row(&mut writer, &columns, &row);
        let bytes = writer.end();
        assert_eq!(
            bytes[8..24],
            [
                0x51, 0x55, 0x55, 0x55, 0x55, 0x55, 0x55, 0x55, 2, 0, 0, 0, 0, 0, 0, 0
            ]
        );
    }

    #[test]
    fn dump_contains_the_database_and_an_empty_wal() {
        let dump = dump("app", 4096).unwrap();
        let words = u32::from_le_bytes(dump.before[..4].try_into().unwrap());
        let body = dump.before.len() - 8 + 4096 + dump.after.len();
        assert_eq!(words as usize * 8, body);
        assert_eq!(dump.after, b"app-wal\0\0\0\0\0\0\0\0\0");
        assert!(super::dump("app", u64::MAX).is_none());
    }
}
