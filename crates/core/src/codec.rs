//! Serialization of this crate's types: a format byte, then the value in bincode's variable-length
//! encoding.
//!
//! Entries, metadata, frames and forwarded requests all use this module, and no other module uses
//! bincode directly. Decoding is bounded: an encoded length never causes an allocation above
//! [`DECODED_BYTES_MAX`] ([`DECODED_BYTES_LONG`] for a longer frame), and trailing bytes are
//! rejected. Decoded values are not validated here.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

/// Format version, written as the first byte. Any other version is rejected.
pub(crate) const FORMAT: u8 = 1;

/// Allocation limit for decoding an input of at most this size.
pub(crate) const DECODED_BYTES_MAX: usize = 64 << 20;

/// Allocation limit for decoding an input larger than [`DECODED_BYTES_MAX`]. It equals the largest
/// frame size of any [`Lane`](crate::Lane).
pub(crate) const DECODED_BYTES_LONG: usize = 320 << 20;

/// An error that occurs while decoding bytes from a peer or from the log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CodecError {
    #[error("missing format byte")]
    Empty,
    #[error("unsupported format {0}: this release supports format {FORMAT}")]
    Format(u8),
    #[error("malformed: {0}")]
    Malformed(#[from] bincode::error::DecodeError),
    #[error("{0} trailing bytes after the value")]
    Trailing(usize),
    #[error("{0}")]
    Meaning(String),
}

impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Bytes {
    encode_with_body(value, &[])
}

/// Encodes `value` and appends `body`. Decode the result with [`decode_prefix`].
pub(crate) fn encode_with_body<T: Serialize>(value: &T, body: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(64 + body.len());
    bytes.push(FORMAT);
    append(&mut bytes, value);
    bytes.extend_from_slice(body);
    bytes.into()
}

/// Appends `value` without a format byte, for a sequence of values that share one format byte.
pub(crate) fn append<T: Serialize>(bytes: &mut Vec<u8>, value: &T) {
    bincode::serde::encode_into_std_write(value, bytes, bincode::config::standard())
        .expect("encoding this crate's types into a Vec cannot fail");
}

/// Decodes a value that occupies all of `bytes`.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, read) = decode_prefix(bytes)?;
    match bytes.len() - read {
        0 => Ok(value),
        left => Err(CodecError::Trailing(left)),
    }
}

/// Decodes a value from the start of `bytes`. Returns the value and the number of bytes consumed.
pub(crate) fn decode_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let (&format, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
    if format != FORMAT {
        return Err(CodecError::Format(format));
    }
    let (value, read) = read(rest)?;
    Ok((value, read + 1))
}

/// Decodes a value written by [`append`]. Returns the value and the number of bytes consumed.
pub(crate) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let standard = bincode::config::standard();
    Ok(if bytes.len() <= DECODED_BYTES_MAX {
        bincode::serde::decode_from_slice(bytes, standard.with_limit::<DECODED_BYTES_MAX>())?
    } else {
        bincode::serde::decode_from_slice(bytes, standard.with_limit::<DECODED_BYTES_LONG>())?
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Entry, EntryId, LogIndex, Payload, Term};
    use proptest::prelude::*;

    fn entry(bytes: Vec<u8>) -> Entry {
        let id = EntryId {
            term: Term(3),
            index: LogIndex(7),
        };
        Entry {
            id,
            payload: Payload::Command(bytes.into()),
        }
    }

    #[test]
    fn each_kind_of_malformed_input_has_its_own_error() {
        let good = encode(&entry(vec![1, 2, 3]));
        assert!(matches!(decode::<Entry>(&[]), Err(CodecError::Empty)));
        let mut other = good.to_vec();
        other[0] = 9;
        assert!(matches!(
            decode::<Entry>(&other),
            Err(CodecError::Format(9))
        ));
        let mut longer = good.to_vec();
        longer.push(0);
        assert!(matches!(
            decode::<Entry>(&longer),
            Err(CodecError::Trailing(1))
        ));
        assert!(matches!(
            decode::<Entry>(&good[..good.len() - 1]),
            Err(CodecError::Malformed(_))
        ));
    }

    #[test]
    fn oversized_length_is_rejected_before_allocation() {
        // A byte string that claims a length of 2^62. Bincode encodes that length as 253 followed
        // by eight bytes.
        let mut bytes = vec![FORMAT, 253];
        bytes.extend_from_slice(&(1u64 << 62).to_le_bytes());
        assert!(matches!(
            decode::<Bytes>(&bytes),
            Err(CodecError::Malformed(_))
        ));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]

        #[test]
        fn encoding_round_trips(body in proptest::collection::vec(any::<u8>(), 0..300)) {
            let value = entry(body.clone());
            prop_assert_eq!(decode::<Entry>(&encode(&value)).unwrap(), value);
            let framed = encode_with_body(&7u64, &body);
            let (number, read) = decode_prefix::<u64>(&framed).unwrap();
            prop_assert_eq!((number, &framed[read..]), (7, &body[..]));
        }

        #[test]
        fn arbitrary_input_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _decoded = decode::<Entry>(&bytes);
        }
    }
}
