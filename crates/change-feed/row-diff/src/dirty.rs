//! The pages that a commit has changed.

use crate::error::{Result, unless_corrupt};
use crate::file::File;
use crate::parents::Role;
use sqlrep_file_format::page::next_page;
use std::collections::BTreeMap;

/// The part of the earlier version that a commit may have changed.
#[derive(Default)]
pub(crate) struct Dirty {
    /// At least the written pages that were in use, and their ancestors.
    pub(crate) places: BTreeMap<u32, Place>,
    /// Pairs of a root and the top of a subtree that contains changes, in ascending order. The
    /// ancestors of a top are unchanged, so it covers the same range of keys in both versions.
    pub(crate) subtrees: Vec<(u32, u32)>,
    /// Whether the commit wrote to an overflow page that was in use.
    pub(crate) has_overflow_pages: bool,
    /// The overflow chains that were written but consist of the same pages, by their first page.
    /// Each has the positions and numbers of its written pages, in the order of the chain.
    pub(crate) overwritten: BTreeMap<u32, Vec<(u32, u32)>>,
}

impl Dirty {
    /// Fills in [`overwritten`](Self::overwritten).
    pub(crate) fn find_overwritten(
        &mut self,
        before: &File<'_>,
        after: &File<'_>,
        written: &[u32],
    ) -> Result<()> {
        for page in written {
            if let Some(Place {
                role: Role::Overflow,
                link: (first, position),
                ..
            }) = self.places.get(page)
            {
                self.overwritten
                    .entry(*first)
                    .or_default()
                    .push((*position, *page));
            }
        }
        let next =
            |file: &File<'_>, page| unless_corrupt(file.read(page).map(|bytes| next_page(&bytes)));
        'chains: for (first, mut pages) in std::mem::take(&mut self.overwritten) {
            for (_, page) in &pages {
                if next(before, *page)? != next(after, *page)? {
                    continue 'chains;
                }
            }
            pages.sort_unstable();
            self.overwritten.insert(first, pages);
        }
        Ok(())
    }

    /// Returns whether `page`, which was in use, or any page below it may have changed.
    pub(crate) fn contains(&self, page: u32) -> bool {
        self.places.contains_key(&page)
    }

    /// Returns the tops of the subtrees that contain the changes of one b-tree.
    pub(crate) fn tops(&self, root: u32) -> impl Iterator<Item = u32> {
        let start = self.subtrees.partition_point(|subtree| subtree.0 < root);
        let rest = self.subtrees[start..].iter();
        rest.map_while(move |subtree| (subtree.0 == root).then_some(subtree.1))
    }
}

/// The verified position of a page in the earlier version.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) root: u32,
    pub(crate) role: Role,
    /// The page itself, or for an overflow page, the b-tree page that holds its cell.
    pub(crate) owner: u32,
    /// The parent of `owner`, or 0, and the distance of `owner` from the root.
    pub(crate) parent: u32,
    pub(crate) depth: u8,
    /// For an overflow page, the first page of its chain and the number of pages before it.
    pub(crate) link: (u32, u32),
}
