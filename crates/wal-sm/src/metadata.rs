//! Page mode's replicated metadata, which is stored alongside the pages.
//!
//! | offset | size | field, little-endian |
//! | ---: | ---: | --- |
//! | 0 | 1 | format version, 2; statement mode uses 1 |
//! | 1 | 8 | last timestamp, in milliseconds since the Unix epoch |
//! | 9 | 8 | rowid of the last INSERT on the database's writer |
//! | 17 | 8 | number of rows changed by the last INSERT, UPDATE or DELETE |
//! | 25 | 4 × 8 | the tail: term, node, epoch, sequence; absent before the first page set |
//!
//! The metadata is empty before the first entry.

use crate::{PageModeError, Tail};
use bytes::{BufMut, Bytes, BytesMut};
use sqlrep_core::{NodeId, OutOfRange, Term};
use sqlrep_env::UnixMillis;
use sqlrep_sql::Counters;
use sqlrep_state_machine::split_mode_metadata;

const FORMAT: u8 = 2;

/// The replicated state, other than pages, that the next entry starts from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Metadata {
    pub(crate) last_stamp: UnixMillis,
    pub(crate) counters: Counters,
    /// The last accepted page set (safety rule 22: page set order).
    pub(crate) tail: Option<Tail>,
}

impl Metadata {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(57);
        out.put_u8(FORMAT);
        out.put_u64_le(self.last_stamp.0);
        out.put_i64_le(self.counters.last_insert_id);
        out.put_u64_le(self.counters.rows_affected);
        if let Some(tail) = &self.tail {
            out.put_u64_le(tail.term.0);
            out.put_u64_le(tail.node.into());
            out.put_u64_le(tail.epoch);
            out.put_u64_le(tail.sequence);
        }
        out.freeze()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, PageModeError> {
        let rest = match split_mode_metadata(bytes).1 {
            [] => return Ok(Self::default()),
            [FORMAT, rest @ ..] => rest,
            [format, ..] => {
                let what = format!("unsupported format {format}; this release reads {FORMAT}");
                return Err(PageModeError::Side { what });
            }
        };
        let (words, odd) = rest.as_chunks::<8>();
        let word = |at: usize| u64::from_le_bytes(words[at]);
        let tail = match (words.len(), odd) {
            (3, []) => None,
            (7, []) => Some(tail([word(3), word(4), word(5), word(6)])?),
            _ => {
                let what = format!("invalid length of {} bytes", bytes.len());
                return Err(PageModeError::Side { what });
            }
        };
        Ok(Self {
            last_stamp: UnixMillis(word(0)),
            counters: Counters {
                last_insert_id: word(1).cast_signed(),
                rows_affected: word(2),
            },
            tail,
        })
    }
}

fn tail([term, node, epoch, sequence]: [u64; 4]) -> Result<Tail, PageModeError> {
    let range = |error: OutOfRange| PageModeError::Side {
        what: error.to_string(),
    };
    Ok(Tail {
        term: Term::try_from(term).map_err(range)?,
        node: NodeId::try_from(node).map_err(range)?,
        epoch,
        sequence,
    })
}

/// Returns the last timestamp recorded in a version's page mode metadata.
///
/// # Errors
///
/// Fails if this release cannot decode the metadata.
pub fn last_stamp(metadata: &[u8]) -> Result<UnixMillis, PageModeError> {
    Ok(Metadata::decode(metadata)?.last_stamp)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Checks that the encoding of page mode's metadata is stable.
    #[test]
    fn encoding_is_stable() {
        let metadata = Metadata {
            last_stamp: UnixMillis(1),
            counters: Counters {
                last_insert_id: -2,
                rows_affected: 3,
            },
            tail: None,
        };
        let header = b"\x02\x01\0\0\0\0\0\0\0\xfe\xff\xff\xff\xff\xff\xff\xff\x03\0\0\0\0\0\0\0";
        assert_eq!(metadata.encode()[..], *header);
        let tail = tail([4, 5, 6, 7]).ok();
        let tailed = b"\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0";
        let expected = [&header[..], tailed].concat();
        assert_eq!(Metadata { tail, ..metadata }.encode()[..], expected);
    }

    proptest! {
        #[test]
        fn metadata_round_trips(
            last_stamp: u64,
            last_insert_id: i64,
            rows_affected: u64,
            numbers: Option<[u32; 4]>,
        ) {
            let tail = numbers.map(|numbers| tail(numbers.map(u64::from)).unwrap());
            let counters = Counters { last_insert_id, rows_affected };
            let metadata = Metadata { last_stamp: UnixMillis(last_stamp), counters, tail };
            prop_assert_eq!(Metadata::decode(&metadata.encode()).unwrap(), metadata);
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..70),
        ) {
            let bytes = [&[FORMAT][..], &bytes].concat();
            prop_assert_eq!(Metadata::decode(&bytes).is_ok_and(|metadata| metadata.encode() == bytes), [25, 57].contains(&bytes.len()) && Metadata::decode(&bytes).is_ok());
        }
    }
}
