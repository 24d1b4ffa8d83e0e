//! The version chain of one page: its images that are newer than the base file, oldest first.
//!
//! **Invariants.**
//!
//! 1. Versions ascend strictly.
//! 2. A reader at version v sees the newest image at or below v, or the base file if there is none.
//! 3. Therefore, if any image at or below the base file's version is kept, the newest such image,
//!    which equals the page in the base file, is kept too. Otherwise a newer reader would find an
//!    outdated image. A page beyond the end of the base file has no copy there, so all of its
//!    visible images are kept.

use crate::spill::{Spill, SpillOffset};
use crate::{Image, PageCount, PageNumber, StoreError, Version};

/// The location of a page image.
#[derive(Debug)]
pub(crate) enum Location {
    Memory(Image),
    Spilled(SpillOffset),
    /// A page of zeros needs no image. With `secure_delete`, every freed page is one.
    Zeros,
}

impl Location {
    pub(crate) fn of(image: Image) -> Self {
        let (blocks, rest) = image.as_chunks::<64>();
        match rest.is_empty() && blocks.iter().all(|block| *block == [0; 64]) {
            true => Self::Zeros,
            false => Self::Memory(image),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) version: Version,
    /// Whether a checkpoint is about to overwrite the base file's copy of this image, so that
    /// readers can't fall back to the base file.
    pub(crate) shield: bool,
    pub(crate) hash: u64,
    pub(crate) location: Location,
}

impl Link {
    /// Returns the image, reading it from the spill file if necessary.
    pub(crate) fn image(&self, page: PageNumber, spill: &Spill) -> Result<Image, StoreError> {
        match &self.location {
            Location::Memory(image) => Ok(image.clone()),
            Location::Spilled(at) => spill.read(*at, page, self.hash),
            Location::Zeros => Ok(spill.zeros()),
        }
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        match &self.location {
            Location::Memory(image) => image.len() as u64,
            Location::Spilled(_) | Location::Zeros => 0,
        }
    }
}

/// The versions that pruning must preserve; see [`Chain::prune`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Retention {
    /// The committed version. All later versions are uncommitted and are kept.
    pub(crate) committed: Version,
    /// The committed versions that are in use, in ascending order. This includes `committed`.
    pub(crate) in_use: Vec<Version>,
    /// The base file's version.
    pub(crate) base: Version,
    /// Size of the base file. Readers can't fall back to the base file for pages beyond it.
    pub(crate) base_pages: PageCount,
}

/// The images of one page.
#[derive(Debug, Default)]
pub(crate) struct Chain(Vec<Link>);

impl Chain {
    /// Returns the image that is visible at version `at`, or `None` if that image is in the base
    /// file.
    pub(crate) fn at(&self, at: Version) -> Option<&Link> {
        self.0.iter().rev().find(|link| link.version <= at)
    }

    pub(crate) fn newest(&self) -> Option<&Link> {
        self.0.last()
    }

