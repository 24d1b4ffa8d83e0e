//! Exposes a store's newest applied state as the [`PageSource`] that page sets are applied to.

use crate::PageSource;
use sqlrep_store::{Checksum, EntryEnd, Image, PageCount, PageNumber, PageSize, Store, StoreError};
use std::sync::Arc;

/// The committed pages of a store. They stay readable while newer versions are created, because the
/// committed version does not advance during that time.
pub(crate) struct CommittedPages<'a> {
    store: &'a Store,
    end: Arc<EntryEnd>,
}

impl<'a> CommittedPages<'a> {
    /// Captures the currently committed state.
    pub(crate) fn of(store: &'a Store) -> Self {
        let end = store.committed();
        Self { store, end }
    }
}

impl PageSource for CommittedPages<'_> {
    fn page_size(&self) -> PageSize {
        self.store.page_size()
    }

    fn count(&self) -> PageCount {
        self.end.pages
    }

    fn checksum(&self) -> Checksum {
        self.end.checksum
    }

    fn image(&self, page: PageNumber) -> Result<Image, StoreError> {
        self.store.image_at(page, self.end.version)
    }

    fn hash(&self, page: PageNumber) -> Result<u64, StoreError> {
        Ok(self.store.hash_at(page, self.end.version))
    }
}
