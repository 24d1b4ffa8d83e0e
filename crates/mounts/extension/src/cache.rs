//! The page cache that all connections of a process share.
//!
//! SQLite drops its own cache after any other connection's commit. This cache instead follows the
//! newest state that the process has seen, and drops only the pages that changed.
//!
//! Invariant: the cached hash of a page is removed by the same code as its image, and is valid for
//! the same states (safety rule 53: direct reads).

use std::collections::HashMap;

use sqlrep_pages_wire::State;

use crate::hashes::{Expected, Hashes, Received};

struct Entry {
    number: u32,
    /// The image is valid from this log index up to the cache's state.
    since: u64,
    was_used: bool,
    image: Box<[u8]>,
}

/// A bounded cache with the "clock" replacement policy.
#[derive(Default)]
pub(crate) struct Cache {
    bytes_max: usize,
    state: Option<State>,
    entries: Vec<Entry>,
    positions: HashMap<u32, usize>,
    hand: usize,
    hashes: Hashes,
}

impl Cache {
    pub(crate) fn state(&self) -> Option<State> {
        self.state
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn limit(&self) -> usize {
        self.bytes_max
    }

    pub(crate) fn set_limit(&mut self, bytes_max: usize) {
        if bytes_max < self.bytes_max {
            self.clear();
        }
        self.bytes_max = bytes_max;
    }

    /// Moves the cache to `state`, unless it is already past that state. `changes` is an earlier
    /// state and the pages that were written between the two.
    pub(crate) fn advance(&mut self, state: State, changes: Option<(State, &[u32])>) {
        match (self.state, changes) {
            (Some(own), _) if own.generation != state.generation => self.clear(),
            (Some(own), _) if own.index >= state.index => return,
            (Some(own), _) if own.has_same_pages(&state) => {}
            (Some(own), Some((since, changed)))
                if since.has_same_pages(&own)
                    || (since.generation == own.generation && since.index <= own.index) =>
            {
                changed.iter().for_each(|number| self.invalidate(*number));
            }
            _ => self.clear(),
        }
        self.state = Some(state);
    }

    /// Returns whether what was cached about page `number` at the log index `since` is valid in
    /// `state`. The lists of changed pages omit those that have been cut off.
    fn is_valid(&self, number: u32, since: u64, state: &State) -> bool {
        self.state
            .filter(|own| number <= own.pages)
            .is_some_and(|own| {
                own.has_same_pages(state)
                    || (own.generation == state.generation
                        && (since..=own.index).contains(&state.index))
            })
    }

    /// Returns the cache's log index, unless the cache has other pages than `state`.
    fn index_if_at(&self, state: &State) -> Option<u64> {
        Some(self.state.filter(|own| own.has_same_pages(state))?.index)
    }

    /// Returns the image that page `number` has in `state`.
    pub(crate) fn get(&mut self, state: &State, number: u32) -> Option<&[u8]> {
        let position = *self.positions.get(&number)?;
        let is_valid = self.is_valid(number, self.entries[position].since, state);
        let entry = &mut self.entries[position];
        entry.was_used |= is_valid;
        is_valid.then_some(&entry.image)
    }

    /// Returns the hash that page `number` has in `state`.
    pub(crate) fn hash(&self, state: &State, number: u32) -> Option<Expected> {
        (self.hashes.get(number)).filter(|it| self.is_valid(number, it.since, state))
    }

    fn hash_bytes_max(&self) -> usize {
        self.bytes_max / 2
    }

    /// Like [`Hashes::record_miss`]. Returns `None` if the cache has moved past `state`, and lacks
    /// the hash.
    pub(crate) fn record_miss(&mut self, state: &State, number: u32, count: u32) -> Option<bool> {
        if self.hash(state, number).is_some() {
            return Some(false);
        }
        self.index_if_at(state)?;
        Some(
            self.hashes
                .record_miss(number, count, self.hash_bytes_max()),
        )
    }

    /// Stores hashes of `state`. Returns false if the cache has moved past that state.
    pub(crate) fn insert_hashes(&mut self, state: &State, received: &Received) -> bool {
        let Some(since) = self.index_if_at(state) else {
            return false;
        };
        self.hashes.insert(received, since, self.hash_bytes_max());
        self.evict_down_to(self.capacity(state.page_size as usize));
        true
    }

    /// Returns the number of images that fit beside the hashes.
    fn capacity(&self, page_size: usize) -> usize {
        self.bytes_max.saturating_sub(self.hashes.bytes()) / page_size
    }

    /// Stores a page of `state`, unless the cache has moved past that state.
    pub(crate) fn insert(&mut self, state: &State, number: u32, image: &[u8]) {
        let Some(since) = self.index_if_at(state) else {
            return;
        };
        let capacity = self.capacity(image.len());
        if capacity == 0 || self.positions.contains_key(&number) {
            return;
        }
        self.evict_down_to(capacity - 1);
        self.positions.insert(number, self.entries.len());
        self.entries.push(Entry {
            number,
            since,
            was_used: false,
            image: image.into(),
        });
    }

    fn evict_down_to(&mut self, count: usize) {
        while self.entries.len() > count {
            self.hand = (self.hand + 1) % self.entries.len();
            let entry = &mut self.entries[self.hand];
            if !std::mem::take(&mut entry.was_used) {
                let victim = entry.number;
                self.remove_image(victim);
            }
        }
    }

    /// Forgets a page that has changed.
    fn invalidate(&mut self, number: u32) {
        self.remove_image(number);
        self.hashes.remove(number);
    }

    fn remove_image(&mut self, number: u32) {
        if let Some(position) = self.positions.remove(&number) {
            self.entries.swap_remove(position);
            if let Some(moved) = self.entries.get(position) {
                self.positions.insert(moved.number, position);
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        (self.entries, self.positions, self.hashes) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::hashes::tests::received;

    const PAGES: u32 = 8;

    fn state(index: usize) -> State {
        State {
            // The database is replaced after every 10 entries.
            generation: index as u64 / 10,
            term: 1,
            index: index as u64,
            checksum: index as u64,
            pages: PAGES,
            page_size: 512,
        }
    }

    /// The node doesn't list a changed page that a later entry has cut off. Another thread may have
    /// pinned a state in between.
    #[test]
    fn nothing_is_valid_beyond_the_end_of_the_newest_state() {
        let mut cache = Cache::default();
        cache.set_limit(1 << 20);
        cache.advance(state(1), None);
        for number in [1, PAGES] {
            cache.insert(&state(1), number, &[1; 512]);
        }
        cache.insert_hashes(&state(1), &received(0, vec![1; PAGES as usize], &[]));
        let shrunk = State {
            pages: PAGES - 1,
            ..state(3)
        };
        cache.advance(shrunk, Some((state(1), &[])));
        for (number, is_valid) in [(1, true), (PAGES, false)] {
            assert_eq!(cache.get(&state(2), number).is_some(), is_valid);
            assert_eq!(cache.hash(&state(2), number).is_some(), is_valid);
        }
    }

    proptest! {
        /// Threads advance, fill and read the cache in any order, each at its own state.
        #[test]
        fn cache_is_bounded_and_returns_only_images_of_the_requested_state(
            written in prop::collection::vec(1..=PAGES, 20),
            steps in prop::collection::vec((0..4, 0..20_usize, 0..20_usize, 1..=PAGES), 200),
        ) {
            let image = |index: usize, number| {
                let last_write = written[..=index].iter().rposition(|page| *page == number);
                let version = (index / 10, last_write, number);
                format!("{:512}", format!("{version:?}")).into_bytes()
            };
            let mut cache = Cache::default();
            cache.set_limit(5 * 512);
            for (action, index, since, number) in steps {
                if action == 0 {
                    let is_known = since < index && since / 10 == index / 10;
                    let changes = is_known.then(|| (state(since), &written[since + 1..=index]));
                    cache.advance(state(index), changes);
                }
                cache.insert(&state(index), number, &image(index, number));
                if cache.state() == Some(state(index)) {
                    prop_assert!(cache.get(&state(index), number).is_some());
                }
                for number in 1..=PAGES {
                    if let Some(found) = cache.get(&state(since), number) {
                        prop_assert_eq!(found, image(since, number));
                    }
                }
                prop_assert!(cache.len() <= 5);
            }
        }

        #[test]
        fn cache_returns_only_hashes_of_the_requested_state(
            written in prop::collection::vec(1..=PAGES, 20),
            steps in prop::collection::vec((0..3, 0..20_usize, 0..20_usize), 200),
        ) {
            let hash = |index: usize, number| {
                let last_write = written[..=index].iter().rposition(|page| *page == number);
                (index / 10 * 100 + last_write.unwrap_or(99) + 1) as u64
            };
            let mut cache = Cache::default();
            cache.set_limit(1 << 20);
            let mut block = received(0, Vec::new(), &[]);
            for (action, index, since) in steps {
                if action == 0 {
                    block.hashes = (1..=PAGES).map(|number| hash(index, number)).collect();
                    let is_stored = cache.insert_hashes(&state(index), &block);
                    prop_assert_eq!(is_stored, cache.state() == Some(state(index)));
                    prop_assert!(!is_stored || cache.hash(&state(index), 1).is_some());
                } else {
                    let is_known = since < index && since / 10 == index / 10;
                    let changes = is_known.then(|| (state(since), &written[since + 1..=index]));
                    cache.advance(state(index), changes);
                }
                for (index, number) in (0..20).flat_map(|it| (1..=PAGES).map(move |n| (it, n))) {
                    if let Some(found) = cache.hash(&state(index), number) {
                        prop_assert_eq!(found.hash, hash(index, number));
                    }
                }
            }
        }
    }
}
