//! What the upload loops of the default database and of the named ones share.

use crate::status::Progress;
use sqlrep_env::Lock;
use tokio::sync::{Notify, SetOnce};

#[derive(Default)]
pub(crate) struct NamedUploads {
    pub(super) started: SetOnce<()>,
    progress: Lock<Progress>,
    changed: Notify,
}

impl NamedUploads {
    /// Lets the uploads begin, once the default database's chain belongs to this cluster.
    pub(crate) fn start(&self) {
        // An error means that they have begun.
        self.started.set(()).ok();
    }

    pub(crate) fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    /// Waits until the progress has changed.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn report(&self, new: Progress) {
        let mut progress = self.progress.lock();
        if *progress != new {
            *progress = new;
            self.changed.notify_one();
        }
    }
}
