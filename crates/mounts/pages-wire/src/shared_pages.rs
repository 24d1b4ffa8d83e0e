//! The layout of the *shared cache*: pages in memory that the node writes and its clients read.
//!
//! The cache is an array of slots, and a page has one possible slot. A slot consists of a log
//! index, a digest and the page's image. The image is the same in all states of a generation from
//! that index on, as far as the node has pinned them for any client: before it returns a state, the
//! node clears the slots of the pages that have changed.
//!
//! There are no locks. The digest covers the generation, the page number, the index and the image,
//! so a client that copies a slot while the node writes it sees a miss. That holds in any order
//! of the loads and stores, so they need no fences either. Only the clearing of a slot must be
//! visible in time: a client learns of a state through its socket, and the kernel's lock on that
//! socket orders the node's earlier stores before the client's later loads.

use crate::{State, page_digest};

/// The size of a slot's index and digest, which are little-endian 64-bit words.
pub const HEADER_BYTES: usize = 16;

/// Returns the number and the offset of the slot for page `number` in a cache of `cache_bytes`.
#[must_use]
pub fn slot(cache_bytes: usize, page_size: u32, number: u32) -> Option<(usize, usize)> {
    let slot_bytes = HEADER_BYTES + page_size as usize;
    let slot = (number as usize).checked_rem(cache_bytes / slot_bytes)?;
    Some((slot, slot * slot_bytes))
}

fn digest(generation: u64, index: u64, number: u32, image: &[u8]) -> u64 {
    let words = [generation, index, page_digest(number, image), 0];
    page_digest(number, words.map(u64::to_le_bytes).as_flattened())
}

/// Returns the contents of the slot for a page of `state`.
#[must_use]
pub fn encode(state: &State, number: u32, image: &[u8]) -> Vec<u8> {
    let digest = digest(state.generation, state.index, number, image);
    [&state.index.to_le_bytes(), &digest.to_le_bytes(), image].concat()
}

/// Fills `image` with page `number` of `state`, or returns false. `word` reads the word at an
/// offset of the cache, in its stored byte order.
pub fn read(
    (cache_bytes, word): (usize, impl Fn(usize) -> [u8; 8]),
    state: &State,
    number: u32,
    image: &mut [u8],
) -> bool {
    let Some((_, start)) = slot(cache_bytes, state.page_size, number) else {
        return false;
    };
    let [index, stored] = [start, start + 8].map(|offset| u64::from_le_bytes(word(offset)));
    if !(1..=state.index).contains(&index) {
        return false;
    }
    for (at, bytes) in image.as_chunks_mut().0.iter_mut().enumerate() {
        *bytes = word(start + HEADER_BYTES + 8 * at);
    }
    stored == digest(state.generation, index, number, image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_slot_of_the_same_page_and_generation_is_a_hit() {
        let state = |generation, index| State {
            generation,
            index,
            page_size: 512,
            ..State::default()
        };
        let page = Vec::from_iter((0..=255).cycle().take(512));
        let cache = [vec![0; 528], encode(&state(7, 20), 3, &page)].concat();
        assert_eq!(cache[528..536], 20_u64.to_le_bytes());
        let get = |cache: &[u8], state, number| {
            let word = |offset: usize| *cache[offset..].first_chunk().unwrap();
            let mut image = vec![0; 512];
            read((cache.len(), word), &state, number, &mut image).then_some(image)
        };
        assert_eq!(get(&cache, state(7, 20), 3).as_ref(), Some(&page));
        assert_eq!(get(&cache, state(7, 99), 3).as_ref(), Some(&page));
        for (generation, index, number) in [(7, 19, 3), (8, 20, 3), (7, 20, 5), (7, 20, 2)] {
            assert_eq!(get(&cache, state(generation, index), number), None);
        }
        for offset in 528..cache.len() {
            let mut torn = cache.clone();
            torn[offset] ^= 4;
            assert_eq!(get(&torn, state(7, 99), 3), None, "{offset}");
        }
        assert_eq!(get(&cache[..100], state(7, 20), 3), None);
    }
}
