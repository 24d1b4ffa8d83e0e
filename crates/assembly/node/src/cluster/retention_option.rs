//! Brings the retention in a node's options into the cluster setting.
//!
//! Like a switch, a requested retention is applied once, and then recorded in the `identity` file.
//! A restart therefore doesn't undo `sqlrep settings`.

use super::SettingsChanges;
use crate::NodeOptions;
use crate::directory::{Identity, IdentityWriter};
use sqlrep_engine::settings::{BACKUP_RETENTION, Retention, SharedSettings};
use sqlrep_uploader::RetentionChanges;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

/// Timeout for catching up with the leader.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What remains to be done about the retention in this node's options.
pub(crate) struct RetentionOption {
    /// A requested retention that this node hasn't applied yet.
    minimum: Option<Retention>,
}

impl RetentionOption {
    /// Returns the record in `identity` that the requested retention has been applied.
    pub(crate) fn record(options: &NodeOptions, identity: &Identity) -> Option<(String, String)> {
        let requested = options.requested_retention()?.to_string();
        let is_applied = identity.switches.get(BACKUP_RETENTION) == Some(&requested);
        is_applied.then(|| (BACKUP_RETENTION.to_owned(), requested))
    }

    /// Returns `None` if there is nothing to do.
    pub(crate) fn new(options: &NodeOptions, identity: &Identity) -> Option<Self> {
        let is_applied = Self::record(options, identity).is_some();
        let minimum = options.requested_retention().filter(|_| !is_applied);
        let proposes =
            options.own_retention().is_some() && identity.settings.backup_retention.is_none();
        (proposes || minimum.is_some()).then_some(Self { minimum })
    }

    /// Retries until the cluster has the retention. From this call until the end of the first
    /// attempt, the node doesn't report that it is ready.
    pub(crate) fn apply(
        self,
        retention: RetentionChanges,
        settings: SharedSettings,
        changes: Arc<SettingsChanges>,
        identity: Arc<IdentityWriter>,
    ) -> impl Future<Output = ()> {
        changes.is_choosing_retention.store(true, Ordering::Release);
        async move {
            let mut reported = None;
            loop {
                wait_for_final_settings(&retention, &settings).await;
                let result = self.attempt(&retention, &identity).await;
                (changes.is_choosing_retention).store(false, Ordering::Release);
                let Err(why) = result else { return };
                sleep(RETRY_INTERVAL).await;
                // The usual cause of a failure is that another member has made the same change.
                if settings.get().backup_retention.is_none() && reported.as_ref() != Some(&why) {
                    tracing::info!("no backup files expire yet, because {why}");
                    reported = Some(why);
                }
            }
        }
    }

    async fn attempt(
        &self,
        retention: &RetentionChanges,
        identity: &Arc<IdentityWriter>,
    ) -> Result<(), String> {
        retention.choose(self.minimum).await?;
        let Some(minimum) = self.minimum else {
            return Ok(());
        };
        let record = [(BACKUP_RETENTION.to_owned(), minimum.to_string())];
        match identity.update(|it| it.switches.extend(record)).await {
            true => Ok(()),
            false => Err("the identity file can't be written".to_owned()),
        }
    }
}

/// Waits until this node has caught up, and a restore has brought the retention of its backup.
async fn wait_for_final_settings(retention: &RetentionChanges, settings: &SharedSettings) {
    let peers = &retention.peers;
    loop {
        settings.wait_until(|it| !it.is_loading()).await;
        if peers.is_caught_up()
            && peers.member.catch_up(CATCH_UP_MAX).await.is_ok()
            && !settings.get().is_loading()
        {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
