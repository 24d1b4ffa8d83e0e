//! Waits for writes to an idle database, using file system notifications for its directory.

use crate::restore::parent_directory;
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Maximum wait without a notification, so that periodic maintenance still runs on time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Polling interval when file system notifications are unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Watches the directory of a database for changes.
pub(super) struct ChangeWatcher {
    changed: Arc<Notify>,
    /// `None` if the directory can't be watched.
    watcher: Option<RecommendedWatcher>,
}

impl ChangeWatcher {
    /// Starts watching the directories that contain `files`.
    pub(super) fn new(files: &[&Path]) -> Self {
        let changed = Arc::new(Notify::new());
        let notifier = changed.clone();
        let on_event = move |event: notify::Result<Event>| {
            // Ignore reads. After a watcher error, wake the caller in case a change was missed.
            if !matches!(
                event,
                Ok(Event {
                    kind: EventKind::Access(_),
                    ..
                })
            ) {
                notifier.notify_one();
            }
        };
        let watcher = notify::recommended_watcher(on_event).and_then(|mut watcher| {
            for file in files {
                watcher.watch(parent_directory(file), RecursiveMode::NonRecursive)?;
            }
            Ok(watcher)
        });
        if let Err(error) = &watcher {
            tracing::warn!(
                %error,
                "failed to watch the database directory for changes; polling instead"
            );
        }
        Self {
            changed,
            watcher: watcher.ok(),
        }
    }

    /// Waits for a notification or a timeout. Returns whether the database may have changed since
    /// the previous call.
    pub(super) async fn wait(&self) -> bool {
        let wait_max = if self.watcher.is_some() {
            IDLE_TIMEOUT
        } else {
            POLL_INTERVAL
        };
        let notified = timeout(wait_max, self.changed.notified()).await;
        notified.is_ok() || self.watcher.is_none()
    }
}
