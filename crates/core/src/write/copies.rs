//! Keeps forks and loads of named databases from outrunning the checkpoints.

use crate::state::LocalState;
use crate::{StateMachine, WriteError};
use sqlrep_env::Backoff;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum number of copies that are admitted but not applied, and that the machine doesn't count.
const IN_FLIGHT_MAX: usize = 4;

/// The intervals between checks. Each restarts a checkpoint that has failed.
const POLL: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

pub(crate) struct CopyAdmission(Semaphore);

impl CopyAdmission {
    pub(super) const fn new() -> Self {
        Self(Semaphore::const_new(IN_FLIGHT_MAX))
    }

    /// Waits until another copy may be proposed. Keep the result until it has been applied.
    pub(super) async fn admit<M: StateMachine>(
        &self,
        state: &LocalState<M>,
    ) -> Result<SemaphorePermit<'_>, WriteError> {
        let permit = self.0.acquire().await.map_err(|_| WriteError::Stopped)?;
        let mut poll = POLL;
        while (state.machine.databases()).is_some_and(|it| !it.has_room_for_copy()) {
            if state.lacks_space() {
                return Err(WriteError::DiskFull);
            }
            state.checkpoint_awaited.notify_one();
            tokio::time::sleep(poll.advance()).await;
        }
        Ok(permit)
    }
}
