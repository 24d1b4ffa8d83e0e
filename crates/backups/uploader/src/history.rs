//! What a backup chain needs to know about a database's past on this node.

use roaring::RoaringBitmap;
use sqlrep_backup::{PageSize, PageSource, Stamp};
use sqlrep_store::{PageNumber, Pin};
use std::error::Error;
use std::sync::Arc;

/// The relation between a stored state and this node's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ancestry {
    /// This node had the same database at the given log index.
    Equal(u64),
    /// This node had a different database at the stamp's index, or hasn't reached that index.
    Diverged,
    /// This node no longer knows its checksum at the stamp's index.
    Unknown,
}

/// A database as of the log entry `index`.
#[derive(Clone)]
pub(super) struct State {
    pub(super) pin: Arc<Pin>,
    pub(super) index: u64,
}

impl State {
    /// Returns the state as of the last entry that the database has finished.
    pub(super) fn of(pin: Arc<Pin>) -> Self {
        let index = pin.end().position.map_or(0, |position| position.index);
        Self { pin, index }
    }

    pub(super) fn checksum(&self) -> u64 {
        self.pin.end().checksum.0
    }

    pub(super) fn pages(&self) -> u32 {
        self.pin.end().pages.0
    }
}

pub(super) trait History: Sync {
    /// Returns the newest state, and the pages that changed after log index `from` if they are
    /// known.
    fn since(&self, from: Option<u64>) -> (State, Option<RoaringBitmap>);

    /// Compares a stored state with this node's history, by checksum.
    fn ancestry(&self, stamp: Stamp) -> Ancestry;

    /// Remembers the checksum of a state that is about to be uploaded.
    fn remember(&self, state: &State);

    /// Returns the newest state.
    fn newest(&self) -> State {
        self.since(None).0
    }
}

/// Supplies the pages of a pinned state to the backup writer.
pub(super) struct Pages {
    state: Arc<Pin>,
    size: PageSize,
    numbers: Box<dyn Iterator<Item = u32> + Send>,
}

impl Pages {
    /// Selects the given pages.
    pub(super) fn some(state: Arc<Pin>, size: PageSize, pages: RoaringBitmap) -> Box<Self> {
        let numbers = Box::new(pages.into_iter());
        Box::new(Self {
            state,
            size,
            numbers,
        })
    }

    /// Selects all pages.
    pub(super) fn all(state: Arc<Pin>, size: PageSize) -> Box<Self> {
        let (numbers, lock_page) = (1..=state.end().pages.0, state.page_size().lock_page());
        let numbers = Box::new(numbers.filter(move |page| *page != lock_page.get()));
        Box::new(Self {
            state,
            size,
            numbers,
        })
    }
}

impl PageSource for Pages {
    fn page_size(&self) -> PageSize {
        self.size
    }

    fn pages(&self) -> u32 {
        self.state.end().pages.0
    }

    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Box<dyn Error + Send + Sync>> {
        let Some(number) = self.numbers.next() else {
            return Ok(None);
        };
        let at = PageNumber::new(number).ok_or("page numbers start at 1")?;
        self.state.read(at, 0, page)?;
        Ok(Some(number))
    }
}
