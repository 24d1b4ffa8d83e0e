//! Reads the entries of a subtree in key order, and skips what two subtrees have in common.

use crate::dirty::Dirty;
use crate::error::{Result, corrupt};
use crate::file::File;
use crate::node::{Node, height};
use sqlrep_file_format::btree::Cell;
use std::mem;
use std::ops::Range;

/// A part of a subtree that has not been read yet.
#[derive(Clone, Copy)]
enum Part {
    /// A page with all its descendants.
    Subtree(u32),
    /// An entry on an interior page of an index b-tree.
    Entry { page: u32, index: usize },
}

impl Part {
    fn subtree(self) -> Option<u32> {
        match self {
            Self::Subtree(page) => Some(page),
            Self::Entry { .. } => None,
        }
    }
}

pub(crate) struct Cursor<'a> {
    file: &'a File<'a>,
    has_rowids: bool,
    /// The current page, and its cells that come before everything in `parts`.
    node: Option<Node<'a>>,
    cells: Range<usize>,
    /// The latest interior page, which is likely to hold the entry after the current leaf.
    interior: Option<Node<'a>>,
    /// The remaining parts, in descending key order.
    parts: Vec<Part>,
    last_rowid: Option<i64>,
}

impl<'a> Cursor<'a> {
    /// Opens the subtree below `top`. Without a top, the cursor has no entries.
    pub(crate) fn open(file: &'a File<'a>, top: Option<u32>, has_rowids: bool) -> Result<Self> {
        let mut cursor = Self {
            file,
            has_rowids,
            node: None,
            cells: 0..0,
            interior: None,
            parts: Vec::new(),
            last_rowid: None,
        };
        if let Some(top) = top {
            cursor.enter(cursor.read(top)?)?;
        }
        Ok(cursor)
    }

    fn read(&self, page: u32) -> Result<Node<'a>> {
        let node = Node::read(self.file, page)?;
        if node.has_rowids != self.has_rowids {
            return Err(corrupt(format!("page {page} has the wrong b-tree type")));
        }
        Ok(node)
    }

    fn enter(&mut self, node: Node<'a>) -> Result<()> {
        if node.is_leaf {
            self.cells = 0..node.cell_count;
            if let Some(previous) = self.node.replace(node).filter(|node| !node.is_leaf) {
                self.interior = Some(previous);
            }
            return Ok(());
        }
        self.file.visit(node.cell_count + 1)?;
        for index in (0..=node.cell_count).rev() {
            if !self.has_rowids && index < node.cell_count {
                let page = node.number;
                self.parts.push(Part::Entry { page, index });
            }
            self.parts.push(Part::Subtree(node.child(index)));
        }
        self.interior = Some(node);
        Ok(())
    }

    /// Reads pages until there is a current entry. Returns `false` at the end.
    fn settle(&mut self) -> Result<bool> {
        while self.cells.is_empty() {
            match self.parts.pop() {
                None => return Ok(false),
                Some(Part::Subtree(page)) => self.enter(self.read(page)?)?,
                Some(Part::Entry { page, index }) => {
                    if self.node.as_ref().is_none_or(|node| node.number != page) {
                        let cached = self.interior.take_if(|node| node.number == page);
                        self.node = Some(cached.map_or_else(|| self.read(page), Ok)?);
                    }
                    self.cells = index..index + 1;
                }
            }
        }
        Ok(true)
    }

    /// Returns the next entry without consuming it.
    pub(crate) fn peek(&mut self) -> Result<Option<Cell<'_>>> {
        let has_entry = self.settle()?;
        let node = self.node.as_ref().filter(|_| has_entry);
        node.map(|node| node.cell(self.cells.start)).transpose()
    }

    /// Consumes the next entry.
    pub(crate) fn take(&mut self) -> Result<Option<Cell<'_>>> {
        self.settle()?;
        let (Some(node), Some(index)) = (&self.node, self.cells.next()) else {
            return Ok(None);
        };
        let cell = node.cell(index)?;
        if self.has_rowids && self.last_rowid.replace(cell.rowid) >= Some(cell.rowid) {
            let what = format!(
                "rowid {} on page {} is out of order",
                cell.rowid, node.number
            );
            return Err(corrupt(what));
        }
        Ok(Some(cell))
    }

    /// Replaces each remaining subtree with its children.
    fn expand(&mut self) -> Result<()> {
        for part in mem::take(&mut self.parts) {
            let Part::Subtree(page) = part else {
                self.parts.push(part);
                continue;
            };
            let node = self.read(page)?;
            if node.is_leaf {
                return Err(corrupt(format!("leaf page {page} is at the wrong depth")));
            }
            self.enter(node)?;
        }
        Ok(())
    }
}

