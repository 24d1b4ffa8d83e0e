//! Warns if the nodes back up to separate local directories. Each directory then ends at the last
//! term of its node, and a restore from it silently returns that old state.

use super::manager::BackupManager;
use sqlrep_core::Term;
use std::sync::atomic::Ordering;

pub const NOT_SHARED: &str = "this node's backup directory isn't the leader's, so a restore \
    from it would lack recent writes; give all nodes one bucket, SFTP server or shared file system";

/// A follower's check that it sees the leader's files, until it succeeds in each term.
#[derive(Default)]
pub(super) struct SharedDirectoryCheck {
    /// The term and the time of the last upload in the leader's previous report.
    reported: Option<(Term, Option<u64>)>,
    checked: Option<Term>,
}

impl SharedDirectoryCheck {
    pub(super) async fn observe(
        &mut self,
        manager: &BackupManager,
        term: Term,
        stored_ms: Option<u64>,
    ) {
        // A new leader reports its predecessor's upload before it has written its own lease.
        let before = self.reported.replace((term, stored_ms));
        let has_uploaded = before.is_some_and(|it| it.0 == term && it.1 != stored_ms);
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
