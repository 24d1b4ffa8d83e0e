//! Warns if the nodes back up to separate local directories. Each directory then ends at the last
//! term of its node, and a restore from it silently returns that old state.

use super::manager::BackupManager;
use sqlrep_core::{EntryId, LogIndex, Term};
use std::sync::atomic::Ordering;

pub const NOT_SHARED: &str = "this node's backup directory isn't the leader's, so a restore \
    from it would lack recent writes; give all nodes one bucket, SFTP server or shared file system";

/// A follower's check that it sees the leader's files, until it succeeds in each term.
#[derive(Default)]
pub(super) struct SharedDirectoryCheck {
    /// The first entry that this check has seen applied in the current term.
    first: Option<EntryId>,
    checked: Option<Term>,
}

impl SharedDirectoryCheck {
    /// Handles the leader's report that the backup reaches the entry `stored`.
    pub(super) async fn observe(&mut self, manager: &BackupManager, stored: Option<LogIndex>) {
        let Some(applied) = *manager.member.applied().borrow() else {
            return;
        };
        let first = self.first.filter(|first| first.term == applied.term);
        let EntryId { term, index } = *self.first.insert(first.unwrap_or(applied));
        // A new leader reports its predecessor's uploads before it has written its own lease. Only
        // an entry of its own term shows that it has.
        let has_uploaded = stored >= Some(index);
        let directory = manager.backup.store.name();
        if !has_uploaded || self.checked == Some(term) || directory.contains("://") {
            return;
        }
        let lease = manager.lease_file(manager.member.cluster(), term);
        let written = lease.is_written().await;
        let is_shared = matches!(written, Ok(true));
        self.checked = is_shared.then_some(term);
        if !manager
            .shared
            .is_separate
            .swap(!is_shared, Ordering::Relaxed)
            && !is_shared
        {
            let error = written.err().map(tracing::field::display);
            tracing::warn!(%directory, error, "{NOT_SHARED}");
        }
    }
}
