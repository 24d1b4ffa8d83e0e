//! An in-memory store that implements items 1, 2, 6 and 7 of the
//! [`StateMachine`](crate::StateMachine) contract for a state that is small enough to clone.

use crate::{AppliedState, EntryId, SnapshotKind};
use sqlrep_env::Lock;

/// Holds the applied, prepared and durable versions of a state `S`. As with
/// [`MemoryLog`](super::MemoryLog), "durable" data lasts only as long as the process.
#[derive(Default)]
pub struct MemoryState<S>(Lock<Inner<S>>);

#[derive(Default)]
struct Inner<S> {
    applied: (S, AppliedState),
    next: Option<S>,
    durable: (S, AppliedState),
}

impl<S: Clone> MemoryState<S> {
    /// Returns a copy of the applied value.
    #[must_use]
    pub fn state(&self) -> S {
        self.0.lock().applied.0.clone()
    }

    /// Sets the value that the next [`finish`](Self::finish) makes visible.
    pub fn prepare(&self, next: S) {
        self.0.lock().next = Some(next);
    }

    /// Makes `end` the applied state, with the prepared value if there is one.
    ///
    /// # Panics
    ///
    /// Panics if an entry is applied twice.
    pub fn finish(&self, end: AppliedState) {
        let mut inner = self.0.lock();
        assert!(
            end.id > inner.applied.1.id,
            "an entry must only be applied once"
        );
        if let Some(next) = inner.next.take() {
            inner.applied.0 = next;
        }
        inner.applied.1 = end;
    }

    /// Returns the applied state.
    #[must_use]
    pub fn applied(&self) -> AppliedState {
        self.0.lock().applied.1.clone()
    }

    /// Returns the durable state.
    #[must_use]
    pub fn durable(&self) -> AppliedState {
        self.0.lock().durable.1.clone()
    }

    /// Makes the applied state durable, unless it is after `log_durable`. Returns the durable
    /// state.
    #[must_use]
    pub fn checkpoint(&self, log_durable: EntryId) -> AppliedState {
        let mut inner = self.0.lock();
        if inner.applied.1.id <= Some(log_durable) {
            inner.durable = inner.applied.clone();
        }
        inner.durable.1.clone()
    }

    /// Returns the selected value and its applied state, or `None` before the first entry.
    #[must_use]
    pub fn at(&self, kind: SnapshotKind) -> Option<(S, AppliedState)> {
        let inner = self.0.lock();
        let (state, end) = match kind {
            SnapshotKind::Durable => inner.durable.clone(),
            SnapshotKind::Newest => inner.applied.clone(),
        };
        end.id.is_some().then_some((state, end))
    }

    /// Replaces all versions with a received snapshot.
    pub fn install(&self, state: S, end: AppliedState) {
        let mut inner = self.0.lock();
        inner.next = None;
        inner.applied = (state, end);
        inner.durable = inner.applied.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogIndex, Term};

    fn end(index: u64) -> AppliedState {
        AppliedState {
            id: Some(EntryId {
                term: Term(1),
                index: LogIndex(index),
            }),
            ..AppliedState::default()
        }
    }

    #[test]
    fn prepared_value_is_invisible_until_finish() {
        let state = MemoryState::<u8>::default();
        assert_eq!(state.at(SnapshotKind::Newest), None);
        state.prepare(7);
        assert_eq!(state.state(), 0);
        state.finish(end(1));
        state.finish(end(2));
        assert_eq!(state.at(SnapshotKind::Newest), Some((7, end(2))));
        assert_eq!(state.at(SnapshotKind::Durable), None);
    }

    #[test]
    fn checkpoint_never_passes_the_durable_log_position() {
        let state = MemoryState::<u8>::default();
        state.finish(end(2));
        let durable = |index| state.checkpoint(end(index).id.unwrap());
        assert_eq!(durable(1), AppliedState::default());
        assert_eq!(durable(2), end(2));
        state.install(9, end(5));
        assert_eq!(state.at(SnapshotKind::Durable), Some((9, end(5))));
    }

    #[test]
    #[should_panic(expected = "applied once")]
    fn applying_an_entry_twice_panics() {
        let state = MemoryState::<u8>::default();
        state.finish(end(2));
        state.finish(end(2));
    }
}
