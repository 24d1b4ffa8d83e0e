//! Updates the identity file of a running node on a dedicated worker.

use super::identity::IdentityFile;
use sqlrep_disk::Disk;
use sqlrep_env::{Actor, Executor};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Capacity of the worker's queue. Updates are rare: the cluster ID is set once, and settings
/// change occasionally.
const UPDATES_MAX: usize = 4;

/// Interval between attempts to update the file.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The writer of an identity file. `I` is the caller's view of the file's contents.
pub struct IdentityWriter<I> {
    worker: Actor<(Arc<dyn Disk>, I)>,
    to_file: fn(&I) -> IdentityFile,
}

impl<I: Clone + Send + 'static> IdentityWriter<I> {
    pub fn start(
        executor: &dyn Executor,
        disk: Arc<dyn Disk>,
        identity: I,
        to_file: fn(&I) -> IdentityFile,
    ) -> Self {
        let worker = Actor::start(executor, "identity", UPDATES_MAX, (disk, identity));
        Self { worker, to_file }
    }

    /// Applies `change` to the file. Returns `false` on failure, leaving the file unchanged.
    pub async fn update(&self, change: impl FnOnce(&mut I) + Send + 'static) -> bool {
        let ((sender, receiver), to_file) = (oneshot::channel(), self.to_file);
        let queued = self.worker.send(move |(disk, identity)| {
            let mut changed = identity.clone();
            change(&mut changed);
            let saved = to_file(&changed).save(&**disk);
            match &saved {
                Ok(()) => *identity = changed,
                Err(error) => {
                    tracing::error!(
                        %error,
                        "failed to write the cluster ID and settings to the data directory; \
                         retrying"
                    );
                }
            }
            // The send fails only if the caller has stopped waiting.
            sender.send(saved.is_ok()).ok();
        });
        queued.is_ok() && receiver.await.unwrap_or(false)
    }

    /// Repeats [`update`](Self::update) until it succeeds.
    pub async fn store(&self, change: impl FnOnce(&mut I) + Clone + Send + 'static) {
        while !self.update(change.clone()).await {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
