//! Chooses the images that move from memory to the spill file.
//!
//! A large transaction adds its pages in ascending order, and they are later read in that order.
//! Each round therefore continues where the last one ended, and writes its pages in order. It holds
//! no shard's lock while it writes.

use crate::chain::{Chain, Link, Location};
use crate::generation::Generation;
use crate::spill::SpillOffset;
use crate::{Image, PageNumber, StoreError};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::PoisonError;

/// Approximate size of the images of one round.
const ROUND_BYTES: u64 = 1 << 20;

/// For each shard, the last page that a round has taken.
pub(crate) type SpillCursors = Vec<Option<PageNumber>>;

fn image_in_memory(link: &Link) -> Option<&Image> {
    match &link.location {
        Location::Memory(image) => Some(image),
        _ => None,
    }
}

/// Returns the first `count` images in memory after the page `cursor`, and then from the start.
fn next_images(
    shard: &BTreeMap<PageNumber, Chain>,
    cursor: Option<PageNumber>,
    count: usize,
) -> Vec<(PageNumber, Image)> {
    let later = shard.range((cursor.map_or(Unbounded, Excluded), Unbounded));
    let earlier = shard.iter().take_while(|(page, _)| Some(**page) <= cursor);
    let images = later.chain(earlier).flat_map(|(page, chain)| {
        let images = chain.links().filter_map(image_in_memory);
        images.map(|image| (*page, image.clone()))
    });
    images.take(count).collect()
}

impl Generation {
    /// Moves images from memory to the spill file until memory use is at most `target_bytes`.
    /// Returns whether the target was reached.
    pub(crate) fn spill_down_to(&self, target_bytes: u64) -> Result<bool, StoreError> {
        let mut cursors = self.spill_cursors.lock();
        cursors.resize(self.shards.len(), None);
        let mut shards = Vec::from_iter(self.shards.iter().zip(cursors.iter_mut()));
        let page_bytes = u64::from(self.page_size.bytes());
        loop {
            let excess = self.memory.used().saturating_sub(target_bytes);
            if excess == 0 {
                return Ok(true);
            }
            let wanted = excess.min(ROUND_BYTES).div_ceil(page_bytes);
            let wanted = usize::try_from(wanted).expect("a round is small");
            let per_shard = wanted.div_ceil(shards.len().max(1));
            let mut images = Vec::new();
            // A shard without images is searched only once.
            shards.retain_mut(|(shard, cursor)| {
                let shard = shard.read().unwrap_or_else(PoisonError::into_inner);
                let chosen = next_images(&shard, **cursor, per_shard);
                **cursor = chosen.last().map(|(page, _)| *page);
                images.extend(chosen);
                cursor.is_some()
            });
            images.sort_by_key(|(page, _)| *page);
            let contents = images.iter().take(wanted).map(|(_, image)| &image[..]);
            let offsets = self.memory.spill.keep_all(contents)?;
            if offsets.is_empty() {
                return Ok(false);
            }
            for ((page, image), at) in images.iter().zip(offsets) {
                self.replace_image(*page, image, at);
            }
        }
    }

    /// Makes the link that has `image` refer to its copy, unless that link was removed meanwhile.
    fn replace_image(&self, page: PageNumber, image: &Image, at: SpillOffset) {
        let mut shard = self.write_shard(page);
        let mut links = shard.get_mut(&page).into_iter().flat_map(Chain::links_mut);
        // The caller's reference keeps the address from being reused.
        let is_same = |other: &Image| other.as_ptr() == image.as_ptr();
        match links.find(|link| image_in_memory(link).is_some_and(is_same)) {
            Some(link) => {
                self.memory.release(link.memory_bytes());
                link.location = Location::Spilled(at);
            }
            None => self.memory.spill.release(at),
        }
    }
}
