//! Encodes the parts of a page set, one at a time.

use crate::body::Body;
use crate::epoch_config::EpochConfig;
use crate::events::EventChunk;
use crate::page_set::{encode_part, parts};
use crate::{NewPage, PageModeError, PageSetHeader, Part, PreviousImage};
use bytes::Bytes;
use sqlrep_core::Sealed;
use sqlrep_env::UnixMillis;
use sqlrep_sql::Counters;
use sqlrep_store::{Delta, PageNumber, Store, Version};

/// A page set with parts that are still to be encoded. Its pages stay in the store for as long as
/// the epoch exists.
pub(crate) struct Sealing {
    pub(crate) header: PageSetHeader,
    pub(crate) delta: Delta,
    /// The version that the set builds on.
    pub(crate) from: Version,
    pub(crate) stamp: UnixMillis,
    pub(crate) counters: Counters,
    /// The uncompressed chunk of events for each part, if the set's changes were captured.
    pub(crate) events: Option<Vec<Bytes>>,
    /// Number of parts encoded so far.
    pub(crate) parts_encoded: usize,
}

impl Sealing {
    pub(crate) fn encode_next_part(
        &mut self,
        config: &EpochConfig,
    ) -> Result<Sealed, PageModeError> {
        let image_bytes_max = config.part_bytes(&self.delta.pages);
        let parts = parts(&self.delta.pages, self.header.page_size, image_bytes_max);
        let index = self.parts_encoded;
        let events = self.events.as_ref();
        // The last parts may have only events.
        let pages = parts.get(index).map_or(&[][..], |(_, pages)| pages);
        let narrow = |count| u32::try_from(count).expect("the number of parts fits in 32 bits");
        let part = Part {
            number: narrow(index + 1),
            of: narrow(events.map_or(parts.len(), Vec::len)),
        };
        let changed = self.read_changes(config.replica.store(), pages)?;
        let pages: Vec<_> = changed.iter().map(|(page, new)| (*page, new)).collect();
        let body = Body {
            stamp: self.stamp,
            counters: self.counters,
            events: events.map(|chunks| EventChunk::compress(chunks[index].clone())),
            part: encode_part(&self.header, part, &pages),
        };
        self.parts_encoded += 1;
        Ok(Sealed {
            body: body.encode(),
            parts_left: part.of - part.number,
        })
    }

    /// Returns the new images of `pages`, together with their images after the previous page set.
    fn read_changes(
        &self,
        store: &Store,
        pages: &[PageNumber],
    ) -> Result<Vec<(PageNumber, NewPage)>, PageModeError> {
        let mut changed = Vec::with_capacity(pages.len());
        for &page in pages {
            let new = store.image_at(page, self.delta.version)?;
            let old = if self.delta.base_count.contains(page) {
                PreviousImage::Image(store.image_at(page, self.from)?)
            } else {
                PreviousImage::Zeros
            };
            changed.push((page, NewPage { old, new }));
        }
        Ok(changed)
    }
}
