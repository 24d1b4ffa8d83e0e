//! An in-memory snapshot, which can be both sent and received in chunks.
//!
//! If there are idempotency keys, they follow the state, and a footer follows them. Releases up to
//! 0.1.5 take all bytes for the state, so a receiver that doesn't greet gets no keys.
//!
//! ```text
//! state, keys, length of the state (8 bytes), XXH3-128 of the state (16 bytes)
//! ```
//!
//! The hash is seeded with the length of the keys. Both numbers are little-endian.

use crate::{AppliedState, KeyTable, MachineError, SnapshotSink, SnapshotSource};
use bytes::Bytes;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_128_with_seed;

const GREETING: &[u8] = b"keys";

const FOOTER_BYTES: usize = 24;

/// The maximum chunk size that [`SnapshotSource`] allows.
const CHUNK_BYTES: usize = 256 << 10;

/// A snapshot that holds the entire serialized state in memory.
#[derive(Clone, Debug, Default)]
pub struct MemorySnapshot {
    /// The applied state that the snapshot contains.
    pub end: AppliedState,
    /// The serialized state, or the part received so far.
    pub bytes: Vec<u8>,
    /// Number of bytes sent so far.
    pub sent: usize,
}

/// Returns the length of the state, and a hash that tells a footer from the end of a state.
fn footer(state: &[u8], keys: &[u8]) -> Vec<u8> {
    let hash = xxh3_128_with_seed(state, keys.len() as u64);
    [&(state.len() as u64).to_le_bytes()[..], &hash.to_le_bytes()].concat()
}

/// Returns the state and the keys, or `None` if there is only a state.
fn split(received: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, found) = received.split_last_chunk::<FOOTER_BYTES>()?;
    let length = usize::try_from(u64::from_le_bytes(*found.first_chunk()?)).ok()?;
    let (state, keys) = rest.split_at_checked(length)?;
    (footer(state, keys) == found).then_some((state, keys))
}

fn table_of(keys: Bytes) -> KeyTable {
    KeyTable::new(Some(Arc::new(move || {
        Box::new(std::iter::once(keys.clone()))
    })))
}

impl MemorySnapshot {
    /// Returns the encoded keys. Only the first call encodes a large table.
    fn keys(&mut self) -> Bytes {
        let table = &self.end.keys;
        let parts = table.encoder().into_iter().chain(table.tail());
        let keys = match &Vec::from_iter(parts.flat_map(|encode| encode()))[..] {
            [] => return Bytes::new(),
            [only] => only.clone(),
            chunks => chunks.concat().into(),
        };
        self.end.keys = table_of(keys.clone());
        keys
    }
}

impl SnapshotSource for MemorySnapshot {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn next(&mut self) -> Result<Option<Bytes>, MachineError> {
        let keys = self.keys();
        let first = |rest: &[u8]| Bytes::copy_from_slice(&rest[..rest.len().min(CHUNK_BYTES)]);
        let chunk = match self.sent.checked_sub(self.bytes.len()) {
            None => first(&self.bytes[self.sent..]),
            Some(sent) if sent < keys.len() => first(&keys[sent..]),
            Some(sent) if sent == keys.len() && sent > 0 => footer(&self.bytes, &keys).into(),
            Some(_) => return Ok(None),
        };
        self.sent += chunk.len();
        Ok(Some(chunk))
    }

    fn seek(&mut self, mut chunks: u64) -> Result<(), MachineError> {
        self.sent = 0;
        while chunks > 0 && self.next()?.is_some() {
            chunks -= 1;
        }
        Ok(())
    }

    fn offered(&mut self, offer: &[u8]) -> Result<(), MachineError> {
        if offer != GREETING {
            self.end.keys = KeyTable::default();
        }
        Ok(())
    }
}

impl SnapshotSink for MemorySnapshot {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), MachineError> {
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn verify(&mut self) -> Result<(), MachineError> {
        Ok(())
    }

    fn greeting(&self) -> Bytes {
        Bytes::from_static(GREETING)
    }

    fn complete(&mut self) -> Result<(), MachineError> {
        if let Some((state, keys)) = split(&self.bytes) {
            self.end.keys = table_of(Bytes::copy_from_slice(keys));
            self.bytes.truncate(state.len());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_sent_in_chunks_arrives_intact() {
        let bytes: Vec<u8> = (0..600_000u32).map(|n| n.to_le_bytes()[0]).collect();
        let (mut source, mut sink) = (MemorySnapshot::default(), MemorySnapshot::default());
        source.bytes.clone_from(&bytes);
        let mut chunks = 0;
        while let Some(chunk) = source.next().unwrap() {
            assert!(chunk.len() <= CHUNK_BYTES);
            sink.write(&chunk).unwrap();
            chunks += 1;
        }
        sink.complete().unwrap();
        assert_eq!((chunks, &sink.bytes), (3, &bytes));
        source.seek(2).unwrap();
        assert_eq!(
            source.next().unwrap().unwrap()[..],
            bytes[2 * CHUNK_BYTES..]
        );
        assert!(source.next().unwrap().is_none());
    }

    fn with_keys() -> MemorySnapshot {
        let mut source = MemorySnapshot::default();
        source.bytes.extend(b"state");
        let users = table_of("users".into());
        source.end.keys = table_of(vec![7; CHUNK_BYTES].into()).with_tail(users.encoder());
        source
    }

    #[test]
    fn keys_arrive_even_if_every_chunk_is_resumed() {
        let mut sink = MemorySnapshot::default();
        for chunks in 0..5 {
            let mut source = with_keys();
            source.seek(chunks).unwrap();
            source.offered(&sink.greeting()).unwrap();
            let chunk = source.next().unwrap();
            assert_eq!(chunk.is_some(), chunks < 4);
            sink.write(&chunk.unwrap_or_default()).unwrap();
        }
        sink.complete().unwrap();
        assert_eq!((sink.bytes, sink.end), (with_keys().bytes, with_keys().end));
    }

    #[test]
    fn an_earlier_release_receives_only_the_state() {
        let mut source = with_keys();
        source.offered(&[]).unwrap();
        assert_eq!(source.next().unwrap().unwrap(), "state");
        assert_eq!(source.next().unwrap(), None);
    }

    #[test]
    fn the_footer_is_stable() {
        let (footer, hash) = (
            footer(b"state", b"keys"),
            0x13ce_5d2e_3923_f53a_bd02_ab53_5a58_50d4_u128,
        );
        assert_eq!(footer[..8], [5, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(footer[8..], hash.to_le_bytes());
    }
}
