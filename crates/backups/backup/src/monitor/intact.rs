//! What a monitor remembers of a backup that was intact at the last check.

use crate::store::{Level, StoredFile};
use sqlrep_ltx::Txid;
use std::collections::BTreeSet;

/// The listing of a backup in which no damage was found.
#[derive(Debug)]
pub(super) struct Intact {
    /// The last transaction that the writer had stored.
    pub(super) stored: Txid,
    pub(super) files: Vec<StoredFile>,
    /// Number of checks since all levels were listed.
    pub(super) checks: usize,
}

impl Intact {
    /// Returns the level whose turn it is to be listed, if any.
    pub(super) fn next_level(&self) -> Option<Level> {
        let used = self.files.iter().map(|file| file.id.level);
        let levels: BTreeSet<Level> = used.chain([Level::CHANGES, Level::SNAPSHOTS]).collect();
        let turn = self.checks / CHECKS_PER_LISTING % levels.len();
        let is_due = self.checks.is_multiple_of(CHECKS_PER_LISTING);
        levels.into_iter().nth(turn).filter(|_| is_due)
    }
}

/// Number of checks for each level that is listed again.
const CHECKS_PER_LISTING: usize = 4;