    pub(crate) fn oldest(&self) -> Option<&Link> {
        self.0.first()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn into_links(self) -> Vec<Link> {
        self.0
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = &Link> {
        self.0.iter()
    }

    pub(crate) fn links_mut(&mut self) -> impl Iterator<Item = &mut Link> {
        self.0.iter_mut()
    }

    /// Adds the newest image. Returns the image that it replaces, if the same version already had
    /// one.
    pub(crate) fn push(&mut self, link: Link) -> Option<Link> {
        let last = self.0.last_mut();
        if let Some(same) = last.filter(|last| last.version == link.version) {
            return Some(std::mem::replace(same, link));
        }
        assert!(
            self.newest().is_none_or(|last| last.version < link.version),
            "versions must ascend"
        );
        self.make_room();
        self.0.push(link);
        None
    }

    /// Inserts the base file's image at the front, before a checkpoint overwrites it.
    pub(crate) fn push_base(&mut self, link: Link) {
        assert!(
            link.shield,
            "only a checkpoint may insert an image at the front"
        );
        assert!(
            self.oldest()
                .is_none_or(|first| link.version < first.version),
            "versions must ascend"
        );
        self.make_room();
        self.0.insert(0, link);
    }

    /// Keeps a short chain from allocating four links, as a vector would. A large transaction has
    /// half a million such chains, which can't be spilled.
    fn make_room(&mut self) {
        if self.0.len() < 2 {
            self.0.reserve_exact(1);
        }
    }

    /// If the chain has the image that equals the base file's copy, protects that image from
    /// pruning. Call this before the base file is overwritten.
    pub(crate) fn shield_base(&mut self, base: Version) {
        if let Some(own) = self.0.iter_mut().rev().find(|link| link.version <= base) {
            own.shield = true;
        }
    }

    /// Removes and returns the images of versions above `keep`.
    pub(crate) fn abort(&mut self, keep: Version) -> Vec<Link> {
        let from = self.0.partition_point(|link| link.version <= keep);
        self.0.split_off(from)
    }

    /// Removes and returns the images that are no longer visible to any reader.
    pub(crate) fn prune(&mut self, page: PageNumber, keep: &Retention) -> Vec<Link> {
        let versions: Vec<Version> = self.0.iter().map(|link| link.version).collect();
        let seen = |at: usize| {
            let (from, to) = (versions[at], versions.get(at + 1));
            let index = keep.in_use.partition_point(|version| *version < from);
            keep.in_use
                .get(index)
                .is_some_and(|one| to.is_none_or(|to| one < to))
        };
        let mut kept: Vec<bool> = (0..versions.len())
            .map(|at| versions[at] > keep.committed || seen(at))
            .collect();
        // Invariant 3: at or below the base file's version, keep only the images that an older
        // reader needs. If any of them is kept, also keep the image that equals the base file's
        // copy.
        let within = keep.base_pages.contains(page);
        let in_base = if within {
            versions.partition_point(|version| *version <= keep.base)
        } else {
            0
        };
        if let Some(own) = in_base.checked_sub(1) {
            let older = |at: usize| {
                let index = keep
                    .in_use
                    .partition_point(|version| *version < versions[at]);
                keep.in_use
                    .get(index)
                    .is_some_and(|one| *one < versions[at + 1])
            };
            (0..own).for_each(|at| kept[at] = older(at));
            kept[own] = kept[..own].contains(&true) || (self.0[own].shield && seen(own));
        }
        let mut removed = Vec::new();
        let mut at = 0;
        self.0 = std::mem::take(&mut self.0)
            .into_iter()
            .filter_map(|link| {
                at += 1;
                if kept[at - 1] {
                    Some(link)
                } else {
                    removed.push(link);
                    None
                }
            })
            .collect();
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn chain(versions: &[u64]) -> Chain {
        let link = |version: &u64| Link {
            version: Version(*version),
            shield: false,
            hash: *version,
            location: Location::Memory(Image::new()),
        };
        Chain(versions.iter().map(link).collect())
    }

    fn versions(chain: &Chain) -> Vec<u64> {
        chain.0.iter().map(|link| link.version.0).collect()
    }

    fn pruned(have: &[u64], committed: u64, in_use: &[u64], base: u64) -> Vec<u64> {
        let mut chain = chain(have);
        let in_use = in_use.iter().map(|version| Version(*version)).collect();
        let (committed, base, base_pages) = (Version(committed), Version(base), PageCount(9));
        let page = PageNumber::new(1).expect("1 is a valid page number");
        chain.prune(
            page,
            &Retention {
                committed,
                in_use,
                base,
                base_pages,
            },
        );
        versions(&chain)
    }

    #[test]
    fn pruning_keeps_only_visible_and_uncommitted_images() {
        assert_eq!(pruned(&[1, 2, 3, 4], 4, &[4], 0), [4]);
        assert_eq!(pruned(&[1, 2, 3, 4], 3, &[3], 0), [3, 4]);
        assert_eq!(pruned(&[1, 2, 3, 4], 4, &[2, 4], 0), [2, 4]);
    }

    #[test]
    fn checkpointed_images_are_dropped_unless_an_older_reader_needs_them() {
        assert_eq!(pruned(&[1, 2, 3], 3, &[3], 3), Vec::<u64>::new());
        assert_eq!(pruned(&[1, 3], 3, &[1, 3], 3), [1, 3]);
        assert_eq!(pruned(&[1, 3, 5], 5, &[2, 5], 4), [1, 3, 5]);
        assert_eq!(pruned(&[3, 5], 5, &[4, 5], 4), [5]);
    }

    proptest! {
        /// Every version that can still be read sees the same image before and after pruning.
        #[test]
        fn pruning_is_invisible_to_readers(
            have in proptest::collection::btree_set(1u64..30, 0..10),
            mut readers in proptest::collection::btree_set(0u64..30, 0..5),
            committed in 0u64..30,
            base in 0u64..30,
        ) {
            readers.retain(|reader| *reader <= committed);
            readers.insert(committed);
            let base = base.min(committed);
            let have: Vec<u64> = have.into_iter().collect();
            // The base file holds the newest image at or below its version, or the original page
            // (0).
            let in_base = have.iter().rev().find(|version| **version <= base).copied().unwrap_or(0);
            let sees = |chain: &[u64], at: u64| {
                chain.iter().rev().find(|version| **version <= at).copied().unwrap_or(in_base)
            };
            // A reader older than the base file depends on the chain, so exclude readers that
            // predate the chain's oldest image.
            let oldest = have.first().copied().unwrap_or(0);
            readers.retain(|reader| *reader >= base || *reader >= oldest);
            let in_use: Vec<u64> = readers.iter().copied().collect();
            let after = pruned(&have, committed, &in_use, base);
            for reader in in_use.into_iter().chain(committed..30) {
                prop_assert_eq!(sees(&after, reader), sees(&have, reader), "at {} of {:?} after {:?}", reader, have, after);
            }
        }
    }
}
