//! The encoding that both modes use for messages and stored values: a format byte, followed by the
//! value in bincode's standard configuration.
//!
//! Decoding is bounded. Input above the size limit and trailing bytes are rejected. A length field
//! can never cause an allocation above [`CLAIMED_BYTES_MAX`], or [`CLAIMED_BYTES_LONG`] for long
//! messages. In the worst case, a value that consists of many empty elements takes 32 times its
//! encoded size in memory.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

const FORMAT: u8 = 1;

/// Maximum amount of memory that decoding a message may claim.
///
/// bincode counts the in-memory size of values rather than their encoded size. For example, an
/// integer that is encoded in one byte counts as eight. Even a maximum-size entry body that
/// consists of the smallest values must stay below this limit, or every node would reject an entry
/// that the leader has proposed.
pub const CLAIMED_BYTES_MAX: usize = 256 << 20;

/// Replaces [`CLAIMED_BYTES_MAX`] for messages longer than 16 MiB.
pub const CLAIMED_BYTES_LONG: usize = 3 << 30;

/// Messages up to this size use the lower limit, so that a small input cannot claim much memory.
const SHORT_BYTES_MAX: usize = 16 << 20;

/// Encodes `value`.
///
/// # Panics
///
/// Panics if bincode cannot serialize `value`, for example a sequence of unknown length. That is a
/// bug in the caller.
#[must_use]
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    encode_in(FORMAT, value)
}

/// Like [`encode`], but with the given format byte.
///
/// # Panics
///
/// See [`encode`].
#[must_use]
pub fn encode_in<T: Serialize>(format: u8, value: &T) -> Bytes {
    let mut out = vec![format];
    bincode::serde::encode_into_std_write(value, &mut out, bincode::config::standard())
        .expect("encoding plain data into a Vec cannot fail");
    out.into()
}

/// Decodes a value that occupies all of `bytes`.
///
/// # Errors
///
/// Returns a description of why the input is invalid.
pub fn decode<T: DeserializeOwned, const BYTES_MAX: usize>(bytes: &[u8]) -> Result<T, String> {
    Ok(decode_in::<_, BYTES_MAX>(FORMAT, bytes)?.1)
}

/// Like [`decode`], but accepts every format up to `newest` and also returns the format. The value
/// must have the same layout in all of these formats.
///
/// # Errors
///
/// Returns a description of why the input is invalid.
pub fn decode_in<T: DeserializeOwned, const BYTES_MAX: usize>(
    newest: u8,
    bytes: &[u8],
) -> Result<(u8, T), String> {
    if bytes.len() > BYTES_MAX {
        return Err(format!(
            "message of {} bytes exceeds the limit of {BYTES_MAX}",
            bytes.len()
        ));
    }
    let (format, rest) = match bytes {
        [format, rest @ ..] if (FORMAT..=newest).contains(format) => (*format, rest),
        [format, ..] => {
            return Err(format!(
                "unsupported format {format}; this release reads {newest}"
            ));
        }
        [] => return Err("message is empty".to_owned()),
    };
    let standard = bincode::config::standard();
    let decoded = if rest.len() <= SHORT_BYTES_MAX {
        bincode::serde::decode_from_slice(rest, standard.with_limit::<CLAIMED_BYTES_MAX>())
    } else {
        bincode::serde::decode_from_slice(rest, standard.with_limit::<CLAIMED_BYTES_LONG>())
    };
    let (value, read) = decoded.map_err(|error| error.to_string())?;
    match rest.len() - read {
        0 => Ok((format, value)),
        left => Err(format!("{left} trailing bytes after the value")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_sql::{Outcome, Reply, Request, Rows, SqlError, Value, Written};
    use std::time::Duration;

    #[test]
    fn oversized_input_and_trailing_bytes_are_rejected() {
        let bytes = encode(&vec![7u64; 10]);
        assert_eq!(decode::<Vec<u64>, 100>(&bytes).unwrap(), [7; 10]);
        assert!(
            decode::<Vec<u64>, 10>(&bytes)
                .unwrap_err()
                .contains("limit")
        );
        let longer = [&bytes[..], &[0]].concat();
        assert!(
            decode::<Vec<u64>, 100>(&longer)
                .unwrap_err()
                .contains("trailing bytes")
        );
        assert!(decode::<Vec<u64>, 100>(&[]).unwrap_err().contains("empty"));
        assert!(
            decode::<Vec<u64>, 100>(&[2, 0])
                .unwrap_err()
                .contains("format 2")
        );
    }

    /// Checks that the reply encoding is stable.
    #[test]
    fn reply_encoding_is_stable() {
        let took = Duration::new(1, 2);
        let written = Written {
            last_insert_id: -1,
            rows_affected: 2,
            took,
        };
        let rows = Rows {
            columns: vec!["a".to_owned()],
            types: vec![Some("b".to_owned())],
            tables: Some(vec![None]),
            values: vec![vec![Value::Integer(3)]],
            took,
        };
        let failed = SqlError {
            code: 19,
            message: "no".to_owned(),
        };
        let outcomes = vec![
            Outcome::Written(written),
            Outcome::Rows(rows),
            Outcome::Failed(failed),
        ];
        let expected = b"\x01\x03\0\x01\x02\x01\x02\x01\x01\x01a\x01\x01\x01b\x01\x01\0\x01\x01\x01\x06\x01\x02\x02\x26\x02no";
        assert_eq!(encode(&Reply { outcomes })[..], *expected);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let bytes = [&[FORMAT][..], &bytes].concat();
            if let Ok(request) = decode::<Request, 1000>(&bytes) {
                prop_assert!(request.statements.len() <= bytes.len());
            }
            if let Ok(reply) = decode::<Reply, 1000>(&bytes) {
                prop_assert!(reply.outcomes.len() <= bytes.len());
            }
        }
    }
}
