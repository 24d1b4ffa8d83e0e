//! The current cluster settings, shared by the node's components. Most can change at run time.

use super::stored::StoredSettings;
use std::sync::{Arc, PoisonError, RwLock};

/// A handle to the current cluster settings. All clones share one value.
#[derive(Clone)]
pub(crate) struct SharedSettings(Arc<RwLock<Arc<StoredSettings>>>);

impl SharedSettings {
    pub(crate) fn new(settings: StoredSettings) -> Self {
        Self(Arc::new(RwLock::new(Arc::new(settings))))
    }

    pub(crate) fn get(&self) -> Arc<StoredSettings> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn set(&self, settings: StoredSettings) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(settings);
    }
}
