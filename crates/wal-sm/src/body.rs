//! The body of a command: one part of a page set, and the replicated metadata after that set.
//!
//! | size | field |
//! | ---: | --- |
//! | 1 | format version: 2, or 3 if the set has events of the change feed |
//! | varint | timestamp of the set's last request, in milliseconds since the Unix epoch |
//! | varint | rowid of the last INSERT, zigzag-encoded |
//! | varint | number of rows changed by the last INSERT, UPDATE or DELETE |
//! | n | in format 3, a chunk of the events (see the `events` module) |
//! | rest | the part (see the `page_set` module) |

use crate::PageModeError;
use crate::error::malformed;
use crate::events::EventChunk;
use crate::page_set::bytes::{Reader, put_varint};
use bytes::Bytes;
use sqlrep_env::UnixMillis;
use sqlrep_sql::Counters;

const FORMAT: u8 = 2;
const FORMAT_WITH_EVENTS: u8 = 3;

/// A decoded command body. `part` shares the memory of the encoded body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Body {
    pub(crate) stamp: UnixMillis,
    pub(crate) counters: Counters,
    /// `None` if the leader didn't capture the set's changes.
    pub(crate) events: Option<EventChunk>,
    pub(crate) part: Bytes,
}

impl Body {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32 + self.part.len());
        out.push(match self.events {
            None => FORMAT,
            Some(_) => FORMAT_WITH_EVENTS,
        });
        put_varint(&mut out, self.stamp.0);
        put_varint(&mut out, zigzag(self.counters.last_insert_id));
        put_varint(&mut out, self.counters.rows_affected);
        if let Some(events) = &self.events {
            events.put(&mut out);
        }
        out.extend_from_slice(&self.part);
        out.into()
    }

    pub(crate) fn decode(body: &Bytes) -> Result<Self, PageModeError> {
        let mut reader = Reader::new(body);
        let format = reader.byte()?;
        if format != FORMAT && format != FORMAT_WITH_EVENTS {
            return Err(malformed(format!(
                "unsupported command format {format}; this release reads {FORMAT} and \
                 {FORMAT_WITH_EVENTS}"
            )));
        }
        Ok(Self {
            stamp: UnixMillis(reader.number()?),
            counters: Counters {
                last_insert_id: unzigzag(reader.number()?),
                rows_affected: reader.number()?,
            },
            events: match format {
                FORMAT => None,
                _ => Some(EventChunk::take(&mut reader, body)?),
            },
            part: body.slice_ref(reader.rest()),
        })
    }
}

/// Maps integers of small magnitude and either sign to small unsigned integers.
fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)).cast_unsigned()
}

fn unzigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Checks that the encoding of a page mode command is stable.
    #[test]
    fn encoding_is_stable() {
        let mut body = Body {
            stamp: UnixMillis(300),
            counters: Counters {
                last_insert_id: -1,
                rows_affected: 2,
            },
            events: None,
            part: Bytes::from_static(b"part"),
        };
        assert_eq!(body.encode()[..], *b"\x02\xac\x02\x01\x02part");
        body.events = Some(EventChunk::compress(Bytes::from_static(b"abc")));
        assert_eq!(body.encode()[..], *b"\x03\xac\x02\x01\x02\x03\x03abcpart");
    }

    proptest! {
        #[test]
        fn body_round_trips(
            stamp: u64,
            last_insert_id: i64,
            rows_affected: u64,
            events: Option<Vec<u8>>,
            part: Vec<u8>,
        ) {
            let counters = Counters { last_insert_id, rows_affected };
            let events = events.map(|events| EventChunk::compress(events.into()));
            let body = Body { stamp: UnixMillis(stamp), counters, events, part: part.into() };
            prop_assert_eq!(Body::decode(&body.encode()).unwrap(), body);
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(format in FORMAT..=3, bytes: Vec<u8>) {
            if let Ok(body) = Body::decode(&[&[format][..], &bytes].concat().into()) {
                prop_assert!(body.part.len() < bytes.len());
            }
        }
    }
}
