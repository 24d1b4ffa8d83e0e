//! The page cache that all connections of a process share.
//!
//! SQLite drops its own cache after any other connection's commit. This cache instead follows the
//! newest state that the process has seen, and drops only the pages that changed.

use std::collections::HashMap;

use sqlrep_pages_wire::State;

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
}

impl Cache {
    pub(crate) fn state(&self) -> Option<State> {
        self.state
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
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
                changed.iter().for_each(|number| self.remove(*number));
            }
            _ => self.clear(),
        }
        self.state = Some(state);
    }

    /// Returns the image that page `number` has in `state`.
    pub(crate) fn get(&mut self, state: &State, number: u32) -> Option<&[u8]> {
        let own = self.state?;
        let entry = &mut self.entries[*self.positions.get(&number)?];
        let is_valid = own.has_same_pages(state)
            || (own.generation == state.generation
                && (entry.since..=own.index).contains(&state.index));
        entry.was_used |= is_valid;
        is_valid.then_some(&entry.image)
    }

    /// Stores a page of `state`, unless the cache has moved past that state.
    pub(crate) fn insert(&mut self, state: &State, number: u32, image: &[u8]) {
        let Some(own) = self.state.filter(|own| own.has_same_pages(state)) else {
            return;
        };
        let capacity = self.bytes_max / image.len();
        if capacity == 0 || self.positions.contains_key(&number) {
            return;
        }
        while self.entries.len() >= capacity {
            self.hand = (self.hand + 1) % self.entries.len();
            let entry = &mut self.entries[self.hand];
            if !std::mem::take(&mut entry.was_used) {
                let victim = entry.number;
                self.remove(victim);
            }
        }
        self.positions.insert(number, self.entries.len());
        self.entries.push(Entry {
            number,
            since: own.index,
            was_used: false,
            image: image.into(),
        });
    }

    fn remove(&mut self, number: u32) {
        if let Some(position) = self.positions.remove(&number) {
            self.entries.swap_remove(position);
            if let Some(moved) = self.entries.get(position) {
                self.positions.insert(moved.number, position);
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        (self.entries, self.positions) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
    }
}
