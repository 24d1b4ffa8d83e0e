//! The record of a session's results, which lets every node validate the transaction at commit
//! (safety rule 41: sessions).
//!
//! A session runs its statements on a private writer, on a version that may be out of date by the
//! time it commits. Its COMMIT becomes a request that contains all statements, the time and random
//! seed of each, and a digest of their results. If replaying the request produces the same digest,
//! the transaction is equivalent to one that ran at this position in the log.
//!
//! The replay itself is in `writer::replay`.
//!
//! The digest covers these bytes for the result of each SQL text. Integers are little-endian, and a
//! text or BLOB begins with its length in 8 bytes.
//!
//! ```text
//! no statement  0
//! written       1, last insert id (i64), rows affected (u64)
//! rows          2, number of columns (u64), their names, their declared types (0, or 1 and a
//!               text), number of rows (u64), the values row by row
//! failed        3, extended result code (i32), message
//! value         0, NULL | 1 and an i64 | 2 and the bits of an f64 | 3 and TEXT | 4 and a BLOB
//! ```

use crate::{ExecutionContext, Outcome, Rows, SqlError, Value, Written};
use serde::{Deserialize, Serialize};
use sqlrep_env::UnixMillis;
use std::fmt;
use xxhash_rust::xxh3::Xxh3;

/// The data needed to replay and validate a session's transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replay {
    /// The execution context of each statement in the request.
    pub scenes: Vec<ReplayContext>,
    /// The result of [`Digest::finish`] over the outcomes of the statements.
    pub digest: [u8; 16],
}

/// The current time and random seed with which a statement ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "ReplayScene")]
pub struct ReplayContext {
    /// Milliseconds since the Unix epoch.
    pub stamp_unix_ms: u64,
    /// The seed of `random()` and `randomblob()`.
    pub seed: u64,
}

impl From<ExecutionContext> for ReplayContext {
    fn from(context: ExecutionContext) -> Self {
        Self {
            stamp_unix_ms: context.now.0,
            seed: context.seed,
        }
    }
}

impl From<ReplayContext> for ExecutionContext {
    fn from(context: ReplayContext) -> Self {
        Self {
            now: UnixMillis(context.stamp_unix_ms),
            seed: context.seed,
        }
    }
}

/// A digest of statement outcomes: XXH3-128 over a canonical, unambiguous encoding. Execution times
/// and the source tables of columns are excluded.
#[derive(Clone, Default)]
pub struct Digest(Xxh3);

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({:032x})", self.0.digest128())
    }
}

impl Digest {
    /// Adds the outcome of the next SQL text. `None` means that the text contained no statement.
    pub fn add(&mut self, outcome: Option<&Outcome>) {
        match outcome {
            None => self.byte(0),
            Some(Outcome::Written(written)) => self.written(written),
            Some(Outcome::Rows(rows)) => self.rows(rows),
            Some(Outcome::Failed(error)) => self.failed(error),
        }
    }

    /// Returns the digest of all added outcomes, in little-endian byte order.
    #[must_use]
    pub fn finish(&self) -> [u8; 16] {
        self.0.digest128().to_le_bytes()
    }

    fn byte(&mut self, byte: u8) {
        self.0.update(&[byte]);
    }

