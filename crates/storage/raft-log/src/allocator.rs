//! The worker that preallocates the next segment and deletes obsolete segments.
//!
//! Deletion has priority because it frees space. Segments are deleted oldest first, with a
//! directory sync after each, so a crash leaves no gap. If the disk is full, the worker records the
//! error. It retries periodically and whenever an operation is rejected.

use crate::recover::SegmentFile;
use crate::segment::{self, DIRECTORY};
use crate::shared::Shared;
use crate::{LogError, LogIdentity};
use sqlrep_disk::{Disk, DiskError, Operation};
use sqlrep_env::{Turn, Worker};
use std::sync::Arc;
use std::time::Duration;

/// Delay between two allocation attempts on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Free space that must remain after a segment is allocated.
const SPARE_BYTES: u64 = 64 << 10;

pub(crate) struct Allocator {
    pub(crate) shared: Arc<Shared>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) identity: LogIdentity,
}

impl Worker for Allocator {
    fn turn(&mut self) -> Turn {
        let (obsolete, wanted) = {
            let mut buffer = self.shared.buffer();
            if buffer.closing {
                drop(buffer);
                self.shared.stopped();
                return Turn::Stop;
            }
            if buffer.failed.is_some() {
                return Turn::Idle;
            }
            let obsolete = buffer.take_obsolete();
            (obsolete, buffer.next_allocation())
        };
        let done = match (obsolete, wanted) {
            (Some(number), _) => self.remove(number),
            (None, Some((number, bytes))) => self.allocate(number, bytes),
            (None, None) => return Turn::Idle,
        };
        match done {
            Ok(()) => Turn::Again,
            Err(error @ DiskError::Full { .. }) => {
                self.shared.buffer().set_full(error);
                Turn::After(RETRY_DELAY)
            }
            Err(error) => {
                let source = Arc::new(LogError::Disk(error));
                self.shared
                    .fail(sqlrep_core::StorageError::Failed { source });
                self.shared.wake_writer();
                Turn::Idle
            }
        }
    }
}

impl Allocator {
    fn remove(&self, number: u64) -> Result<(), DiskError> {
        self.disk.remove(&segment::path(number))?;
        self.disk.sync_dir(DIRECTORY)
    }

    /// Creates segment `number`, or extends it to `bytes` bytes.
    fn allocate(&self, number: u64, bytes: u64) -> Result<(), DiskError> {
        let existing = self.shared.buffer().files.get(&number).cloned();
        let from = existing.as_ref().map_or(0, |ready| ready.bytes);
        if self.disk.free_bytes()? < (bytes - from).saturating_add(SPARE_BYTES) {
            return Err(DiskError::Full {
                operation: Operation::Write,
                path: segment::path(number),
            });
        }
        let segment = if let Some(ready) = existing {
            segment::fill(&*ready.file, from, bytes)?;
            SegmentFile { bytes, ..ready }
        } else {
            let space = self.shared.buffer().next_space;
            let file = segment::create(&*self.disk, self.identity, number, bytes, space)?;
            SegmentFile { file, bytes, space }
        };
        let mut buffer = self.shared.buffer();
        buffer.files.insert(number, segment);
        buffer.full = None;
        drop(buffer);
        self.shared.wake_writer();
        Ok(())
    }
}
