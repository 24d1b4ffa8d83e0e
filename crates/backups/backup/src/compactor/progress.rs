//! Remembers which maintenance is complete, so that an idle backup isn't listed in search of work.

use crate::store::Level;
use sqlrep_ltx::Txid;
use std::collections::BTreeMap;

/// The maintenance that one compactor has completed. Whatever isn't recorded counts as pending.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// For each level, the transaction up to which it was compacted.
    compacted: BTreeMap<Level, Txid>,
    /// The newest transaction at the latest search for expired files, and the time at which more
    /// files expire, in milliseconds since 1970.
    expired: Option<(Txid, i64)>,
}

impl Progress {
    pub(super) const fn new() -> Self {
        Self {
            compacted: BTreeMap::new(),
            expired: None,
        }
    }

    /// Returns the transaction that the level below `level` has reached, if it is known.
    fn source(&self, level: Level, newest: Txid) -> Option<Txid> {
        match Level(level.0 - 1) {
            Level::CHANGES => Some(newest),
            below => self.compacted.get(&below).copied(),
        }
    }

    pub(super) fn needs_compaction(&self, level: Level, newest: Txid) -> bool {
        let source = self.source(level, newest);
        source.is_none() || source != self.compacted.get(&level).copied()
    }

    pub(super) fn record_compaction(&mut self, level: Level, newest: Txid) {
        if let Some(source) = self.source(level, newest) {
            self.compacted.insert(level, source);
        }
    }

    pub(super) fn needs_expiry(&self, newest: Txid, now_ms: i64) -> bool {
        self.expired
            .is_none_or(|(txid, next_ms)| txid != newest || now_ms >= next_ms)
    }

    pub(super) fn record_expiry(&mut self, newest: Txid, next_ms: i64) {
        self.expired = Some((newest, next_ms));
    }

    /// Records that a new file may have made older files unnecessary.
    pub(super) fn require_expiry(&mut self) {
        self.expired = None;
    }
}
