//! Decides when the default database or the manifest is stored again because of a new key.

use sqlrep_backup::{Store, rotation};
use std::time::Duration;
use tokio::time::Instant;

/// Time after which a check is repeated if it has failed or has asked for a snapshot.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The progress of one backup. It sends no request while there is only one key.
#[derive(Default)]
pub(super) struct Rotation {
    target: Option<String>,
    next_check: Option<Instant>,
}

impl Rotation {
    /// Returns whether the caller has to start a snapshot, with a TXID that no older file has.
    pub(super) async fn needs_snapshot(&mut self, store: &dyn Store) -> bool {
        let target = rotation::target(store);
        let now = Instant::now();

        // A new key is checked at once.
        if target != self.target {
            self.next_check = target.is_some().then_some(now);
            self.target = target;
        }
        if self.next_check.is_none_or(|next| now < next) {
            return false;
        }

        let found = Box::pin(rotation::has_old_key(store)).await;
        self.next_check = match found {
            // The rotation is complete.
            Ok(false) => None,
            // The snapshot may fail, or the check has failed.
            Ok(true) | Err(_) => Some(now + RETRY_INTERVAL),
        };
        found.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to check the key of the backup");
            false
        })
    }
}
