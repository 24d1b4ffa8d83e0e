//! A simulated file: its visible contents, its durable contents, and the unsynced changes between
//! them.

use super::Shared;
use super::content::Content;
use super::fault::Outcome;
use super::unsynced::{Fate, Unsynced};
use crate::{DiskError, File, Operation, SECTOR_BYTES};
use sqlrep_env::{Entropy, Lock, SimulatedEntropy};
use std::io;
use std::sync::Arc;

/// One unsynced change of a file.
#[derive(Clone)]
pub(super) enum Change {
    Write { offset: u64, bytes: Arc<[u8]> },
    Zeros { offset: u64, count: u64 },
    SetLen(u64),
}

impl Change {
    fn apply(&self, to: &mut Content) {
        match self {
            Self::Write { offset, bytes } => to.write(*offset, bytes),
            Self::Zeros { offset, count } => to.write_zeros(*offset, *count),
            Self::SetLen(len) => to.set_len(*len),
        }
    }

    /// Applies a torn change: a random subset of the sectors of a write, or a random prefix of a
    /// range of zeros. The length may grow whether or not the data was written.
    fn apply_torn(&self, to: &mut Content, random: &SimulatedEntropy) {
        let end = match self {
            Self::Write { offset, bytes } => {
                for (at, sector) in sectors(*offset, bytes) {
                    if random.next().is_multiple_of(2) {
                        to.write(at, sector);
                    }
                }
                offset + bytes.len() as u64
            }
            Self::Zeros { offset, count } => {
                to.write_zeros(*offset, random.next() % (count + 1));
                offset + count
            }
            // A length change is atomic and can't be torn.
            Self::SetLen(_) => return,
        };
        if end > to.len() && random.next().is_multiple_of(2) {
            to.set_len(end);
        }
    }
}

/// Splits a write at sector boundaries, where power loss can tear it.
fn sectors(offset: u64, bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let (mut at, mut rest) = (offset, bytes);
    std::iter::from_fn(move || {
        let available = usize::try_from(SECTOR_BYTES - at % SECTOR_BYTES)
            .expect("a sector size fits in a usize");
        let (head, tail) = rest.split_at(available.min(rest.len()));
        let begin = at;
        at += head.len() as u64;
        rest = tail;
        (!head.is_empty()).then_some((begin, head))
    })
}

/// The state of a simulated file.
///
/// Invariant 1: unless a sync has failed, applying all of `unsynced` to `durable` yields `current`.
#[derive(Clone, Default)]
pub(super) struct FileState {
    pub(super) current: Content,
    durable: Content,
    unsynced: Unsynced<Change>,
}

impl FileState {
    /// Creates a file whose contents are durable.
    pub(super) fn durable(content: Content) -> Self {
        Self {
            current: content.clone(),
            durable: content,
            unsynced: Unsynced::default(),
        }
    }

    fn change(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.unsynced.push(change);
    }

    fn sync(&mut self) {
        for change in self.unsynced.sync() {
            change.apply(&mut self.durable);
        }
    }

    /// Returns the contents after power loss, and the number of changes that were lost or torn.
    pub(super) fn after_power_loss(&self, random: Option<&SimulatedEntropy>) -> (Content, u64) {
        let (mut content, mut lost) = (self.durable.clone(), 0);
        for (change, fate) in self.unsynced.fates(random) {
            match (fate, random) {
                (Fate::Kept, _) => change.apply(&mut content),
                (Fate::Torn, Some(random)) => change.apply_torn(&mut content, random),
                _ => {}
            }
            lost += u64::from(fate != Fate::Kept);
        }
        (content, lost)
    }

    /// Simulates bit rot by changing a byte in both the durable and the visible contents.
    pub(super) fn flip(&mut self, offset: u64, xor: u8) {
        for content in [&mut self.current, &mut self.durable] {
            let mut byte = [0];
            if content.read(offset, &mut byte) == 1 {
                content.write(offset, &[byte[0] ^ xor]);
            }
        }
    }
}

pub(super) struct SimulatedFile {
    pub(super) disk: Arc<Shared>,
    pub(super) node: Arc<Lock<FileState>>,
    pub(super) path: String,
}

impl SimulatedFile {
    /// Rejects an offset that overflows a signed 64-bit integer, as a real kernel does.
    fn check_end(&self, operation: Operation, end: Option<u64>) -> Result<u64, DiskError> {
        end.filter(|end| i64::try_from(*end).is_ok())
            .ok_or_else(|| {
                let source = io::ErrorKind::InvalidInput.into();
                DiskError::from_io(operation, &self.path, source)
            })
    }

    fn full(&self, operation: Operation) -> DiskError {
        DiskError::Full {
            operation,
            path: self.path.clone(),
        }
    }
}

impl File for SimulatedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        let mut disk = self.disk.state();
        disk.faults
            .next_outcome(Operation::Read, &self.path)?
            .into_result()?;
        Ok(self.node.lock().current.read(offset, buf))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let count = bytes.len() as u64;
        self.check_end(Operation::Write, offset.checked_add(count))?;
        let mut disk = self.disk.state();
        let outcome = disk.faults.next_outcome(Operation::Write, &self.path)?;
        let mut file = self.node.lock();
        let (len, end) = (file.current.len(), offset + outcome.part(count));
        let fitting = disk.limit_growth(len, end).saturating_sub(offset);
        if fitting > 0 {
            let written = usize::try_from(fitting)
                .expect("the written length is at most the buffer's length");
            let bytes = bytes[..written].into();
            file.change(Change::Write { offset, bytes });
            disk.resize(len, len.max(offset + fitting));
            disk.written_bytes += fitting;
        }
        outcome.into_result()?;
        if fitting < count {
            return Err(self.full(Operation::Write));
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.check_end(Operation::SetLen, Some(len))?;
        let mut disk = self.disk.state();
        let outcome = disk.faults.next_outcome(Operation::SetLen, &self.path)?;
        let mut file = self.node.lock();
        if outcome.happens() {
            let old = file.current.len();
            if disk.limit_growth(old, len) < len {
                return outcome.into_result().and(Err(self.full(Operation::SetLen)));
            }
            file.change(Change::SetLen(len));
            disk.resize(old, len);
        }
        outcome.into_result()
    }

    fn preallocate(&self, len: u64) -> Result<(), DiskError> {
        self.check_end(Operation::Write, Some(len))?;
        let mut disk = self.disk.state();
        let outcome = disk.faults.next_outcome(Operation::Write, &self.path)?;
        let mut file = self.node.lock();
        let offset = file.current.len();
        let missing = len.saturating_sub(offset);
        let end = disk.limit_growth(offset, offset + outcome.part(missing));
        let count = end - offset;
        if count > 0 {
            file.change(Change::Zeros { offset, count });
            disk.resize(offset, end);
            disk.written_bytes += count;
        }
        outcome.into_result()?;
        if count < missing {
            return Err(self.full(Operation::Write));
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), DiskError> {
        let mut disk = self.disk.state();
        let outcome = disk.faults.next_outcome(Operation::Sync, &self.path)?;
        let mut file = self.node.lock();
        match &outcome {
            Outcome::Fails { .. } => file.unsynced.fail_sync(),
            _ if outcome.happens() => {
                file.sync();
                disk.syncs += 1;
            }
            _ => {}
        }
        outcome.into_result()
    }

    fn size(&self) -> Result<u64, DiskError> {
        let mut disk = self.disk.state();
        disk.faults
            .next_outcome(Operation::Size, &self.path)?
            .into_result()?;
        Ok(self.node.lock().current.len())
    }
}
