//! The chain of backup files that the leader writes. Each file is named after a range of log
//! indexes.
//!
//! Invariant: a file contains the pages that a range of log entries changed, as of the last entry
//! in that range. This content is the same on every node, so a late file from a deposed leader is
//! compatible with its successor's files, whichever is stored first.
//!
//! A history that isn't provably this cluster's is never extended. Instead, a snapshot is stored
//! with a TXID above every existing one. The TXID of that snapshot has no file in level 0, so
//! neither a restore nor compaction can combine files from both sides of the snapshot.

use super::history::{Ancestry, History, Pages, State};
use sqlrep_backup::databases::Upload;
use sqlrep_backup::{BackupError, Owner, PageSize, Provenance, Stamp, Txid, Writer, losses};
use sqlrep_core::{ClusterId, LogIndex};

/// The backup chain of one cluster.
#[derive(Clone)]
pub(super) struct BackupChain {
    writer: Writer,
    cluster: ClusterId,
    /// The offset from this cluster's log indexes to TXIDs.
    offset: u64,
    /// The log index up to which the backup is complete.
    index: Option<u64>,
}

impl BackupChain {
    /// Resumes the chain at a destination. The caller must have confirmed its leadership after it
    /// inspected the destination.
    pub(super) fn resume(
        writer: Writer,
        cluster: ClusterId,
        provenance: &Provenance,
        history: &dyn History,
    ) -> Self {
        // The stamp may be that of a lost file, whose TXID must not get another meaning.
        let known = provenance.stamp.map_or(Txid(0), |(txid, _)| txid);
        let newest = writer.newest().max(known).0;
        let (offset, index) = match (provenance.owner, provenance.stamp) {
            (_, Some((txid, stamp))) if stamp.cluster == cluster.0 => {
                let offset = txid.0.saturating_sub(stamp.index);
                let is_intact = txid == writer.newest() && writer.damage().is_none();
                match history.ancestry(stamp) {
                    Ancestry::Equal(index) => (offset, is_intact.then_some(index)),
                    Ancestry::Unknown => (offset, None),
                    Ancestry::Diverged => {
                        tracing::warn!(
                            index = stamp.index,
                            "the backup contains a state that is not in this cluster's log, \
                             possibly because the data directory was rolled back; storing a new \
                             snapshot"
                        );
                        (newest, None)
                    }
                }
            }
            (Some(Owner::Cluster(id)), None) if id == cluster.0 => (0, None),
            _ => (newest, None),
        };
        Self {
            writer,
            cluster,
            offset,
            index,
        }
    }

    /// Returns the backed-up log index, or `None` if the destination does not yet hold a state of
    /// this cluster that can be extended.
    pub(super) fn index(&self) -> Option<LogIndex> {
        self.index.map(LogIndex)
    }

    /// Returns the highest TXID that is stored.
    pub(super) fn newest(&self) -> Txid {
        self.writer.newest()
    }

    /// Describes the newest file, if a cluster wrote it.
    pub(super) fn last_upload(&self) -> Option<Upload> {
        self.writer.last().and_then(Upload::of)
    }

    /// Makes the next upload a snapshot.
    pub(super) fn require_snapshot(&mut self) {
        self.index = None;
    }

    /// Returns whether a snapshot is required but the TXID of the current state is already in use.
    pub(super) fn lacks_snapshot_txid(&self, history: &dyn History) -> bool {
        self.index.is_none() && self.txid(history.newest().index) <= self.newest()
    }

    /// Returns whether a file that ends at `txid` and has this stamp can belong to this chain.
    pub(super) fn contains(&self, txid: Txid, stamp: Stamp, history: &dyn History) -> bool {
        stamp.cluster == self.cluster.0
            && txid == self.txid(stamp.index)
            && history.ancestry(stamp) != Ancestry::Diverged
    }

