//! The status of all databases of `sqlrep replicate`, and the heartbeat that depends on it.

use super::machine;
use sqlrep_backup::{Heartbeat, ReplicateStatus};
use sqlrep_env::Env;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// Interval at which the status is checked while a heartbeat is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Delay before a failed heartbeat is sent again.
const RETRY_DELAY: Duration = Duration::from_secs(15);

/// The status of one database.
pub(super) struct DatabaseHealth {
    pub(super) status: watch::Receiver<ReplicateStatus>,
    pub(super) sync_interval: Duration,
}

/// The status of the whole process.
#[derive(Default)]
pub(super) struct Health {
    /// The replications by path and destination. A file may list a database more than once.
    pub(super) databases: BTreeMap<(PathBuf, String), DatabaseHealth>,
    /// The error from the latest search for new databases.
    pub(super) search_error: Option<String>,
}

impl Health {
    /// Returns whether there are databases, none is failing, and no sync is overdue by more than
    /// `tolerance`.
    fn is_good(&self, tolerance: Duration, now_ms: u64) -> bool {
        let is_current = |database: &DatabaseHealth| {
            let status = database.status.borrow();
            let age = |synced_ms| Duration::from_millis(now_ms.saturating_sub(synced_ms));
            let age_max = database.sync_interval.saturating_add(tolerance);
            let age = status.synced_unix_ms.map(age);
            status.failing.is_none() && age.is_some_and(|age| age <= age_max)
        };
        self.search_error.is_none()
            && !self.databases.is_empty()
            && self.databases.values().all(is_current)
    }
}

/// Sends heartbeats for as long as the future is polled, except while the backups aren't healthy.
pub(super) async fn send_heartbeats(heartbeat: &Heartbeat, health: watch::Receiver<Health>) {
    let clock = Env::real().clock;
    loop {
        while !health.borrow().is_good(heartbeat.interval, clock.wall().0) {
            sleep(CHECK_INTERVAL).await;
        }
        let started = clock.now();
        let delay = if send_heartbeat(heartbeat).await {
            heartbeat.interval
        } else {
            RETRY_DELAY
        };
        sleep(delay.saturating_sub(clock.now().since(started))).await;
    }
}

/// Sends one heartbeat, and returns whether that succeeded.
pub(super) async fn send_heartbeat(heartbeat: &Heartbeat) -> bool {
    let sent = heartbeat.send(&machine::variable).await;
    sent.inspect_err(|error| tracing::warn!(%error, "failed to send a heartbeat"))
        .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_database_must_have_a_recent_sync_and_no_error() {
        let second = Duration::from_secs(1);
        let mut health = Health::default();
        assert!(!health.is_good(second, 0));
        let statuses = ["a", "b"].map(|name| {
            let (sender, status) = watch::channel(ReplicateStatus::default());
            let database = DatabaseHealth {
                status,
                sync_interval: second,
            };
            health
                .databases
                .insert(("db".into(), name.into()), database);
            sender
        });
        for status in &statuses {
            assert!(!health.is_good(second, 0));
            status.send_modify(|status| status.synced_unix_ms = Some(0));
        }
        assert!(health.is_good(second, 2000) && !health.is_good(second, 2001));
        statuses[1].send_modify(|status| status.failing = Some("unreachable".to_owned()));
        assert!(!health.is_good(second, 0));
    }
}
