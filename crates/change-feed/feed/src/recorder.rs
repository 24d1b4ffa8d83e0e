//! Stores the events of the applied entries in the change log, and keeps that log consistent with
//! the database across restarts, snapshots and repairs.

use sqlrep_changes::{ChangeLog, ChangesError, EntryChanges};
use sqlrep_core::DatabaseId;
use sqlrep_disk::Disk;
use sqlrep_engine::Mode;
use sqlrep_state_machine::ChangeSink;
use sqlrep_store::Store;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, watch};

/// The node's [`ChangeSink`]. A failure of the change log never fails the node: it leaves a hole,
/// which is filled from the other members.
pub struct Recorder {
    pub(super) log: ChangeLog,
    pub(super) bytes_max: u64,
    /// Notified when the log may have a new hole, or the feed was turned off.
    pub(super) holes: Notify,
    /// The index of the entry that last turned the feed on, or `None` while the feed is off.
    since: watch::Sender<Option<u64>>,
    discards: AtomicU64,
    mode: Mode,
    store: Arc<Store>,
    /// Set once the Raft member has started.
    is_member_distrusted: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

fn warn_if_failed(result: Result<(), ChangesError>, action: &str) {
    if let Err(error) = result {
        tracing::warn!(%error, "failed to {action} the change log");
    }
}

impl Recorder {
    /// Opens the change log, and removes the events after the durable position of `store`.
    ///
    /// The replay of the Raft log restores those events if they are valid. They are invalid if a
    /// forced new cluster reuses the indexes of entries that this node had applied but not synced,
    /// or if an operator has deleted everything in the data directory except the change log.
    pub fn open(disk: Arc<dyn Disk>, store: Arc<Store>, mode: Mode, bytes_max: u64) -> Arc<Self> {
        let log = ChangeLog::open(disk, bytes_max);
        let durable = store.durable().position.map_or(0, |at| at.index);
        if log.status().head > durable {
            warn_if_failed(log.truncate_after(durable), "truncate");
        }
        if log.status().newest_index > Some(durable) {
            warn_if_failed(log.clear(), "clear");
        }
        Arc::new(Self {
            log,
            bytes_max,
            holes: Notify::new(),
            since: watch::Sender::new(None),
            discards: AtomicU64::new(0),
            mode,
            store,
            is_member_distrusted: OnceLock::new(),
        })
    }

    pub(super) fn follow_trust(&self, is_distrusted: impl Fn() -> bool + Send + Sync + 'static) {
        self.is_member_distrusted
            .get_or_init(|| Box::new(is_distrusted));
    }

    /// Returns the index of the entry that last turned the feed on, or `None` if the feed is off.
    pub(super) fn since(&self) -> Option<u64> {
        *self.since.borrow()
    }

    pub(super) async fn wait_until_on(&self) {
        // This cannot fail, because `self` owns the sender.
        self.since.subscribe().wait_for(Option::is_some).await.ok();
    }

    /// Returns how many times the events were discarded because they may have been wrong.
    pub(super) fn discards(&self) -> u64 {
        self.discards.load(Ordering::SeqCst)
    }

    fn is_distrusted(&self) -> bool {
        self.is_member_distrusted.get().is_some_and(|check| check())
            || !matches!(self.store.distrusted(), Ok(None))
    }
}

impl ChangeSink for Recorder {
    fn resume(&self, index: u64, since: Option<u64>) {
        match since {
            Some(since) => {
                self.turn_on(since);
                self.skip(index);
            }
            None => self.turn_off(index),
        }
    }

    fn before_install(&self, _index: u64) {
        // In page mode, the events come from the Raft log and don't depend on this node's state.
        let Some(since) = self.since().filter(|_| self.mode == Mode::Statement) else {
            return;
        };
        if !self.is_distrusted() {
            return;
        }
        // It is unknown when the state diverged, so any of the events may be wrong.
        tracing::warn!("discarding this node's change events; they will be fetched again");
        warn_if_failed(self.log.clear(), "clear");
        self.discards.fetch_add(1, Ordering::SeqCst);
        // The install may fail, and this state then remains.
        let applied = self.store.committed().position;
        self.resume(applied.map_or(0, |position| position.index), Some(since));
    }

    fn turn_on(&self, index: u64) {
        self.log.turn_on(index);
        self.since.send_replace(Some(index));
    }

    fn turn_off(&self, index: u64) {
        self.since.send_replace(None);
        warn_if_failed(self.log.turn_off(index), "delete");
        self.holes.notify_one();
    }

    fn append(&self, changes: EntryChanges) {
        self.append_for(DatabaseId::DEFAULT, changes);
    }

    fn append_for(&self, database: DatabaseId, changes: EntryChanges) {
        (self.log).append_for(database.0, changes.index.saturating_sub(1), &changes);
    }

    fn skip(&self, index: u64) {
        self.log.skip_to(index);
        self.holes.notify_one();
    }

    fn sync(&self) {
        if self.since().is_some() {
            warn_if_failed(self.log.sync(), "sync");
            // A write may have failed since the last sync.
            self.holes.notify_one();
        }
    }
}
