//! Checkpoints that an operator requests. Unlike a scheduled checkpoint, such a checkpoint includes
//! the last write.

use super::admin_error;
use crate::Mode;
use sqlrep_core::Route;
use sqlrep_engine::machine::Member;
use sqlrep_engine::storage::Storage;
use sqlrep_service::AdminError;
use std::time::Duration;

/// Timeout for each step that needs the leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);

/// Maximum number of checkpoints that are made in order to cover the last writes.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

fn incomplete(cause: impl std::fmt::Display) -> AdminError {
    AdminError::Rejected(format!(
        "the checkpoint doesn't include the last writes: {cause}"
    ))
}

/// Writes all acknowledged writes to the database file, or all applied writes if there is no
/// leader. Returns whether there was anything to write.
pub(crate) async fn checkpoint_all(member: &Member, storage: &Storage) -> Result<bool, AdminError> {
    let (status, replica) = (member.status(), &storage.replica);
    if status.leader.is_some()
        && let Err(error) = member.catch_up(LEADER_WAIT_MAX).await
    {
        tracing::info!(%error, "failed to catch up before a checkpoint");
    }
    let wanted = replica.store().committed().position;
    for attempt in 0..ATTEMPTS_MAX {
        let durable = member.checkpoint(true).await.map_err(admin_error)?;
        if replica.store().durable().position >= wanted {
            return Ok(durable != status.durable);
        }
        // A write could invalidate the load, and wouldn't create an anchor.
        if replica.is_staged() {
            return Err(incomplete("a database is being loaded"));
        }
        // Unless an anchor is missing, the entry only has to be synced to this node's log.
        let has_anchor = replica.store().anchor().position >= wanted;
        if storage.mode == Mode::Statement && !has_anchor {
            create_reset_point(member).await?;
        }
        if attempt > 0 {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    Err(incomplete("timed out"))
}

/// Appends a reset point to the log, and waits until this node has applied it.
async fn create_reset_point(member: &Member) -> Result<(), AdminError> {
    let request = sqlrep_statement_sm::reset_request();
    let written = member.write(request, Route::Forward, LEADER_WAIT_MAX);
    written.await.map_err(incomplete)?;
    let applied = member.catch_up(LEADER_WAIT_MAX).await;
    applied.map_err(incomplete)
}
