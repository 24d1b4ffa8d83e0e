//! Pages that a snapshot receiver already has locally, so that the sender can omit them (safety
//! rule 11: pins and spilling).
//!
//! Local pages come from an abandoned transfer or from this node's own database. The database need
//! not be trusted, because each page is identified by its hash. A local page is used only if, at
//! the time of use, it still has the hash that was offered. Unreadable and corrupt pages are not
//! offered.
//!
//! The sender decides which pages to omit, and the whole-database checksum validates the result.

use crate::offer::{self, Offered};
use bytes::Bytes;
use sqlrep_store::{Installer, PageNumber, PageSize, Pin, page_hash};

pub(crate) struct LocalPages {
    page_size: PageSize,
    /// The pages of an abandoned transfer. They take precedence over this node's own database.
    partial: Option<Installer>,
    /// This node's database at the time of the first offer.
    own: Pin,
    offered: Offered,
    /// Whether all pages have been offered.
    is_done: bool,
    /// The most recently read page.
    image: Vec<u8>,
}

impl LocalPages {
    pub(crate) fn new(page_size: PageSize, partial: Option<Installer>, own: Pin) -> Self {
        Self {
            page_size,
            partial,
            own,
            offered: Offered::default(),
            is_done: false,
            image: vec![0; page_size.bytes() as usize],
        }
    }

    /// Returns the next offer of page hashes, given that `next` is the next page to be received.
    /// Returns `None` if no offer is due, and an empty offer once all pages have been offered.
    pub(crate) fn offer(&mut self, next: u32) -> Option<Bytes> {
        let most = offer::pages_max(self.page_size);
        if self.is_done || self.offered.left(next) > most / 2 {
            return None;
        }
        let first = self.offered.end().max(next);
        let last = first.saturating_add(most - 1).min(self.pages());
        if first > last {
            self.is_done = true;
            return Some(Bytes::new());
        }
        let hash = |number| {
            let page = PageNumber::new(number).expect("page numbers start at 1");
            self.read(page).unwrap_or(0)
        };
        let hashes: Vec<u64> = (first..=last).map(hash).collect();
        let more = Offered::of(first, hashes);
        let offer = more.encode();
        let extended = self.offered.extend(more, next);
        extended.expect(
            "a new offer continues the previous one, and at most half of the previous one remains",
        );
        Some(offer)
    }

    fn pages(&self) -> u32 {
        let partial = self
            .partial
            .as_ref()
            .map_or(0, |partial| partial.received_pages().0);
        partial.max(self.own.end().pages.0)
    }

    /// Returns the image of an offered page, or `None` if the page was not offered or no longer has
    /// the offered hash.
    pub(crate) fn take(&mut self, page: PageNumber) -> Option<&[u8]> {
        let offered_hash = self.offered.hash(page)?;
        (self.read(page) == Some(offered_hash)).then_some(&self.image)
    }

    /// Reads a page and returns its hash, or `None` if the page is missing or unreadable.
    fn read(&mut self, page: PageNumber) -> Option<u64> {
        let image = &mut self.image;
        let partial = |partial: &mut Installer| matches!(partial.read_back(page, image), Ok(true));
        let is_read = self.partial.as_mut().is_some_and(partial) || {
            let is_own = self.own.end().pages.contains(page) && page != self.page_size.lock_page();
            is_own && self.own.read(page, 0, image).is_ok()
        };
        is_read.then(|| page_hash(page, &self.image))
    }

    /// Returns the pages received by an abandoned transfer.
    pub(crate) fn into_partial(self) -> Option<Installer> {
        self.partial
    }

    /// Restarts the offers for a new sender.
    pub(crate) fn restart(&mut self) {
        self.offered = Offered::default();
        self.is_done = false;
    }
}
