//! The SQL settings of reader connections. A reader uses its initial settings until the cluster
//! settings change.

use sqlrep_sql::SqlSettings;
use std::sync::{Arc, PoisonError, RwLock};

/// Settings that override the initial settings of all readers, once set.
#[derive(Clone, Default)]
pub(crate) struct SharedSettings(Arc<RwLock<Option<Arc<SqlSettings>>>>);

/// The settings of one reader.
pub(crate) struct ReaderSettings {
    shared: SharedSettings,
    initial: Arc<SqlSettings>,
}

impl SharedSettings {
    pub(crate) fn set(&self, settings: &SqlSettings) {
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        *current = Some(Arc::new(settings.clone()));
    }

    /// Returns a reader's view of the shared settings, which falls back to `settings` until they
    /// are set.
    pub(crate) fn or(&self, settings: &SqlSettings) -> ReaderSettings {
        ReaderSettings {
            shared: self.clone(),
            initial: Arc::new(settings.clone()),
        }
    }
}

impl ReaderSettings {
    /// Returns the effective settings. The same `Arc` is returned until the settings change.
    pub(crate) fn current(&self) -> Arc<SqlSettings> {
        let shared = self.shared.0.read().unwrap_or_else(PoisonError::into_inner);
        shared.as_ref().unwrap_or(&self.initial).clone()
    }
}
