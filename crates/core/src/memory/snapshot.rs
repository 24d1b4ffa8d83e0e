//! An in-memory snapshot, which can be both sent and received in chunks.

use crate::{AppliedState, MachineError, SnapshotSink, SnapshotSource};
use bytes::Bytes;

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

impl SnapshotSource for MemorySnapshot {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn next(&mut self) -> Result<Option<Bytes>, MachineError> {
        let rest = &self.bytes[self.sent..];
        let chunk = Bytes::copy_from_slice(&rest[..rest.len().min(CHUNK_BYTES)]);
        self.sent += chunk.len();
        Ok((!chunk.is_empty()).then_some(chunk))
    }

    fn seek(&mut self, chunks: u64) -> Result<(), MachineError> {
        let chunks = usize::try_from(chunks).unwrap_or(usize::MAX);
        self.sent = chunks.saturating_mul(CHUNK_BYTES).min(self.bytes.len());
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

    fn complete(&mut self) -> Result<(), MachineError> {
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
}
