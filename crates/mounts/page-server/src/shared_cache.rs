//! Writes the shared cache, from which clients read pages without a request.
//! `sqlrep_pages_wire::shared_pages` specifies its layout.
//!
//! Invariant: the cache has followed a state before any client learns of that state.

use sqlrep_env::Lock;
use sqlrep_pages_wire::{State, shared_pages};
use sqlrep_store::{Checksum, Pin};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// Maximum number of slots that are cleared one by one. Clearing the whole cache is faster then.
const CLEARED_SLOTS_MAX: usize = 4096;

/// The memory of a shared cache, which initially contains zeros.
pub trait CacheMemory: Send + Sync {
    /// Returns its size, which is constant.
    fn bytes(&self) -> usize;

    /// Writes `bytes` at `offset`.
    ///
    /// # Errors
    ///
    /// Returns the operating system's error.
    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()>;

    /// Fills the memory with zeros.
    ///
    /// # Errors
    ///
    /// Returns the operating system's error.
    fn clear(&self) -> io::Result<()>;
}

pub(super) struct SharedCache {
    memory: Arc<dyn CacheMemory>,
    contents: Lock<Contents>,
}

#[derive(Default)]
struct Contents {
    /// The store's generation, and the newest state of it that has been pinned.
    newest: Option<(u64, State)>,
    /// The page in each slot that is in use.
    slots: BTreeMap<usize, u32>,
}

impl SharedCache {
    pub(super) fn new(memory: Arc<dyn CacheMemory>) -> Self {
        let contents = Lock::default();
        Self { memory, contents }
    }

    fn slot(&self, state: &State, number: u32) -> Option<(usize, usize)> {
        shared_pages::slot(self.memory.bytes(), state.page_size, number)
    }

    /// Removes the pages that are outdated in `state`, which describes `pin`.
    pub(super) fn follow(&self, pin: &Pin, state: State) -> io::Result<()> {
        let (mut contents, generation) = (self.contents.lock(), pin.generation());
        let Contents { newest, slots } = &mut *contents;
        if newest.is_some_and(|(own, it)| (own, it.index) >= (generation, state.index)) {
            return Ok(());
        }
        if !slots.is_empty() {
            let old = newest.filter(|(own, _)| *own == generation);
            let changed = old.and_then(|(_, old)| match old.has_same_pages(&state) {
                true => Some(Vec::new()),
                false => pin.changed_after(old.index, Checksum(old.checksum)),
            });
            let cached = |number: u32| {
                (self.slot(&state, number)).filter(|(slot, _)| slots.get(slot) == Some(&number))
            };
            // A page that was cut off isn't listed, but may have changed in a state in between.
            let cut_off = (state.pages..old.map_or(0, |(_, old)| old.pages)).map(|index| index + 1);
            let outdated: Option<Vec<_>> = changed.map(|pages| {
                let numbers = pages.iter().map(|page| page.get()).chain(cut_off);
                numbers.filter_map(cached).collect()
            });
            if let Some(outdated) = outdated.filter(|it| it.len() <= CLEARED_SLOTS_MAX) {
                for (slot, offset) in outdated {
                    (self.memory).write_at(offset, &[0; shared_pages::HEADER_BYTES])?;
                    slots.remove(&slot);
                }
            } else {
                self.memory.clear()?;
                slots.clear();
            }
        }
        *newest = Some((generation, state));
        Ok(())
    }

    /// Stores a page of `state`, unless the cache has moved past that state.
    pub(super) fn insert(&self, state: &State, number: u32, image: &[u8]) {
        let mut contents = self.contents.lock();
        let is_same = |it: &State| it.generation == state.generation && it.has_same_pages(state);
        let newest = contents.newest.map(|(_, newest)| newest).filter(is_same);
        let (Some(newest), Some((slot, offset))) = (newest, self.slot(state, number)) else {
            return;
        };
        let bytes = shared_pages::encode(&newest, number, image);
        // After a failure, the slot either has its old page or fails the digest.
        if self.memory.write_at(offset, &bytes).is_ok() {
            contents.slots.insert(slot, number);
        }
    }
}
