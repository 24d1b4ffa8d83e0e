//! A connection through dqlite's protocol.

use super::script::{Connection, Failure, Outcome, Output, Statement};
use crate::clients::dqlite::{Client, EXEC_SQL, QUERY_SQL, text};
use rusqlite::types::Value;

const FAILURE: u8 = 0;
const RESULT: u8 = 6;
const ROWS: u8 = 7;

const INTEGER: u8 = 1;
const FLOAT: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;
const NULL: u8 = 5;

/// The marker after the last row.
const DONE: [u8; 8] = [0xff; 8];

impl Connection for Client {
    fn execute(&mut self, statement: &Statement) -> Outcome {
        let kind = if statement.returns_rows() {
            QUERY_SQL
        } else {
            EXEC_SQL
        };
        send(self, kind, statement)
    }

    fn sequence(&mut self, sql: &str) -> Result<(), Failure> {
        send(self, EXEC_SQL, &Statement::new(sql)).map(drop)
    }

    fn is_autocommit(&mut self) -> Option<bool> {
        None
    }

    /// The protocol has no request that closes a connection, and the next step could overtake the
    /// rollback that follows a disconnect.
    fn close(&mut self) {
        if let Err(failure) = self.sequence("ROLLBACK") {
            assert!(failure.message.contains("no transaction"), "{failure:?}");
        }
    }
}

fn send(client: &mut Client, kind: u8, statement: &Statement) -> Outcome {
    let body = [
        vec![0; 8],
        text(&statement.sql),
        encode(&statement.arguments),
    ]
    .concat();
    let response = client.round_trip(kind, &body);
    let mut body = Reader(&response[1..]);
    match response[0] {
        FAILURE => Err(Failure {
            code: Some(body.word().cast_signed()),
            message: body.text(),
        }),
        RESULT => Ok(Output {
            rowid: Some(body.word().cast_signed()),
            changes: Some(body.word()),
            ..Output::default()
        }),
        ROWS => Ok(body.rows()),
        other => panic!("unexpected response type {other}"),
    }
}

fn padded(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.resize(bytes.len().next_multiple_of(8), 0);
    bytes
}

fn encode(arguments: &[Value]) -> Vec<u8> {
    if arguments.is_empty() {
        return Vec::new();
    }
    let mut header = vec![u8::try_from(arguments.len()).unwrap()];
    let mut values = Vec::new();
    for argument in arguments {
        let (kind, bytes) = match argument {
            Value::Null => (NULL, vec![0; 8]),
            Value::Integer(number) => (INTEGER, number.to_le_bytes().to_vec()),
            Value::Real(number) => (FLOAT, number.to_le_bytes().to_vec()),
            Value::Text(string) => (TEXT, text(string)),
            Value::Blob(bytes) => (
                BLOB,
                [&(bytes.len() as u64).to_le_bytes()[..], bytes].concat(),
            ),
        };
        header.push(kind);
        values.extend(padded(bytes));
    }
    [padded(header), values].concat()
}

/// The unread part of a response.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Reads `count` bytes and their padding.
    fn bytes(&mut self, count: usize) -> &'a [u8] {
        let (bytes, rest) = self.0.split_at(count.next_multiple_of(8));
        self.0 = rest;
        &bytes[..count]
    }

    fn word(&mut self) -> u64 {
        u64::from_le_bytes(self.bytes(8).try_into().unwrap())
    }

    fn text(&mut self) -> String {
        let length = self.0.iter().position(|byte| *byte == 0).unwrap();
        String::from_utf8(self.bytes(length + 1)[..length].to_vec()).unwrap()
    }

    fn value(&mut self, kind: u8) -> Value {
        if kind == TEXT {
            return Value::Text(self.text());
        }
        let word = self.word();
        match kind {
            INTEGER => Value::Integer(word.cast_signed()),
            FLOAT => Value::Real(f64::from_bits(word)),
            BLOB => Value::Blob(self.bytes(word.try_into().unwrap()).to_vec()),
            NULL => Value::Null,
            other => panic!("unexpected value type {other}"),
        }
    }

    /// Reads rows that fit in one message.
    fn rows(&mut self) -> Output {
        let columns: Vec<String> = (0..self.word()).map(|_| self.text()).collect();
        let mut rows = Vec::new();
        while self.0 != DONE {
            let kinds = self.bytes(columns.len().div_ceil(2));
            let value = |at: usize| self.value((kinds[at / 2] >> (at % 2 * 4)) & 0xf);
            rows.push((0..columns.len()).map(value).collect());
        }
        Output {
            columns: Some(columns),
            rows,
            ..Output::default()
        }
    }
}
