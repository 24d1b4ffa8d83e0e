//! Finds *donors*: other pages that previously held the bytes of a rewritten page.
//!
//! When SQLite splits a B-tree page, it redistributes the cells over that page and its siblings, so
//! the new content of one page was previously in another. Such pages are rare, but without donors
//! they account for most of the log bytes of inserts into a random index.
//!
//! Old images are sampled by content: a hash selects about one in 16 of their 8-byte windows,
//! regardless of offset. The page that shares the most samples with a new image is its best donor.
//! Evicted samples and hash collisions only make the encoding larger, because the page set records
//! which donors were used.

use super::{NewPage, PreviousImage};
use sqlrep_store::PageNumber;

/// Maximum number of donors for one page.
pub(super) const DONORS_MAX: usize = 3;

/// The donors of a page. Its compression dictionary consists of their previous images in this
/// order, followed by the page's own previous image.
pub(super) type Donors = [Option<PageNumber>; DONORS_MAX];

/// Minimum number of samples that a donor must share with a page.
const SAMPLES_MIN: u32 = 4;

/// Size of the LZ4 match window.
const REACH_BYTES: usize = 1 << 16;

const SLOT_BITS: u32 = 13;

/// Returns the donors for each of `pages`. Only the pages at the indexes in `rewritten` can be
/// donors or have donors.
pub(super) fn find(
    page_bytes: usize,
    pages: &[(PageNumber, &NewPage)],
    rewritten: &[usize],
) -> Vec<Donors> {
    let mut donors = vec![Donors::default(); pages.len()];
    let olds: Vec<(PageNumber, &[u8])> =
        rewritten.iter().filter_map(|at| old(pages[*at])).collect();
    if olds.is_empty() {
        return donors;
    }
    let samples = Samples::of(&olds);
    for at in rewritten {
        let (page, change) = pages[*at];
        let own = usize::from(matches!(change.old, PreviousImage::Image(_)));
        let capacity = (REACH_BYTES / page_bytes).saturating_sub(1 + own);
        let mut found = samples.sources(&change.new, &olds);
        found.retain(|(donor, _)| *donor != page);
        found.truncate(capacity.min(DONORS_MAX));
        // Put the best donor last, because LZ4 prefers the most recent occurrence of a match.
        for (position, (donor, _)) in found.iter().rev().enumerate() {
            donors[*at][position] = Some(*donor);
        }
    }
    donors
}

fn old((page, change): (PageNumber, &NewPage)) -> Option<(PageNumber, &[u8])> {
    match &change.old {
        PreviousImage::Image(image) => Some((page, image)),
        PreviousImage::Zeros | PreviousImage::Unknown => None,
    }
}

/// Returns the hashes of an image's sampled windows. A window is sampled if the top four bits of
/// its hash are zero.
fn sample_hashes(image: &[u8]) -> impl Iterator<Item = u64> {
    let words = image
        .array_windows::<8>()
        .map(|bytes| u64::from_le_bytes(*bytes));
    words
        .filter(|word| *word != 0)
        .map(|word| word.wrapping_mul(0x9e37_79b9_7f4a_7c15))
        .filter(|hash| hash >> 60 == 0)
}

/// A hash table from a sampled window to the old image that contains it. On a collision, the last
/// image wins.
struct Samples {
    slots: Vec<(u64, usize)>,
}

impl Samples {
    fn of(olds: &[(PageNumber, &[u8])]) -> Self {
        let mut slots = vec![(0, 0); 1 << SLOT_BITS];
        for (at, (_, image)) in olds.iter().enumerate() {
            for hash in sample_hashes(image) {
                slots[slot(hash)] = (hash, at);
            }
        }
        Self { slots }
    }

    /// Returns the old images that share enough samples with `image`, best first.
    fn sources(&self, image: &[u8], olds: &[(PageNumber, &[u8])]) -> Vec<(PageNumber, u32)> {
        let mut counts = vec![0; olds.len()];
        for hash in sample_hashes(image) {
            let (known, at) = self.slots[slot(hash)];
            counts[at] += u32::from(known == hash);
        }
        let counted = olds.iter().map(|(page, _)| *page).zip(counts);
        let mut found: Vec<_> = counted.filter(|(_, count)| *count >= SAMPLES_MIN).collect();
        found.sort_by_key(|(page, count)| (std::cmp::Reverse(*count), *page));
        found
    }
}

fn slot(hash: u64) -> usize {
    let bits = hash >> (60 - SLOT_BITS);
    usize::try_from(bits).expect("a slot index has only 13 bits")
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_store::Image;

    fn number(page: u32) -> PageNumber {
        PageNumber::new(page).unwrap()
    }

    /// Returns pseudorandom bytes without repetition, like cells with random keys.
    fn noise(seed: u64) -> Vec<u8> {
        let words =
            (0..128u64).map(|at| ((seed << 32) + at + 1).wrapping_mul(0xd6e8_feb8_6659_fd93));
        words
            .flat_map(|word| (word ^ word >> 29).to_le_bytes())
            .collect()
    }

    #[test]
    fn split_page_is_a_donor_for_its_new_sibling_but_not_itself() {
        let new = |old: PreviousImage, new: Vec<u8>| NewPage {
            old,
            new: Image::from(new),
        };
        let old = |seed| PreviousImage::Image(noise(seed).into());
        let mut halves = noise(2);
        halves.rotate_left(504);
        let list = [
            (number(2), new(old(1), noise(1))),
            (number(5), new(old(2), noise(2))),
            (number(9), new(PreviousImage::Zeros, halves)),
        ];
        let pages: Vec<_> = list.iter().map(|(page, new)| (*page, new)).collect();
        let none = Donors::default();
        let one = [Some(number(5)), None, None];
        assert_eq!(find(1024, &pages, &[0, 1, 2]), [none, none, one]);
        assert_eq!(
            find(65536, &pages, &[0, 1, 2])[2],
            none,
            "the donor is outside the LZ4 window"
        );
        assert_eq!(
            find(1024, &pages, &[0, 2]),
            [none; 3],
            "page 5 wasn't rewritten"
        );
    }
}
