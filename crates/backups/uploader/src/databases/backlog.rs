//! The databases whose changes aren't stored yet, and the order of their uploads.
//!
//! Invariant: a database is waiting, being uploaded, or both, from its first change until an upload
//! that began after its last change has succeeded. It has at most one upload at a time.

use sqlrep_core::DatabaseId;
use std::collections::{BTreeMap, VecDeque};

/// How much an upload may rely on the manifest. A higher value includes the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Care {
    /// The manifest describes the newest file.
    Trust,
    /// Another leader or a failed attempt may have stored later files.
    Inspect,
    /// A snapshot is needed even if nothing has changed.
    Snapshot,
}

/// An outstanding upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pending {
    /// The first log entry that the backup lacks, or 0 if the backup can't be relied on at all.
    pub(super) first: u64,
    pub(super) care: Care,
}

impl Pending {
    fn and(self, other: Self) -> Self {
        Self {
            first: self.first.min(other.first),
            care: self.care.max(other.care),
        }
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    waiting: BTreeMap<DatabaseId, Pending>,
    running: BTreeMap<DatabaseId, Pending>,
    /// The waiting databases that are neither running nor have failed, in order of arrival.
    ready: VecDeque<DatabaseId>,
    /// The waiting databases whose last upload failed, with the error.
    failed: BTreeMap<DatabaseId, String>,
    /// The failed databases that haven't been queued again.
    resting: Vec<DatabaseId>,
}

impl Backlog {
    pub(super) fn add(&mut self, id: DatabaseId, pending: Pending) {
        if !self.merge(id, pending) && !self.running.contains_key(&id) {
            self.ready.push_back(id);
        }
    }

    /// Returns whether the database was waiting already.
    fn merge(&mut self, id: DatabaseId, pending: Pending) -> bool {
        let old = self.waiting.get(&id).copied();
        (self.waiting).insert(id, old.map_or(pending, |old| old.and(pending)));
        old.is_some()
    }

    /// Begins the next upload.
    pub(super) fn start(&mut self) -> Option<(DatabaseId, Pending)> {
        let (id, pending) = self.waiting.remove_entry(&self.ready.pop_front()?)?;
        self.running.insert(id, pending);
        Some((id, pending))
    }

    pub(super) fn succeed(&mut self, id: DatabaseId) {
        self.running.remove(&id);
        self.failed.remove(&id);
        if self.waiting.contains_key(&id) {
            self.ready.push_back(id);
        }
    }

    /// Ends an upload, which waits for [`retry`](Self::retry).
    pub(super) fn fail(&mut self, id: DatabaseId, error: String) {
        if let Some(pending) = self.running.remove(&id) {
            let care = pending.care.max(Care::Inspect);
            self.merge(id, Pending { care, ..pending });
            self.failed.insert(id, error);
            self.resting.push(id);
        }
    }

    pub(super) fn retry(&mut self) {
        self.ready.extend(self.resting.drain(..));
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(super) fn contains(&self, id: DatabaseId) -> bool {
        self.waiting.contains_key(&id) || self.running.contains_key(&id)
    }

    /// Returns the number of databases whose last upload failed, and one of the errors.
    pub(super) fn failures(&self) -> Option<(usize, &str)> {
        Some((self.failed.len(), self.failed.values().next()?))
    }

    /// Returns the last entry up to which everything is stored, given that all changes up to
    /// `collected` have been added.
    pub(super) fn complete_up_to(&self, collected: u64) -> Option<u64> {
        let all = self.waiting.values().chain(self.running.values());
        let first = all.map(|pending| pending.first).min();
        first.map_or(Some(collected), |first| {
            Some(first.checked_sub(1)?.min(collected))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_or_running_database_holds_back_the_index_but_not_the_others() {
        let from = |first, care| Pending { first, care };
        let mut backlog = Backlog::default();
        backlog.add(DatabaseId(1), from(10, Care::Trust));
        assert_eq!(
            backlog.start(),
            Some((DatabaseId(1), from(10, Care::Trust)))
        );
        backlog.add(DatabaseId(1), from(20, Care::Trust));
        backlog.add(DatabaseId(2), from(21, Care::Trust));
        assert_eq!(backlog.start().map(|next| next.0.0), Some(2));
        backlog.fail(DatabaseId(1), "lost".to_owned());
        backlog.succeed(DatabaseId(2));
        backlog.add(DatabaseId(1), from(22, Care::Trust));
        assert_eq!(
            (backlog.start(), backlog.complete_up_to(30)),
            (None, Some(9))
        );
        backlog.retry();
        assert_eq!(
            backlog.start(),
            Some((DatabaseId(1), from(10, Care::Inspect)))
        );
        assert_eq!(backlog.failures(), Some((1, "lost")));
        backlog.add(DatabaseId(1), from(25, Care::Trust));
        backlog.succeed(DatabaseId(1));
        assert_eq!(
            (backlog.failures(), backlog.complete_up_to(30)),
            (None, Some(24))
        );
        assert_eq!(backlog.start().map(|next| next.0.0), Some(1));
        backlog.succeed(DatabaseId(1));
        assert_eq!(backlog.complete_up_to(30), Some(30));
        backlog.add(DatabaseId(3), from(0, Care::Snapshot));
        assert_eq!(backlog.complete_up_to(30), None);
    }
}
