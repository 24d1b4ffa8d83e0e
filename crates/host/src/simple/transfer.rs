//! Sends an image to another node in chunks, and receives it into a draft of the checkpoint.

use super::checkpoint::Draft;
use super::error::SimpleError;
use super::image::Image;
use bytes::Bytes;
use sqlrep_core::{AppliedState, MachineError, SnapshotSink, SnapshotSource};

/// The maximum that [`SnapshotSource`] allows.
const CHUNK_BYTES: usize = 256 << 10;

/// A snapshot being sent.
pub struct Source {
    image: Image,
    chunks_sent: usize,
}

impl Source {
    pub(super) fn new(image: Image) -> Self {
        Self {
            image,
            chunks_sent: 0,
        }
    }
}

impl SnapshotSource for Source {
    fn end(&self) -> AppliedState {
        self.image.end.clone()
    }

    fn next(&mut self) -> Result<Option<Bytes>, MachineError> {
        let bytes = &self.image.bytes;
        let chunk = bytes.chunks(CHUNK_BYTES).nth(self.chunks_sent);
        self.chunks_sent += usize::from(chunk.is_some());
        Ok(chunk.map(|chunk| bytes.slice_ref(chunk)))
    }

    fn seek(&mut self, chunks: u64) -> Result<(), MachineError> {
        self.chunks_sent = usize::try_from(chunks).unwrap_or(usize::MAX);
        Ok(())
    }
}

/// A snapshot being received.
pub struct Sink {
    end: AppliedState,
    draft: Draft,
    verified: Option<Image>,
}

impl Sink {
    pub(super) fn new(end: AppliedState, draft: Draft) -> Self {
        Self {
            end,
            draft,
            verified: None,
        }
    }

    pub(super) fn into_parts(self) -> Result<(Image, Draft), SimpleError> {
        Ok((self.verified.ok_or(SimpleError::Transfer)?, self.draft))
    }
}

impl SnapshotSink for Sink {
    fn end(&self) -> AppliedState {
        self.end.clone()
    }

    fn write(&mut self, chunk: &[u8]) -> Result<(), MachineError> {
        Ok(self.draft.append(chunk).map_err(SimpleError::from)?)
    }

    /// A part has no checksum of its own, and `complete` reads back the whole file.
    fn verify(&mut self) -> Result<(), MachineError> {
        Ok(())
    }

    fn complete(&mut self) -> Result<(), MachineError> {
        self.draft.sync().map_err(SimpleError::from)?;
        let image = match self.draft.read() {
            Ok(image) if image.end.id == self.end.id => image,
            Ok(_) | Err(SimpleError::Damaged(_)) => return Err(SimpleError::Transfer.into()),
            Err(error) => return Err(error.into()),
        };
        self.end = image.end.clone();
        self.verified = Some(image);
        Ok(())
    }
}
