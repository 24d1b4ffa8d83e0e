//! The `applying` file, which records the entry that was being replayed when the process exited.
//!
//! ```text
//!   sqlrep applying 1
//!   index 00000000000000004711
//!   term  00000000000000000003
//! ```
//!
//! The file is written before each entry that was in the log at startup, and removed after the last
//! such entry. It is not synced, because it only has to survive a process crash, not a power loss.

use crate::NodeError;
use sqlrep_core::{EntryId, LogIndex, Term};
use sqlrep_disk::{Disk, DiskError, File, OpenMode};
use sqlrep_env::Lock;
use std::sync::Arc;

const FILE: &str = "applying";
const FORMAT: &str = "sqlrep applying 1";
const BYTES: usize = 72;

/// Records each entry before it is replayed.
pub(super) struct ReplayRecorder {
    disk: Arc<dyn Disk>,
    last: Option<EntryId>,
    /// The open file, or `None` once recording has stopped.
    file: Lock<Option<Arc<dyn File>>>,
}

impl ReplayRecorder {
    /// Starts recording the entries after `durable`, up to `last`.
    pub(super) fn until(
        disk: Arc<dyn Disk>,
        last: Option<EntryId>,
        durable: Option<EntryId>,
    ) -> Self {
        let recorder = Self {
            disk,
            last: last.filter(|last| Some(*last) > durable),
            file: Lock::default(),
        };
        match recorder.last {
            Some(_) => recorder.set_file(recorder.disk.open(FILE, OpenMode::Create).map(Some)),
            None => recorder.set_file(recorder.disk.remove(FILE).map(|()| None)),
        }
        recorder
    }

    /// Records that entry `id` is about to be applied.
    pub(super) fn record(&self, id: EntryId) {
        let file = self.file.lock().clone();
        let Some(file) = file else { return };
        if Some(id) > self.last {
            drop(file);
            return self.set_file(self.disk.remove(FILE).map(|()| None));
        }
        let written = file.write_at(0, encode(id).as_bytes());
        if written.is_err() {
            self.set_file(written.map(|()| None));
        }
    }

    /// Stores the file handle. An error is only logged, because the file is purely diagnostic.
    fn set_file(&self, file: Result<Option<Arc<dyn File>>, DiskError>) {
        let file = file.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to record the entry being replayed");
            None
        });
        *self.file.lock() = file;
    }

    /// Returns the entry that the previous process was replaying, or `None` if its replay completed
    /// or the file is malformed.
    pub(super) fn read_previous(disk: &dyn Disk) -> Result<Option<EntryId>, NodeError> {
        let file = match disk.open(FILE, OpenMode::Existing) {
            Ok(file) => file,
            Err(DiskError::NotFound { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let mut bytes = [0; BYTES];
        let read = file.read_at(0, &mut bytes)?;
        Ok(decode(&bytes[..read]))
    }
}

fn encode(id: EntryId) -> String {
    format!(
        "{FORMAT}\nindex {:020}\nterm  {:020}\n",
        id.index.0, id.term.0
    )
}

fn decode(bytes: &[u8]) -> Option<EntryId> {
    let text = std::str::from_utf8(bytes).ok()?;
    let mut lines = text.strip_prefix(FORMAT)?.lines().skip(1);
    let mut number = |name| lines.next()?.strip_prefix(name)?.parse().ok();
    Some(EntryId {
        index: LogIndex(number("index ")?),
        term: Term(number("term  ")?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_disk::SimulatedDisk;

    fn id(index: u64) -> EntryId {
        EntryId {
            index: LogIndex(index),
            term: Term(3),
        }
    }

    /// Checks that the `applying` file format is stable.
    #[test]
    fn encoding_is_stable() {
        let text = "sqlrep applying 1\nindex 00000000000000004711\nterm  00000000000000000003\n";
        assert_eq!(encode(id(4711)), text);
        assert_eq!(text.len(), BYTES);
        assert_eq!(decode(text.as_bytes()), Some(id(4711)));
    }

    #[test]
    fn only_replayed_entries_are_recorded() {
        let disk = SimulatedDisk::new(1);
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let left = || ReplayRecorder::read_previous(&disk).unwrap();
        let recorder = ReplayRecorder::until(shared.clone(), Some(id(7)), Some(id(5)));
        assert_eq!(left(), None);
        recorder.record(id(6));
        recorder.record(id(7));
        assert_eq!(left(), Some(id(7)));
        recorder.record(id(8));
        assert_eq!(left(), None);
        drop(ReplayRecorder::until(
            shared.clone(),
            Some(id(7)),
            Some(id(5)),
        ));
        ReplayRecorder::until(shared, Some(id(7)), Some(id(7))).record(id(8));
        assert_eq!(disk.read_file(FILE), None);
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let with_header = [FORMAT.as_bytes(), &bytes].concat();
            prop_assert!(decode(&bytes).is_none() && decode(&with_header).is_none());
        }
    }
}
