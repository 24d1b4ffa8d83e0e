//! The configuration that all epochs of a machine share.

use sqlrep_replica::{CaptureCache, Replica};
use sqlrep_sql::SqlSettings;
use sqlrep_store::PageNumber;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct EpochConfig {
    /// Outlives each epoch, because filling it again can take a scan of the database.
    pub(crate) capture_cache: CaptureCache,
    pub(crate) replica: Arc<Replica>,
    pub(crate) settings: SqlSettings,
    /// Maximum total size in bytes of the page images in one part of a page set.
    pub(crate) part_image_bytes_max: usize,
}

impl EpochConfig {
    /// Returns the maximum size of the images in one part of a set with `pages`.
    pub(crate) fn part_bytes(&self, pages: &[PageNumber]) -> usize {
        // A long set keeps the pipeline full, in which every node has several copies of each part,
        // and acknowledgements wait behind them.
        const LONG_SET_BYTES: usize = 32 << 20;
        const LONG_SET_PART_BYTES: usize = 2 << 20;
        let page_bytes = self.replica.store().page_size().bytes() as usize;
        match pages.len() > LONG_SET_BYTES / page_bytes {
            true => self.part_image_bytes_max.min(LONG_SET_PART_BYTES),
            false => self.part_image_bytes_max,
        }
    }
}
