//! The `passed-over` file, which lists the log entries that this node must skip.
//!
//! ```text
//!   sqlrep passed-over 1
//!   index 4711 term 3
//! ```
//!
//! Invariant: the file is replaced atomically, and lines are never removed, because the log may
//! still contain their entries.

use crate::NodeError;
use crate::directory::replace;
use sqlrep_core::{EntryId, LogIndex, Term};
use sqlrep_disk::{Disk, DiskError, OpenMode};
use std::collections::BTreeSet;

const FILE: &str = "passed-over";
const FORMAT: &str = "sqlrep passed-over 1";

/// Maximum size of the file, far above any realistic number of skipped entries.
const BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SkippedEntries(BTreeSet<EntryId>);

impl SkippedEntries {
    pub(super) fn load(disk: &dyn Disk) -> Result<Self, NodeError> {
        let file = match disk.open(FILE, OpenMode::Existing) {
            Ok(file) => file,
            Err(DiskError::NotFound { .. }) => return Ok(Self::default()),
            Err(error) => return Err(error.into()),
        };
        let size = file.size()?;
        if size > BYTES_MAX {
            return Err(unreadable(&format!("the file is too large ({size} bytes)")));
        }
        let mut bytes = vec![0; usize::try_from(size).expect("the size was checked above")];
        file.read_exact_at(0, &mut bytes)?;
        Self::decode(&bytes)
    }

    pub(super) fn save(&self, disk: &dyn Disk) -> Result<(), NodeError> {
        Ok(replace(disk, FILE, self.encode().as_bytes())?)
    }

    pub(super) fn add(mut self, id: EntryId) -> Self {
        self.0.insert(id);
        self
    }

    pub(super) fn has(&self, id: EntryId) -> bool {
        self.0.contains(&id)
    }

    fn encode(&self) -> String {
        let line = |id: &EntryId| format!("index {} term {}\n", id.index, id.term);
        let lines: String = self.0.iter().map(line).collect();
        format!("{FORMAT}\n{lines}")
    }

    fn decode(bytes: &[u8]) -> Result<Self, NodeError> {
        let text =
            std::str::from_utf8(bytes).map_err(|_| unreadable("the file is not valid UTF-8"))?;
        let mut lines = text.lines();
        match lines.next() {
            Some(FORMAT) => {}
            first => {
                let first = first.unwrap_or_default();
                return Err(unreadable(&format!(
                    "the file begins with {first:?}, but this release reads {FORMAT:?}"
                )));
            }
        }
        let entry = |line: &str| {
            let (index, term) = line.strip_prefix("index ")?.split_once(" term ")?;
            Some(EntryId {
                index: LogIndex(index.parse().ok()?),
                term: Term(term.parse().ok()?),
            })
        };
        let entry = |line| entry(line).ok_or_else(|| unreadable(&format!("invalid line {line:?}")));
        lines.map(entry).collect::<Result<_, _>>().map(Self)
    }
}

/// Returns the error for an invalid file. The node must not start, or it would apply the entries
/// that must be skipped.
fn unreadable(what: &str) -> NodeError {
    NodeError::rejected(format!(
        "failed to read the file {FILE} in the data directory: {what}; copy the file from \
         another node"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_disk::SimulatedDisk;

    fn id(index: u64, term: u64) -> EntryId {
        EntryId {
            index: LogIndex(index),
            term: Term(term),
        }
    }

    /// Checks that the `passed-over` file format is stable.
    #[test]
    fn encoding_is_stable() {
        let disk = SimulatedDisk::new(1);
        let none = SkippedEntries::load(&disk).unwrap();
        none.add(id(4711, 3)).add(id(9, 1)).save(&disk).unwrap();
        let text = b"sqlrep passed-over 1\nindex 9 term 1\nindex 4711 term 3\n";
        assert_eq!(disk.read_file(FILE).unwrap(), text);
        let skipped = SkippedEntries::load(&disk).unwrap();
        assert!(skipped.has(id(4711, 3)) && !skipped.has(id(4711, 4)));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_text_does_not_panic(text in "(index |term |[0-9 \n]|\\PC){0,20}") {
            let decided = SkippedEntries::decode(format!("{FORMAT}\n{text}").as_bytes());
            if let Ok(skipped) = decided {
                prop_assert_eq!(SkippedEntries::decode(skipped.encode().as_bytes()).unwrap(), skipped);
            }
            prop_assert!(SkippedEntries::decode(text.as_bytes()).is_err());
        }
    }
}
