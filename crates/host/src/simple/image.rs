//! The encoding of a whole state, both in the checkpoint file and in a snapshot.
//!
//! | bytes | content |
//! | --- | --- |
//! | 1 | the version, 1 |
//! | 8, 8 | the term and the index of the last applied entry |
//! | a field (see `batch`) | `core`'s metadata |
//! | a field | the idempotency keys |
//! | the rest | the result of `SimpleMachine::snapshot` |
//! | 8 | xxh3 of all preceding bytes |

use super::batch::{put_field, take_field};
use super::error::SimpleError;
use bytes::{Buf, BufMut, Bytes};
use sqlrep_core::{AppliedState, EncodeTable, EntryId, KeyTable, LogIndex, Term};
use sqlrep_disk::File;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

const VERSION: u8 = 1;

/// The file that holds the durable image.
pub(super) const FILE: &str = "db/checkpoint";

/// An encoded state. Clones share the bytes.
#[derive(Clone)]
pub(super) struct Image {
    pub(super) end: AppliedState,
    pub(super) bytes: Bytes,
    /// The part of `bytes` that belongs to the user's state machine.
    pub(super) state: Bytes,
}

impl Image {
    /// Returns `None` before the first entry.
    pub(super) fn encode(end: AppliedState, state: &[u8]) -> Option<Self> {
        let (id, mut bytes) = (end.id?, vec![VERSION]);
        bytes.put_u64_le(id.term.0);
        bytes.put_u64_le(id.index.0);
        put_field(&mut bytes, &end.side);
        put_field(&mut bytes, &end.keys.bytes());
        let range = bytes.len()..bytes.len() + state.len();
        bytes.reserve_exact(state.len() + size_of::<u64>());
        bytes.put_slice(state);
        bytes.put_u64_le(xxh3_64(&bytes));
        let bytes = Bytes::from(bytes);
        let state = bytes.slice(range);
        Some(Self { end, bytes, state })
    }

    pub(super) fn read(file: &dyn File) -> Result<Self, SimpleError> {
        let damaged = || SimpleError::Damaged(FILE);
        let mut bytes = vec![0; usize::try_from(file.size()?).map_err(|_| damaged())?];
        file.read_exact_at(0, &mut bytes)?;
        let bytes = Bytes::from(bytes);
        let (content, sum) = bytes.split_last_chunk().ok_or_else(damaged)?;
        if xxh3_64(content) != u64::from_le_bytes(*sum) {
            return Err(damaged());
        }
        let mut state = bytes.slice_ref(content);
        let found = state.try_get_u8().map_err(|_| damaged())?;
        if found != VERSION {
            return Err(SimpleError::Format { what: FILE, found });
        }
        let end = take_header(&mut state).ok_or_else(damaged)?;
        Ok(Self { end, bytes, state })
    }
}

fn take_header(input: &mut Bytes) -> Option<AppliedState> {
    let term = Term(input.try_get_u64_le().ok()?);
    let index = LogIndex(input.try_get_u64_le().ok()?);
    // A slice would keep the whole image in memory.
    let side = Bytes::copy_from_slice(&take_field(input)?);
    let keys = Bytes::copy_from_slice(&take_field(input)?);
    let has_keys = !keys.is_empty();
    let encode: EncodeTable = Arc::new(move || Box::new(std::iter::once(keys.clone())));
    Some(AppliedState {
        id: Some(EntryId { term, index }),
        side,
        keys: KeyTable::new(has_keys.then_some(encode)),
    })
}
