//! Searches the b-trees for overflow pages that have no hints.
//!
//! Nothing leads from an overflow page to its cell, so the search reads every page on its way. It
//! records their pointers, stops at the last wanted page, and continues there the next time.

use crate::catalog::{Catalog, Entry};
use crate::error::Result;
use crate::file::File;
use crate::parents::{Parents, Role};
use sqlrep_file_format::btree::DEPTH_MAX;
use std::collections::BTreeSet;

/// The path from a root to the page at which the last search stopped. The file may have changed
/// since then, so the path only selects among the pointers that the current version has.
#[derive(Default)]
pub(crate) struct Bookmark(Vec<u32>);

/// Records pointers until it has seen one to each of `wanted`, or has been through all b-trees.
pub(crate) fn sweep(
    file: &File<'_>,
    catalog: &Catalog,
    wanted: &[u32],
    parents: &mut Parents,
    bookmark: &mut Bookmark,
) -> Result<()> {
    let mut roots: Vec<u32> = catalog.roots().collect();
    // The keys of an index are rarely long.
    roots.sort_by_key(|root| !catalog.by_root(*root).is_none_or(Entry::has_rows));
    let mut sweep = Sweep {
        file,
        parents,
        wanted: wanted.iter().copied().collect(),
        path: Vec::new(),
        pointers_left: 2 * u64::from(file.page_count),
    };
    if !sweep.visit(&roots, &bookmark.0)? && !bookmark.0.is_empty() {
        sweep.visit(&roots, &[])?;
    }
    bookmark.0 = sweep.path;
    Ok(())
}

struct Sweep<'a> {
    file: &'a File<'a>,
    parents: &'a mut Parents,
    wanted: BTreeSet<u32>,
    path: Vec<u32>,
    /// Bounds the work on a cyclic file. It suffices for two passes over a valid file.
    pointers_left: u64,
}

impl Sweep<'_> {
    /// Visits sibling pages and their descendants, starting at the path `resume`. Returns whether
    /// the search is over.
    fn visit(&mut self, siblings: &[u32], resume: &[u32]) -> Result<bool> {
        let start = (siblings.iter()).position(|page| Some(page) == resume.first());
        let mut resume = start.map_or(&[][..], |_| &resume[1..]);
        for &page in &siblings[start.unwrap_or(0)..] {
            self.path.push(page);
            let children = self.record(page)?;
            if self.wanted.is_empty()
                || self.pointers_left == 0
                || self.path.len() > DEPTH_MAX.into()
                || self.visit(&children, std::mem::take(&mut resume))?
            {
                return Ok(true);
            }
            self.path.pop();
        }
        Ok(false)
    }

    /// Records the pointers on a b-tree page and in its overflow chains, and returns its children.
    fn record(&mut self, page: u32) -> Result<Vec<u32>> {
        let mut children = Vec::new();
        self.parents.scan(self.file, [page], |target| {
            self.wanted.remove(&target.page);
            self.pointers_left = self.pointers_left.saturating_sub(1);
            children.extend((target.role == Role::Tree).then_some(target.page));
            target.role == Role::Overflow
        })?;
        Ok(children)
    }
}
