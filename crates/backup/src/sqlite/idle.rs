//! Waits for writes to an idle database, using file system notifications for its directory.

use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Maximum wait without a notification, so that periodic maintenance still runs on time.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Polling interval when file system notifications are unavailable.
const BLIND: Duration = Duration::from_millis(20);

/// Watches the directory of a database for changes.
pub(super) struct Idle {
    changed: Arc<Notify>,
    /// `None` if the directory can't be watched.
    watcher: Option<RecommendedWatcher>,
}

impl Idle {
    /// Starts watching the directory that contains the database at `path`.
    pub(super) fn beside(path: &Path) -> Self {
        let changed = Arc::new(Notify::new());
        let heard = changed.clone();
        let told = move |event: notify::Result<Event>| {
            // Ignore reads. After a watcher error, wake the caller in case a change was missed.
            if !matches!(
                event,
                Ok(Event {
                    kind: EventKind::Access(_),
                    ..
                })
            ) {
                heard.notify_one();
            }
        };
        let folder = path.parent().filter(|folder| *folder != Path::new(""));
        let watcher = notify::recommended_watcher(told).and_then(|mut watcher| {
            watcher.watch(
                folder.unwrap_or(Path::new(".")),
                RecursiveMode::NonRecursive,
            )?;
            Ok(watcher)
        });
        if let Err(error) = &watcher {
            tracing::warn!(%error, "failed to watch the database directory for changes; polling instead");
        }
        Self {
            changed,
            watcher: watcher.ok(),
        }
    }

    /// Waits for a notification or a timeout. Returns whether the database may have changed since
    /// the previous call.
    pub(super) async fn over(&self) -> bool {
        let wait_max = if self.watcher.is_some() {
            IDLE_MAX
        } else {
            BLIND
        };
        let told = timeout(wait_max, self.changed.notified()).await;
        told.is_ok() || self.watcher.is_none()
    }
}
