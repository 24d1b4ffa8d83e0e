//! The handle through which features access this node's copy of the database.

use crate::Mode;
use crate::settings::SharedSettings;
use sqlrep_core::DatabaseId;
use sqlrep_env::Env;
use sqlrep_state_machine::{LocalReader, Replica};
use sqlrep_store::Store;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

/// This node's copy of the database, and the settings that apply to it.
#[derive(Clone)]
pub struct Storage {
    pub replica: Arc<Replica>,
    pub mode: Mode,
    pub settings: SharedSettings,
    /// The databases into which this node has loaded a file, until their indexes are due for a
    /// check. All databases share it.
    pub loaded: watch::Sender<BTreeSet<DatabaseId>>,
}

impl Storage {
    pub fn store(&self) -> &Arc<Store> {
        self.replica.store()
    }

    pub fn env(&self) -> &Env {
        self.replica.env()
    }

    /// Returns the checksum of the database, or `None` if the database is empty.
    pub fn data_checksum(&self) -> Option<u64> {
        let end = self.store().committed();
        (end.pages.0 > 0).then_some(end.checksum.0)
    }

    /// Records that a database has new contents, which another SQLite may have written.
    pub fn note_load(&self, id: DatabaseId) {
        let is_watched = !self.loaded.is_closed();
        self.loaded
            .send_if_modified(|ids| is_watched && ids.insert(id));
    }

    pub fn take_loaded(&self) -> BTreeSet<DatabaseId> {
        self.loaded.send_replace(BTreeSet::new())
    }

    /// Returns a reader that runs queries on the caller's thread.
    pub fn reader(&self) -> LocalReader {
        self.replica.reader(&self.settings.get().sql)
    }
}