    fn number(&mut self, number: u64) {
        self.0.update(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(u64::try_from(bytes.len()).expect("a length fits in 64 bits"));
        self.0.update(bytes);
    }

    fn written(&mut self, written: &Written) {
        self.byte(1);
        self.number(written.last_insert_id.cast_unsigned());
        self.number(written.rows_affected);
    }

    fn rows(&mut self, rows: &Rows) {
        self.byte(2);
        self.number(rows.columns.len() as u64);
        for column in &rows.columns {
            self.bytes(column.as_bytes());
        }
        for declared in &rows.types {
            self.byte(u8::from(declared.is_some()));
            if let Some(declared) = declared {
                self.bytes(declared.as_bytes());
            }
        }
        self.number(rows.values.len() as u64);
        for value in rows.values.iter().flatten() {
            self.value(value);
        }
    }

    fn value(&mut self, value: &Value) {
        match value {
            Value::Null => self.byte(0),
            Value::Integer(integer) => {
                self.byte(1);
                self.number(integer.cast_unsigned());
            }
            Value::Real(real) => {
                self.byte(2);
                self.number(real.to_bits());
            }
            Value::Text(text) => {
                self.byte(3);
                self.bytes(text.as_bytes());
            }
            Value::Blob(bytes) => {
                self.byte(4);
                self.bytes(bytes);
            }
        }
    }

    fn failed(&mut self, error: &SqlError) {
        self.byte(3);
        self.0.update(&error.code.to_le_bytes());
        self.bytes(error.message.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    fn digest(outcomes: &[Option<Outcome>]) -> [u8; 16] {
        let mut digest = Digest::default();
        for outcome in outcomes {
            digest.add(outcome.as_ref());
        }
        digest.finish()
    }

    fn rows(columns: &[&str], values: Vec<Vec<Value>>) -> Outcome {
        Outcome::Rows(Rows {
            columns: columns.iter().map(|&name| name.to_owned()).collect(),
            types: vec![None; columns.len()],
            values,
            ..Rows::default()
        })
    }

    fn written(last_insert_id: i64, rows_affected: u64) -> Outcome {
        Outcome::Written(Written {
            last_insert_id,
            rows_affected,
            took: Duration::from_millis(rows_affected),
        })
    }

    /// Checks that the hashed bytes of a session's digest are stable.
    #[test]
    fn encoding_is_stable() {
        let mut table = rows(
            &["a"],
            vec![
                vec![Value::Null],
                vec![Value::Integer(-1)],
                vec![Value::Real(1.0)],
                vec![Value::Text("t".to_owned())],
                vec![Value::Blob(vec![9])],
            ],
        );
        if let Outcome::Rows(rows) = &mut table {
            rows.types = vec![Some("x".to_owned())];
        }
        let failed = Outcome::Failed(SqlError {
            code: 19,
            message: "no".to_owned(),
        });
        let bytes = b"\x00\
            \x01\xff\xff\xff\xff\xff\xff\xff\xff\x02\0\0\0\0\0\0\0\
            \x02\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0a\x01\x01\0\0\0\0\0\0\0x\x05\0\0\0\0\0\0\0\
            \0\
            \x01\xff\xff\xff\xff\xff\xff\xff\xff\
            \x02\0\0\0\0\0\0\xf0\x3f\
            \x03\x01\0\0\0\0\0\0\0t\
            \x04\x01\0\0\0\0\0\0\0\x09\
            \x03\x13\0\0\0\x02\0\0\0\0\0\0\0no";
        let found = digest(&[None, Some(written(-1, 2)), Some(table), Some(failed)]);
        assert_eq!(found, xxhash_rust::xxh3::xxh3_128(bytes).to_le_bytes());
    }

    #[test]
    fn execution_time_does_not_affect_the_digest() {
        let slow = |took| {
            let mut outcome = written(1, 1);
            if let Outcome::Written(written) = &mut outcome {
                written.took = Duration::from_secs(took);
            }
            digest(&[Some(outcome)])
        };
        assert_eq!(slow(1), slow(2));
    }

    /// Every difference that a client can see changes the digest: value boundaries, storage classes
    /// and the number of outcomes.
    #[test]
    fn different_outcomes_have_different_digests() {
        let text = |text: &str| Value::Text(text.to_owned());
        let cases = [
            vec![],
            vec![None],
            vec![None, None],
            vec![Some(written(1, 2))],
            vec![Some(written(2, 1))],
            vec![Some(rows(&["a"], vec![]))],
            vec![Some(rows(&["a"], vec![vec![Value::Null]]))],
            vec![Some(rows(&["a"], vec![vec![Value::Integer(0)]]))],
            vec![Some(rows(&["a"], vec![vec![Value::Real(0.0)]]))],
            vec![Some(rows(&["a"], vec![vec![Value::Real(-0.0)]]))],
            vec![Some(rows(&["a"], vec![vec![Value::Blob(vec![b'x'])]]))],
            vec![Some(rows(&["a"], vec![vec![text("x")]]))],
            vec![Some(rows(&["a", "b"], vec![vec![text("x"), text("yz")]]))],
            vec![Some(rows(&["a", "b"], vec![vec![text("xy"), text("z")]]))],
            vec![Some(rows(&["ab", ""], vec![vec![text("xy"), text("z")]]))],
        ];
        let digests: std::collections::BTreeSet<_> =
            cases.iter().map(|outcomes| digest(outcomes)).collect();
        assert_eq!(digests.len(), cases.len());
    }

    proptest! {
        #[test]
        fn execution_context_round_trips(stamp_unix_ms: u64, seed: u64) {
            let context = ReplayContext { stamp_unix_ms, seed };
            prop_assert_eq!(ReplayContext::from(ExecutionContext::from(context)), context);
        }
    }
}
