//! Sends the pages of one database of a snapshot, except those that the receiver has offered.
//!
//! Invariant: the pages that a chunk covers don't depend on offers, so a transfer can resume.

use crate::offer::{self, Offered};
use crate::{ReplicaError, chunk};
use bytes::{BufMut, Bytes};
use sqlrep_store::{PageCount, PageNumber, PageSize, Pin};

pub(crate) struct PageSender {
    page_size: PageSize,
    count: PageCount,
    next: u32,
    offered: Offered,
    /// Whether the receiver will send more offers.
    more: bool,
    omitted: u64,
}

impl PageSender {
    pub(crate) fn new(count: PageCount, page_size: PageSize) -> Self {
        Self {
            page_size,
            count,
            next: 1,
            offered: Offered::default(),
            more: false,
            omitted: 0,
        }
    }

    /// Begins at the first of `count` pages.
    pub(crate) fn restart(&mut self, count: PageCount, expects_offer: bool) {
        *self = Self {
            more: expects_offer,
            omitted: self.omitted,
            ..Self::new(count, self.page_size)
        };
    }

    /// Returns the number of pages that have been omitted, including before a restart.
    pub(crate) const fn omitted(&self) -> u64 {
        self.omitted
    }

    fn pages_of_next_chunk(&self) -> impl Iterator<Item = PageNumber> {
        let pages = (self.next..=self.count.0).filter_map(PageNumber::new);
        let sent = pages.filter(|page| *page != self.page_size.lock_page());
        sent.take(chunk::pages_max(self.page_size))
    }

    pub(crate) fn is_done(&self) -> bool {
        self.pages_of_next_chunk().next().is_none()
    }

    /// Passes over the next chunk. Returns false if there is none.
    pub(crate) fn skip(&mut self) -> bool {
        let last = self.pages_of_next_chunk().last();
        self.next = last.map_or(self.next, |last| last.get() + 1);
        last.is_some()
    }

    pub(crate) fn take_offer(&mut self, offer: &[u8]) -> Result<(), ReplicaError> {
        self.more = false;
        if offer.is_empty() {
            return Ok(());
        }
        let invalid = |what| damaged(format!("invalid page offer: {what}"));
        let offer = Offered::decode(offer).map_err(invalid)?;
        // A short offer is the last. The receiver would say so only after another chunk.
        self.more = offer.left(1) >= offer::pages_max(self.page_size);
        self.offered.extend(offer, self.next).map_err(invalid)
    }

    pub(crate) fn awaits_offer(&self) -> bool {
        let is_beyond = |last: PageNumber| last.get() >= self.offered.end();
        self.more && self.pages_of_next_chunk().last().is_some_and(is_beyond)
    }

    /// Returns the next chunk, which must exist.
    pub(crate) fn next_chunk(&mut self, pin: &Pin) -> Result<Bytes, ReplicaError> {
        let compare = |page| match self.offered.hash(page) {
            Some(offered) => pin.hash(page).map(|own| (page, own == offered)),
            None => Ok((page, false)),
        };
        let pages: Vec<_> = self
            .pages_of_next_chunk()
            .map(compare)
            .collect::<Result<_, _>>()?;
        let omitted = pages.iter().filter(|(_, is_omitted)| *is_omitted).count();
        let chunk = match omitted {
            0 => images(pin, pages.into_iter().map(|(page, _)| page))?,
            _ => runs(pin, pages.into_iter())?,
        };
        self.omitted += omitted as u64;
        self.skip();
        Ok(chunk)
    }
}

fn images(pin: &Pin, pages: impl Iterator<Item = PageNumber>) -> Result<Bytes, ReplicaError> {
    let mut out = chunk::begin_pages();
    let mut image = vec![0; pin.page_size().bytes() as usize];
    for page in pages {
        pin.read(page, 0, &mut image)?;
        out.put_u32_le(page.get());
        out.put_slice(&image);
    }
    Ok(chunk::seal(out))
}

fn runs(pin: &Pin, pages: impl Iterator<Item = (PageNumber, bool)>) -> Result<Bytes, ReplicaError> {
    let mut out = chunk::begin_runs();
    let mut image = vec![0; pin.page_size().bytes() as usize];
    for run in chunk::runs(pages) {
        chunk::put_run(&mut out, &run);
        for page in run.sent() {
            pin.read(page, 0, &mut image)?;
            out.put_slice(&image);
        }
    }
    Ok(chunk::seal(out))
}

pub(crate) fn damaged(what: impl Into<String>) -> ReplicaError {
    ReplicaError::Snapshot { what: what.into() }
}