    /// Returns `false` if another history has superseded this chain at the destination. Missing
    /// files are detected separately, by the monitor.
    pub(super) fn matches(&self, provenance: &Provenance, history: &dyn History) -> bool {
        match provenance.stamp {
            Some((txid, stamp)) if txid < self.newest() => stamp.cluster == self.cluster.0,
            Some((txid, stamp)) => self.contains(txid, stamp, history),
            None => provenance.owner != Some(Owner::External),
        }
    }

    /// Uploads the changes since the last upload. Returns whether a file was stored.
    pub(super) async fn upload_changes(
        &mut self,
        history: &dyn History,
        unix_ms: i64,
    ) -> Result<bool, BackupError> {
        let (state, changed) = history.since(self.index);
        let now = state.index;
        if state.pages() == 0 || self.index.is_some_and(|index| now <= index) {
            return Ok(false);
        }
        let Some(changed) = changed else {
            if self.txid(now) <= self.newest() {
                self.offset = self.newest().0;
            }
            self.put_whole(history, state, unix_ms).await?;
            return Ok(true);
        };
        let any = !changed.is_empty();
        if any {
            let (size, stamp) = (size(&state)?, self.stamp(&state));
            history.remember(&state);
            let pages = Pages::some(state.pin, size, changed);
            let max = self.txid(now);
            self.writer
                .put_to(max, pages, unix_ms, stamp.origin())
                .await?;
        }
        self.index = Some(now);
        Ok(any)
    }

    /// Returns whether the next upload extends the chain, rather than starting a new one.
    pub(super) fn can_append(&self, history: &dyn History) -> bool {
        history.since(self.index).1.is_some()
    }

    /// Uploads a snapshot of the whole database.
    pub(super) async fn put_whole(
        &mut self,
        history: &dyn History,
        state: State,
        unix_ms: i64,
    ) -> Result<(), BackupError> {
        let (now, size, stamp) = (state.index, size(&state)?, self.stamp(&state));
        history.remember(&state);
        // Unlike a file of changes, a snapshot leaves no gap if its predecessors are gone.
        self.record_lost_uploads().await?;
        let pages = Pages::all(state.pin, size);
        let max = self.txid(now);
        self.writer
            .put_whole(max, pages, unix_ms, stamp.origin())
            .await?;
        self.index = Some(now);
        Ok(())
    }

    /// Records a loss if the destination no longer has the newest file of this chain.
    pub(super) async fn record_lost_uploads(&self) -> Result<(), BackupError> {
        losses::record_if_lost(self.writer.destination(), self.newest()).await
    }

    /// Records a loss if a resumed chain lacks a state that was `reported` as backed up before the
    /// destination was inspected. `last` is the newest known stamp, with its transaction.
    pub(super) async fn record_loss(
        &self,
        last: Option<(Txid, Stamp)>,
        reported: Option<(u64, u64)>,
    ) -> Result<(), BackupError> {
        let is_lost = match last.filter(|(txid, _)| *txid >= self.newest()) {
            // Only a report tells a backup that has lost all its files from a new one.
            None if self.newest() == Txid(0) => reported.is_some_and(|(_, checksum)| checksum != 0),
            // The newest upload never expires, and nothing shows that no other one followed it.
            None => true,
            Some((_, stamp)) => reported.is_some_and(|(index, checksum)| {
                // Entries that change nothing have no file, and neither has an empty database.
                let has_file = ![stamp.checksum, 0].contains(&checksum);
                stamp.cluster == self.cluster.0 && stamp.index < index && has_file
            }),
        };
        let end = reported.map_or(Txid(0), |(index, _)| self.txid(index));
        match is_lost {
            true => losses::record(self.writer.destination(), self.newest(), end).await,
            false => Ok(()),
        }
    }

    fn txid(&self, index: u64) -> Txid {
        Txid(self.offset.saturating_add(index))
    }

    fn stamp(&self, state: &State) -> Stamp {
        Stamp {
            cluster: self.cluster.0,
            index: state.index,
            checksum: state.checksum(),
        }
    }
}

fn size(state: &State) -> Result<PageSize, BackupError> {
    PageSize::new(state.pin.page_size().bytes()).map_err(|error| BackupError::Source {
        source: error.into(),
    })
}
