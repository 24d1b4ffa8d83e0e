//! The events of the change feed that travel with a page set (safety rule 47: change capture).
//!
//! The encoded list of a set's events is divided into one chunk per part. The first bytes fill the
//! space that the images leave in the last part that has pages, and the rest follows in additional
//! parts without pages. A part is therefore no larger than without events.
//!
//! | size | field of a chunk |
//! | ---: | --- |
//! | varint | length of the chunk |
//! | varint | stored length; if it is less, the chunk is compressed as an LZ4 block |
//! | n | the stored bytes |

use crate::page_set::bytes::{Reader, put_length};
use crate::{PART_IMAGE_BYTES_MAX, PageModeError};
use bytes::Bytes;
use lz4_flex::block::{compress, decompress_into};
use sqlrep_changes::{GapReason, Item};
use sqlrep_state_machine::ENTRY_EVENT_BYTES_MAX;

/// Minimum length of a chunk that is worth compressing.
const COMPRESS_BYTES_MIN: usize = 256;

/// Maximum length of a set's encoded events: the transactions, and their framing.
const LIST_BYTES_MAX: usize = 2 * ENTRY_EVENT_BYTES_MAX;

/// The share of a page set's events in one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventChunk {
    length: usize,
    stored: Bytes,
}

impl EventChunk {
    pub(crate) fn compress(plain: Bytes) -> Self {
        let length = plain.len();
        let block = (length >= COMPRESS_BYTES_MIN).then(|| compress(&plain));
        let shorter = block.filter(|block| block.len() < length);
        let stored = shorter.map_or(plain, Bytes::from);
        Self { length, stored }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_length(out, self.length);
        put_length(out, self.stored.len());
        out.extend_from_slice(&self.stored);
    }

    /// Reads a chunk. `body` is the buffer that `reader` reads from.
    pub(crate) fn take(reader: &mut Reader<'_>, body: &Bytes) -> Result<Self, PageModeError> {
        let length = reader.length(PART_IMAGE_BYTES_MAX)?;
        let stored = reader.length(length)?;
        let stored = body.slice_ref(reader.bytes(stored)?);
        Ok(Self { length, stored })
    }
}

/// Encodes `items`, and returns the uncompressed chunk of every part. `page_parts` parts have
/// pages, the last of which has `room` bytes left. An additional part holds `bytes_max` bytes.
pub(crate) fn split(
    items: &[Item],
    page_parts: usize,
    room: usize,
    bytes_max: usize,
) -> Vec<Bytes> {
    let mut list = Vec::new();
    Item::encode_all(items, &mut list);
    let mut rest = Bytes::from(list);
    let mut chunks = vec![Bytes::new(); page_parts - 1];
    chunks.push(rest.split_to(room.min(rest.len())));
    while !rest.is_empty() {
        chunks.push(rest.split_to(bytes_max.min(rest.len())));
    }
    chunks
}

/// Returns the events in the chunks of a complete set. Malformed events are a gap, because they
/// must not keep the set's pages from being applied.
pub(crate) fn join(chunks: &[EventChunk]) -> Vec<Item> {
    decode(chunks).unwrap_or_else(|| vec![Item::Gap(GapReason::CaptureFailed)])
}

fn decode(chunks: &[EventChunk]) -> Option<Vec<Item>> {
    let length: usize = chunks.iter().map(|chunk| chunk.length).sum();
    let mut list = (length <= LIST_BYTES_MAX).then(|| vec![0; length])?;
    let mut rest = &mut list[..];
    for EventChunk { length, stored } in chunks {
        let plain = rest.split_off_mut(..*length)?;
        if stored.len() == *length {
            plain.copy_from_slice(stored);
        } else if decompress_into(stored, plain).ok()? != *length {
            return None;
        }
    }
    Item::decode_all(&list.into()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn malformed_events_are_a_gap() {
        let chunk = |length, stored| EventChunk {
            length,
            stored: Bytes::from_static(stored),
        };
        let too_many = vec![chunk(PART_IMAGE_BYTES_MAX, b""); 33];
        for chunks in [vec![chunk(2, b"\x01\x01")], vec![chunk(9, b"x")], too_many] {
            assert_eq!(join(&chunks), [Item::Gap(GapReason::CaptureFailed)]);
        }
    }

    proptest! {
        #[test]
        fn chunks_fit_their_parts_and_round_trip(
            sizes in proptest::collection::vec(0..3000_usize, 0..5),
            page_parts in 1..4_usize,
            room in 0..1000_usize,
        ) {
            let item = |size: &usize| Item::Transaction(vec![7; *size].into());
            let items: Vec<Item> = sizes.iter().map(item).collect();
            let chunks = split(&items, page_parts, room, 1000);
            prop_assert!(chunks[..page_parts - 1].iter().all(Bytes::is_empty));
            prop_assert!(chunks[page_parts - 1].len() <= room);
            prop_assert!(chunks.iter().all(|chunk| chunk.len() <= 1000));
            let chunks: Vec<_> = chunks.into_iter().map(EventChunk::compress).collect();
            prop_assert_eq!(join(&chunks), items);
        }
    }
}
