//! A sequential file writer that computes the xxh3 hash of everything it writes.

use crate::StoreError;
use sqlrep_disk::File;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// An append-only file with a running hash. Nothing is durable before [`sync`](Self::sync).
pub(crate) struct HashedFile {
    file: Arc<dyn File>,
    hash: Xxh3,
    at: u64,
}

impl HashedFile {
    /// Starts writing at the beginning of an empty file.
    pub(crate) fn begin(file: Arc<dyn File>) -> Self {
        Self {
            file,
            hash: Xxh3::new(),
            at: 0,
        }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.file.write_at(self.at, bytes)?;
        self.hash.update(bytes);
        self.at += bytes.len() as u64;
        Ok(())
    }

    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        Ok(self.file.sync()?)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.at
    }

    /// Returns the hash of everything written so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash.digest()
    }
}
