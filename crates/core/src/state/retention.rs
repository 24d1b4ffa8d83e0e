//! Log retention (safety rule 17: log retention). The log keeps all entries after the durable
//! position, and all entries after a snapshot that is being sent to a follower.
//!
//! Invariant 1: the log's floor (the highest index that may be purged) is the minimum of the
//! durable position and the indexes held by outgoing snapshots (see [`Hold`]), or `None` before the
//! first checkpoint. It decreases only when a lower index is held. A hold that is too far behind is
//! cancelled.
//!
//! Invariant 2: the floor is never below a snapshot that this node has installed. Holds for
//! outgoing transfers from an earlier leadership are cancelled then, because the log continues
//! after the snapshot and older entries are no longer contiguous with it.

use crate::{LogIndex, LogStore};
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use tokio::sync::watch;

/// Number of checkpoint rounds for which a hold outlives its transfer, so that the follower has
/// time to fetch the entries after the snapshot.
const ROUNDS_AFTER: u8 = 2;

#[derive(Default)]
struct State {
    durable: Option<LogIndex>,
    /// The index of the last installed Raft snapshot.
    installed: Option<LogIndex>,
    /// The holds by sequence number: the index, and the rounds remaining once the transfer has
    /// ended.
    held: BTreeMap<u64, (LogIndex, Option<u8>)>,
    next: u64,
}

/// Maintains the log's floor.
pub(crate) struct Retention {
    log: Arc<dyn LogStore>,
    state: Lock<State>,
    cut_off: watch::Sender<Option<LogIndex>>,
}

/// Prevents the entries after one snapshot from being purged.
pub(crate) struct Hold {
    retention: Arc<Retention>,
    number: u64,
}

impl Retention {
    pub(crate) fn new(log: Arc<dyn LogStore>) -> Self {
        Self {
            log,
            state: Lock::default(),
            cut_off: watch::channel(None).0,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records the end of a checkpoint round, with the state durable up to `index`.
    pub(crate) fn durable(&self, index: Option<LogIndex>) {
        let mut state = self.state();
        state.durable = state.durable.max(index);
        state.held.retain(|_, (_, rounds)| match rounds {
            None => true,
            Some(left) => {
                *left = left.saturating_sub(1);
                *left > 0
            }
        });
        self.log.set_floor(state.floor());
    }

    /// Retains the entries after `index`.
    pub(crate) fn hold(self: &Arc<Self>, index: LogIndex) -> Hold {
        let mut state = self.state();
        state.next += 1;
        let number = state.next;
        if Some(index) >= state.installed {
            state.held.insert(number, (index, None));
        }
        self.log.set_floor(state.floor());
        Hold {
            retention: self.clone(),
            number,
        }
    }

    /// Records that a Raft snapshot at `index` was installed durably, before the log is purged up
    /// to that index (invariant 2).
    pub(crate) fn installed(&self, index: Option<LogIndex>) {
        let mut state = self.state();
        state.durable = state.durable.max(index);
        state.installed = state.installed.max(index);
        state.held.retain(|_, (held, _)| Some(*held) >= index);
        self.log.set_floor(state.floor());
    }

    /// Cancels all holds at or below `index`, even if a follower still needs them (safety rule 17:
    /// log retention).
    pub(crate) fn cut_off(&self, index: Option<LogIndex>) {
        let Some(index) = index else { return };
        {
            let mut state = self.state();
            state.held.retain(|_, (held, _)| *held > index);
            self.log.set_floor(state.floor());
        }
        self.cut_off.send_if_modified(|current| {
            let later = Some(index) > *current;
            *current = (*current).max(Some(index));
            later
        });
    }

    /// Returns a channel for watching the cut-off index. Entries up to that index are no longer
    /// retained for lagging followers.
    pub(crate) fn cut_offs(&self) -> watch::Receiver<Option<LogIndex>> {
        self.cut_off.subscribe()
    }

    /// Returns the highest index that may be purged.
    pub(crate) fn floor(&self) -> Option<LogIndex> {
        self.state().floor()
    }
}

impl Hold {
    /// Returns whether the entries after the snapshot are still retained.
    pub(crate) fn is_kept(&self) -> bool {
        self.retention.state().held.contains_key(&self.number)
    }
}

impl State {
    fn floor(&self) -> Option<LogIndex> {
        let held = self.held.values().map(|(index, _)| *index).min();
        self.durable
            .map(|durable| held.map_or(durable, |held| held.min(durable)))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut state = self.retention.state();
        if let Some((_, rounds)) = state.held.get_mut(&self.number) {
            *rounds = Some(ROUNDS_AFTER);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryLog;

    /// Rule 17: neither the entries after a snapshot in flight nor entries that are not yet
    /// checkpointed are purged.
    #[test]
    fn floor_is_the_minimum_of_the_durable_and_held_indexes() {
        let retention = Arc::new(Retention::new(Arc::new(MemoryLog::default())));
        let floor = |retention: &Retention| retention.floor().map(|index| index.0);
        assert_eq!(floor(&retention), None);
        let first = retention.hold(LogIndex(5));
        assert_eq!(floor(&retention), None, "nothing is durable yet");
        retention.durable(Some(LogIndex(9)));
        let second = retention.hold(LogIndex(7));
        assert_eq!(floor(&retention), Some(5));
        drop(first);
        retention.durable(Some(LogIndex(12)));
        assert_eq!(
            floor(&retention),
            Some(5),
            "a hold outlives its transfer by one more round"
        );
        retention.durable(Some(LogIndex(12)));
        assert_eq!(floor(&retention), Some(7));
        drop(second);
        retention.durable(Some(LogIndex(13)));
        retention.durable(Some(LogIndex(13)));
        assert_eq!(floor(&retention), Some(13));
    }

    /// Rule 17: after a snapshot is installed, the log starts there, even if an older snapshot is
    /// still being sent or starts to be sent afterwards.
    #[test]
    fn nothing_is_held_below_an_installed_snapshot() {
        let retention = Arc::new(Retention::new(Arc::new(MemoryLog::default())));
        let former = retention.hold(LogIndex(5));
        let equal = retention.hold(LogIndex(20));
        retention.durable(Some(LogIndex(9)));
        retention.installed(Some(LogIndex(20)));
        let late = retention.hold(LogIndex(7));
        assert_eq!(retention.floor(), Some(LogIndex(20)));
        assert!(!former.is_kept() && !late.is_kept() && equal.is_kept());
    }
}
