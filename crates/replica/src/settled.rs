//! The SQL settings of reader connections. A reader uses its initial settings until the cluster
//! settings change.

use sqlrep_sql::SqlSettings;
use std::sync::{Arc, PoisonError, RwLock};

/// Settings that override the initial settings of all readers, once set.
#[derive(Clone, Default)]
pub(crate) struct Settled(Arc<RwLock<Option<Arc<SqlSettings>>>>);

/// The settings of one reader.
pub(crate) struct Followed {
    settled: Settled,
    first: Arc<SqlSettings>,
}

impl Settled {
    pub(crate) fn set(&self, settings: &SqlSettings) {
        let mut current = self.0.write().unwrap_or_else(PoisonError::into_inner);
        *current = Some(Arc::new(settings.clone()));
    }

    /// Returns a reader's view of the shared settings, which falls back to `settings` until they
    /// are set.
    pub(crate) fn or(&self, settings: &SqlSettings) -> Followed {
        Followed {
            settled: self.clone(),
            first: Arc::new(settings.clone()),
        }
    }
}

impl Followed {
    /// Returns the effective settings. The `Arc` is the same for as long as they are unchanged.
    pub(crate) fn current(&self) -> Arc<SqlSettings> {
        let settled = self
            .settled
            .0
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        settled.as_ref().unwrap_or(&self.first).clone()
    }
}
