//! Finds the b-trees that the written pages belonged to before the commit.

use crate::catalog::Catalog;
use crate::dirty::Dirty;
use crate::dirty::Place;
use crate::error::{Result, corrupt, unless_corrupt};
use crate::file::File;
use crate::node::{Node, height};
use crate::parents::{Parents, Role, Target, verify};
use crate::sweep::{Bookmark, sweep};
use sqlrep_file_format::btree::DEPTH_MAX;
use sqlrep_file_format::page::{freelist_leaves, next_page};
use std::collections::{BTreeMap, BTreeSet};

/// Locates `written`, which is sorted, in `file`. Afterwards, `catalog` has a correct entry for the
/// root of every dirty subtree.
pub(crate) fn locate(
    file: &File<'_>,
    written: &[u32],
    parents: &mut Parents,
    bookmark: &mut Bookmark,
    catalog: &mut Catalog,
) -> Result<Dirty> {
    let mut search = Search {
        file,
        written,
        parents,
        catalog,
        places: BTreeMap::new(),
        missing: written.to_vec(),
    };
    search.run(bookmark)?;
    let places = search.places;
    let located = || written.iter().filter_map(|page| places.get(page));
    let mut owners: Vec<u32> = located().map(|place| place.owner).collect();
    owners.sort_unstable();
    owners.dedup();
    let parent = |page: &u32| Some(places.get(page)?.parent);
    let is_top = |page: &&u32| {
        let mut ancestors = std::iter::successors(parent(page), parent);
        !ancestors.any(|ancestor| owners.binary_search(&ancestor).is_ok())
    };
    let tops = owners.iter().filter(is_top);
    let mut subtrees: Vec<_> = tops.map(|top| (places[top].root, *top)).collect();
    subtrees.sort_unstable();
    Ok(Dirty {
        has_overflow_pages: located().any(|place| place.role == Role::Overflow),
        overwritten: BTreeMap::new(),
        places,
        subtrees,
    })
}

struct Search<'a> {
    file: &'a File<'a>,
    written: &'a [u32],
    parents: &'a mut Parents,
    catalog: &'a mut Catalog,
    places: BTreeMap<u32, Place>,
    /// The written pages that have not been found yet, in ascending order.
    missing: Vec<u32>,
}

impl Search<'_> {
    /// Tries the ways to find the pages in order of their cost.
    fn run(&mut self, bookmark: &mut Bookmark) -> Result<()> {
        if self.follow_hints()? || self.search_freelist(false)? || self.scan_written_cells()? {
            return Ok(());
        }
        *self.catalog = Catalog::read(self.file)?;
        if self.follow_hints()? || self.search_freelist(true)? {
            return Ok(());
        }
        if (self.may_miss_tree_page()? && self.scan_interior_pages()?)
            || self.scan_written_cells()?
        {
            return Ok(());
        }
        sweep(
            self.file,
            self.catalog,
            &self.missing,
            self.parents,
            bookmark,
        )?;
        if self.follow_hints()? {
            return Ok(());
        }
        // The file is damaged. This scan doesn't depend on the bookmark, so its outcome is the same
        // on every node.
        let corruption = self
            .parents
            .scan(self.file, self.catalog.roots(), |_| true)?;
        // A page that an intact file doesn't refer to holds no rows.
        match (self.follow_hints()?, corruption) {
            (false, Some(error)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Locates the missing pages whose hints are correct. Like the other steps, it returns whether
    /// all pages have been found.
    fn follow_hints(&mut self) -> Result<bool> {
        let mut tried = BTreeSet::new();
        let mut path = Vec::new();
        for index in 0..self.missing.len() {
            let mut page = self.missing[index];
            path.clear();
            while page != 0 && !self.places.contains_key(&page) && tried.insert(page) {
                if self.catalog.is_root(self.file, page)? {
                    let place = Place {
                        root: page,
                        role: Role::Tree,
                        owner: page,
                        parent: 0,
                        depth: 0,
                        link: (0, 0),
                    };
                    self.places.insert(page, place);
                } else {
                    path.push(page);
                    page = self.parents.get(page);
                }
            }
            // A freed page keeps its content, so a pointer counts only if its own page is in use.
            // The path is therefore verified from the top.
            while let Some(child) = path.pop()
                && let Some(place) = self.place_below(page, child)?
            {
                self.places.insert(child, place);
                page = child;
            }
        }
        self.missing.retain(|page| !self.places.contains_key(page));
        Ok(self.missing.is_empty())
    }

    fn place_below(&self, parent: u32, page: u32) -> Result<Option<Place>> {
        let Some(&above) = self.places.get(&parent) else {
            return Ok(None);
        };
        let role = unless_corrupt(verify(self.file, parent, above.role, page))?;
        Ok(match role.flatten() {
            None => None,
            Some(role @ Role::Overflow) => {
                let link = match above.role {
                    Role::Tree => (page, 0),
                    Role::Overflow => (above.link.0, above.link.1 + 1),
                };
                Some(Place {
                    role,
                    link,
                    ..above
                })
            }
            Some(Role::Tree) if above.depth == DEPTH_MAX => {
                return Err(corrupt(format!("page {page} is too deep in its b-tree")));
            }
            Some(Role::Tree) => Some(Place {
                owner: page,
                parent,
                depth: above.depth + 1,
                ..above
            }),
        })
    }

    /// Finds the missing pages that were free. SQLite normally allocates from the start of the
    /// freelist, so a search that isn't exhaustive ends with the first trunk that wasn't written.
    fn search_freelist(&mut self, is_exhaustive: bool) -> Result<bool> {
        let mut is_free = vec![false; self.missing.len()];
        let mut left = self.missing.len();
        let mut trunks = BTreeSet::new();
        let mut trunk = self.file.first_trunk();
        while left > 0 && self.file.has_page(trunk) && trunks.insert(trunk) {
            let bytes = self.file.read(trunk)?;
            let leaves = freelist_leaves(&bytes[..self.file.usable]);
            for page in std::iter::once(trunk).chain(leaves) {
                if let Ok(index) = self.missing.binary_search(&page) {
                    left -= usize::from(!std::mem::replace(&mut is_free[index], true));
                    if left == 0 {
                        break;
                    }
                }
            }
            if !is_exhaustive && self.written.binary_search(&trunk).is_err() {
                break;
            }
            trunk = next_page(&bytes);
        }
        let mut is_free = is_free.into_iter();
        self.missing.retain(|_| is_free.next() == Some(false));
        Ok(self.missing.is_empty())
    }

    /// Scans the overflow chains that start on written pages.
    fn scan_written_cells(&mut self) -> Result<bool> {
        let role = |page: &u32| self.places.get(page).map(|place| place.role);
        let written = self.written.iter().copied();
        let starts = written.filter(|page| role(page) == Some(Role::Tree));
        let is_overflow = |target: Target| target.role == Role::Overflow;
        self.parents.scan(self.file, starts, is_overflow)?;
        self.follow_hints()
    }

    /// Returns whether a missing page looks like a b-tree page. Interior pages lead to no others.
    fn may_miss_tree_page(&self) -> Result<bool> {
        for page in &self.missing {
            if unless_corrupt(Node::read(self.file, *page))?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn scan_interior_pages(&mut self) -> Result<bool> {
        for root in self.catalog.roots() {
            if let Some(height @ 1..) = unless_corrupt(height(self.file, root))? {
                let is_interior =
                    |target: Target| target.role == Role::Tree && target.depth < height.into();
                self.parents.scan(self.file, [root], is_interior)?;
            }
        }
        self.follow_hints()
    }
}
