//! The configuration that all epochs of a machine share.

use sqlrep_sql::{Rules, SqlSettings, Writer};
use sqlrep_state_machine::{CaptureCache, Replica};
use sqlrep_store::PageNumber;
use std::sync::{Arc, OnceLock};

/// Returns the oldest rules that a member is known to be limited to.
pub(crate) type RulesProvider = Box<dyn Fn() -> Rules + Send + Sync>;

#[derive(Clone)]
pub(crate) struct EpochConfig {
    /// Outlives each epoch, because filling it again can take a scan of the database.
    pub(crate) capture_cache: CaptureCache,
    pub(crate) replica: Arc<Replica>,
    pub(crate) settings: SqlSettings,
    /// Shared by all databases. It is set after the member has started.
    pub(crate) rules_provider: Arc<OnceLock<RulesProvider>>,
    /// Maximum total size in bytes of the page images in one part of a page set.
    pub(crate) part_image_bytes_max: usize,
}

impl EpochConfig {
    /// Returns the rules for the next write. Only the leader executes it, but every member must be
    /// able to open the schema that it leaves. No version before 11 has widened those schemas.
    pub(crate) fn rules(&self) -> Rules {
        let provider = self.rules_provider.get();
        provider.map_or(Rules::default(), |provider| provider().max(Rules::V10))
    }

    /// Gives `writer` the current rules and the limits of a new page set.
    pub(crate) fn begin_entry(&self, writer: &mut Writer) {
        writer.set_memory_limit(self.replica.sql_memory().write_limit());
        writer.begin_entry_under(self.rules());
    }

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
