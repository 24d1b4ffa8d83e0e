//! Reads the b-trees of a file.

use crate::error::{Result, RowDiffError, corrupt};
use crate::file::{File, Page};
use sqlrep_file_format::btree::{BtreePage, Cell, DEPTH_MAX, PageError};
use std::ops::Deref;

/// A b-tree page with its number, which errors name.
pub(crate) struct Node<'a> {
    pub(crate) number: u32,
    page: BtreePage<Page<'a>>,
}

impl<'a> Deref for Node<'a> {
    type Target = BtreePage<Page<'a>>;

    fn deref(&self) -> &Self::Target {
        &self.page
    }
}

impl<'a> Node<'a> {
    pub(crate) fn read(file: &'a File<'a>, number: u32) -> Result<Self> {
        let bytes = file.read(number)?;
        match BtreePage::parse(bytes, number, file.usable) {
            Ok(page) => Ok(Self { number, page }),
            Err(PageError::Kind) => Err(corrupt(format!("page {number} is not a b-tree page"))),
            Err(_) => Err(malformed(number)),
        }
    }

    pub(crate) fn malformed(&self) -> RowDiffError {
        malformed(self.number)
    }

    /// Returns a cell. The page must not be an interior page of a table b-tree.
    #[inline]
    pub(crate) fn cell(&self, index: usize) -> Result<Cell<'_>> {
        self.page.cell(index).ok_or_else(|| self.malformed())
    }

    /// Returns an offset from which this page and `other` are equal up to their ends.
    pub(crate) fn common_tail(&self, other: &Node<'_>) -> usize {
        const STEP: usize = 64;
        let ours = self.bytes.as_chunks::<STEP>().0.iter();
        let mut pairs = ours.zip(other.bytes.as_chunks::<STEP>().0);
        let last = pairs.rposition(|(ours, theirs)| ours != theirs);
        last.map_or(0, |chunk| (chunk + 1) * STEP)
    }
}

#[cold]
fn malformed(page: u32) -> RowDiffError {
    corrupt(format!("b-tree page {page} is malformed"))
}

/// Descends from `top` to a leaf through the children that `choose` picks. Returns the leaf and its
/// distance from `top`.
fn descend<'a>(
    file: &'a File<'a>,
    top: u32,
    choose: impl Fn(&Node<'_>) -> Result<usize>,
) -> Result<(Node<'a>, u8)> {
    let mut page = top;
    for depth in 0..DEPTH_MAX {
        let node = Node::read(file, page)?;
        if node.is_leaf {
            return Ok((node, depth));
        }
        page = node.child(choose(&node)?);
    }
    Err(corrupt(format!("the b-tree below page {top} is too deep")))
}

/// Returns the distance from `page` to its leaves, which is the same for all of them.
pub(crate) fn height(file: &File<'_>, page: u32) -> Result<u8> {
    Ok(descend(file, page, |_| Ok(0))?.1)
}

/// Returns whether the table at `root` has a row with this rowid and record.
pub(crate) fn has_row(file: &File<'_>, root: u32, rowid: i64, record: &[u8]) -> Result<bool> {
    let search = |node: &Node<'_>| node.lower_bound(rowid).ok_or_else(|| node.malformed());
    let (leaf, _) = descend(file, root, search)?;
    let index = search(&leaf)?;
    if index == leaf.cell_count {
        return Ok(false);
    }
    let cell = leaf.cell(index)?;
    Ok(cell.rowid == rowid
        && cell.payload_bytes == record.len()
        && *file.payload(&cell)? == *record)
}
