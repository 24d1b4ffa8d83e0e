//! Lets clients of this node wait for the continuous backup, whichever node is the leader.

use super::{LISTEN, Shared};
use crate::front::Front;
use crate::peer::{self, Answer, Ask};
use sqlrep_core::{LogIndex, Role};
use sqlrep_service::{AdminError, BackupStatus, NO_BACKUP};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between status requests, for example after a leader change.
const AGAIN: Duration = Duration::from_millis(50);

impl Front {
    /// Handles another node's request for the backup status. Only the leader waits for `index`.
    pub(crate) async fn backed_up_here(
        &self,
        index: LogIndex,
        in_a_hurry: bool,
        wait_max: Duration,
    ) -> Answer {
        let Some(shared) = &self.facts.backup else {
            return Answer::Refused(NO_BACKUP.to_owned());
        };
        let leads = self.member.role() == Role::Leader;
        let wait_max = if leads {
            wait_max.min(LISTEN)
        } else {
            Duration::ZERO
        };
        Answer::BackedUp(shared.stored(index, in_a_hurry, wait_max).await)
    }

    /// Waits for a stopping leader to upload everything that it has applied. Changed pages are
    /// tracked only in memory, so they would be unknown after a shutdown of the whole cluster.
    pub(crate) async fn complete_backup(&self, wait_max: Duration) {
        let applied = self.member.status().applied.map(|applied| applied.index);
        if let (Some(shared), Some(applied)) = (&self.facts.backup, applied)
            && self.member.role() == Role::Leader
            && !shared.is_failing()
        {
            shared.stored(applied, true, wait_max).await;
        }
    }

    /// Waits until the backup contains the log entry at `index`.
    pub(crate) async fn await_backup(
        &self,
        index: LogIndex,
        wait_max: Duration,
    ) -> Result<(), AdminError> {
        let Some(shared) = &self.facts.backup else {
            return Err(AdminError::Refused(NO_BACKUP.to_owned()));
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
                    Some(why) => AdminError::Refused(why),
                    None => AdminError::Timeout(wait_max),
                });
            }
            sleep(AGAIN.min(left)).await;
        }
    }

    async fn stored_at_leader(
        &self,
        shared: &Shared,
        index: LogIndex,
        wait_max: Duration,
    ) -> Result<BackupStatus, AdminError> {
        let wait_max = wait_max.min(LISTEN);
        if self.member.role() == Role::Leader {
            return Ok(shared.stored(index, true, wait_max).await);
        }
        let Ok(leader) = self.member.leader(wait_max).await else {
            return Err(AdminError::NoLeader);
        };
        let ask = Ask::BackedUp {
            index,
            in_a_hurry: true,
            wait_max,
        };
        match peer::ask(&self.member, leader, &ask, wait_max + AGAIN).await {
            Ok(Answer::BackedUp(status)) => Ok(status),
            Ok(Answer::Refused(why)) => Err(AdminError::Refused(why)),
            // The leader is unreachable or slow. The caller retries if time remains.
            _ => Ok(shared.stored(index, true, Duration::ZERO).await),
        }
    }
}