/// Consumes the lowest rowid of two table cursors, and returns its cell in each of them.
pub(crate) fn take_lowest<'c>(
    before: &'c mut Cursor<'_>,
    after: &'c mut Cursor<'_>,
) -> Result<(Option<Cell<'c>>, Option<Cell<'c>>)> {
    let old_rowid = before.peek()?.map(|cell| cell.rowid);
    let new_rowid = after.peek()?.map(|cell| cell.rowid);
    let rowid = old_rowid.into_iter().chain(new_rowid).min();
    let old = if old_rowid == rowid {
        before.take()?
    } else {
        None
    };
    let new = if new_rowid == rowid {
        after.take()?
    } else {
        None
    };
    Ok((old, new))
}

/// Removes the unchanged subtrees that two newly opened cursors share.
///
/// It isn't enough that a page is unchanged, because SQLite may have freed it or moved it to
/// another table. A shared subtree has the same height in both versions, so the search proceeds
/// level by level.
pub(crate) fn prune(before: &mut Cursor<'_>, after: &mut Cursor<'_>, dirty: &Dirty) -> Result<()> {
    let first = |cursor: &Cursor<'_>| cursor.parts.last().and_then(|part| part.subtree());
    let (Some(old), Some(new)) = (first(before), first(after)) else {
        return Ok(());
    };
    let (old_height, new_height) = (height(before.file, old)?, height(after.file, new)?);
    for level in (0..=old_height.max(new_height)).rev() {
        if level <= old_height.min(new_height) {
            remove_shared(&mut before.parts, &mut after.parts, dirty);
        }
        if (1..=old_height).contains(&level) {
            before.expand()?;
        }
        if (1..=new_height).contains(&level) {
            after.expand()?;
        }
    }
    Ok(())
}

fn remove_shared(old: &mut Vec<Part>, new: &mut Vec<Part>, dirty: &Dirty) {
    // The lists usually differ in a few adjacent elements, and only those need a search.
    let is_same = |(old, new): &(&Part, &Part)| old.subtree() == new.subtree();
    let prefix = old.iter().zip(&*new).take_while(is_same).count();
    let ends = old[prefix..].iter().rev().zip(new[prefix..].iter().rev());
    let suffix = ends.take_while(is_same).count();
    let middle = |parts: &[Part]| {
        let parts = parts[prefix..parts.len() - suffix].iter();
        let mut pages: Vec<u32> = parts.filter_map(|part| part.subtree()).collect();
        pages.sort_unstable();
        pages
    };
    let (old_middle, new_middle) = (middle(old), middle(new));
    for (parts, other) in [(old, new_middle), (new, old_middle)] {
        let middle = prefix..parts.len() - suffix;
        let mut index = 0;
        parts.retain(|part| {
            let is_aligned = !middle.contains(&index);
            index += 1;
            part.subtree().is_none_or(|page| {
                dirty.contains(page) || !(is_aligned || other.binary_search(&page).is_ok())
            })
        });
    }
}

/// Advances both cursors past the entries that are stored identically, without decoding them.
/// Returns whether there were any. Without `dirty`, no overflow page is known to be unchanged.
pub(crate) fn skip_identical(
    before: &mut Cursor<'_>,
    after: &mut Cursor<'_>,
    dirty: Option<&Dirty>,
) -> Result<bool> {
    let is_unchanged = |page| dirty.is_some_and(|dirty| !dirty.contains(page));
    let are_chains_unchanged = dirty.is_some_and(|dirty| !dirty.has_overflow_pages);
    let mut has_skipped = false;
    while before.file.usable == after.file.usable
        && before.settle()?
        && after.settle()?
        && let (Some(old), Some(new)) = (&before.node, &after.node)
    {
        // A page fills up from its end, so most of its cells are in the common tail.
        let is_start = before.cells.start == 0 && after.cells.start == 0;
        let tail = if are_chains_unchanged && is_start && old.is_leaf && new.is_leaf {
            old.common_tail(new)
        } else {
            usize::MAX
        };
        while !before.cells.is_empty() && !after.cells.is_empty() {
            let offset = old.offset(before.cells.start);
            if offset < tail || offset != new.offset(after.cells.start) {
                let cell = old.cell(before.cells.start)?;
                if !new.bytes_from(after.cells.start).starts_with(cell.bytes)
                    || !cell.overflow.is_none_or(is_unchanged)
                {
                    return Ok(has_skipped);
                }
            }
            before.cells.start += 1;
            after.cells.start += 1;
            has_skipped = true;
        }
    }
    Ok(has_skipped)
}
