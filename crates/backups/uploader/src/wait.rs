//! Lets clients of this node wait for the continuous backup, whichever node is the leader.

use super::LONG_POLL_MAX;
use super::backups::Backups;
use super::status::BackupState;
use sqlrep_core::{LogIndex, Role};
use sqlrep_engine::peer::{self, PeerRequest, PeerResponse};
use sqlrep_service::{AdminError, BackupStatus, NO_BACKUP};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between status requests, for example after a leader change.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Backups {
    /// Handles another node's request for the backup status. Only the leader waits for `index`.
    pub async fn serve_status(
        &self,
        index: LogIndex,
        urgent: bool,
        wait_max: Duration,
    ) -> PeerResponse {
        let Some(shared) = &self.continuous else {
            return PeerResponse::Rejected(NO_BACKUP.to_owned());
        };
        let leads = self.member.role() == Role::Leader;
        let wait_max = if leads {
            wait_max.min(LONG_POLL_MAX)
        } else {
            Duration::ZERO
        };
        PeerResponse::BackedUp(shared.wait_until_stored(index, urgent, wait_max).await)
    }

    /// Waits until the backup contains the log entry at `index`.
    pub async fn wait_until_stored(
        &self,
        index: LogIndex,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let Some(shared) = &self.continuous else {
            return Err(AdminError::Rejected(NO_BACKUP.to_owned()));
        };
        let until = Instant::now() + wait_max;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let status = self.stored_at_leader(shared, index, left).await?;
            if status.index >= Some(index) {
                return Ok(());
            }
            if left.is_zero() {
                return Err(match status.failing {
                    Some(why) => AdminError::Rejected(why),
                    None => AdminError::Timeout(wait_max),
                });
            }
            sleep(RETRY_INTERVAL.min(left)).await;
        }
    }

    async fn stored_at_leader(
        &self,
        shared: &BackupState,
        index: LogIndex,
        wait_max: Duration,
    ) -> Result<BackupStatus, AdminError> {
        let wait_max = wait_max.min(LONG_POLL_MAX);
        if self.member.role() == Role::Leader {
            return Ok(shared.wait_until_stored(index, true, wait_max).await);
        }
        let Ok(leader) = self.member.leader(wait_max).await else {
            return Err(AdminError::NoLeader);
        };
        let request = PeerRequest::BackedUp {
            index,
            urgent: true,
            wait_max,
        };
        match peer::call_leader(&self.member, leader, &request, wait_max + RETRY_INTERVAL).await {
            Ok(PeerResponse::BackedUp(status)) => Ok(status),
            Ok(PeerResponse::Rejected(why)) => Err(AdminError::Rejected(why)),
            // The leader is unreachable or slow. The caller retries if time remains.
            _ => Ok(shared.wait_until_stored(index, true, Duration::ZERO).await),
        }
    }
}
