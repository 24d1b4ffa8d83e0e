//! What the upload loops of the default database and of the named ones share.

use crate::backup::status::Progress;
use std::sync::{Mutex, PoisonError};
use tokio::sync::{Notify, SetOnce};

#[derive(Default)]
pub(in crate::backup) struct NamedUploads {
    pub(super) started: SetOnce<()>,
    progress: Mutex<Progress>,
    changed: Notify,
}

impl NamedUploads {
    /// Lets the uploads begin, once the default database's chain belongs to this cluster.
    pub(in crate::backup) fn start(&self) {
        // An error means that they have begun.
        self.started.set(()).ok();
    }

    pub(in crate::backup) fn progress(&self) -> Progress {
        let progress = self.progress.lock();
        progress.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until the progress has changed.
    pub(in crate::backup) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) fn report(&self, new: Progress) {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        if *progress != new {
            *progress = new;
            self.changed.notify_one();
        }
    }
}
