//! B-tree pages and their cells.

use crate::error::{Result, RowDiffError, corrupt};
use crate::file::{File, HEADER_BYTES, Page, u32_at};
use crate::record::take_varint;
use std::borrow::Cow;

/// Maximum depth of a b-tree. SQLite considers a deeper tree corrupt.
pub(crate) const DEPTH_MAX: u8 = 20;

/// A b-tree page whose header and cell pointer array are within bounds.
pub(crate) struct Node<'a> {
    pub(crate) number: u32,
    pub(crate) is_leaf: bool,
    /// Whether the keys are rowids. Otherwise the page belongs to an index b-tree.
    pub(crate) has_rowids: bool,
    pub(crate) cell_count: usize,
    bytes: Page<'a>,
    usable: usize,
    /// Offset of the cell pointer array.
    pointers: usize,
    /// Size of the largest payload that has no overflow pages.
    local_max: usize,
}

/// A cell with a payload.
pub(crate) struct Cell<'a> {
    /// The key in a table b-tree, and 0 in an index b-tree.
    pub(crate) rowid: i64,
    /// The cell's bytes after the child pointer, if it has one.
    pub(crate) bytes: &'a [u8],
    /// The first overflow page.
    pub(crate) overflow: Option<u32>,
    pub(crate) payload_bytes: usize,
    /// The part of the payload that precedes the overflow pages.
    pub(crate) local: &'a [u8],
}

impl<'a> Node<'a> {
    pub(crate) fn read(file: &'a File<'a>, number: u32) -> Result<Self> {
        let bytes = file.read(number)?;
        let header = if number == 1 { HEADER_BYTES } else { 0 };
        let (is_leaf, has_rowids) = match bytes[header] {
            2 => (false, false),
            5 => (false, true),
            10 => (true, false),
            13 => (true, true),
            _ => return Err(corrupt(format!("page {number} is not a b-tree page"))),
        };
        let usable = file.usable;
        let node = Self {
            number,
            is_leaf,
            has_rowids,
            cell_count: usize::from(u16::from_be_bytes([bytes[header + 3], bytes[header + 4]])),
            bytes,
            usable,
            pointers: header + if is_leaf { 8 } else { 12 },
            local_max: if has_rowids {
                usable - 35
            } else {
                (usable - 12) * 64 / 255 - 23
            },
        };
        if node.pointers + 2 * node.cell_count > usable {
            return Err(node.malformed());
        }
        Ok(node)
    }

    #[cold]
    pub(crate) fn malformed(&self) -> RowDiffError {
        corrupt(format!("b-tree page {} is malformed", self.number))
    }

    /// Returns the offset of a cell within the page.
    #[inline]
    pub(crate) fn offset(&self, index: usize) -> usize {
        let at = self.pointers + 2 * index;
        usize::from(u16::from_be_bytes([self.bytes[at], self.bytes[at + 1]]))
    }

    /// Returns the bytes from a cell's child pointer, exclusive, to the end of the page.
    #[inline]
    pub(crate) fn bytes_from(&self, index: usize) -> &[u8] {
        let start = self.offset(index) + if self.is_leaf { 0 } else { 4 };
        self.bytes.get(start..self.usable).unwrap_or_default()
    }

    /// Returns a child of an interior page. The child at `cell_count` is the rightmost child.
    #[inline]
    pub(crate) fn child(&self, index: usize) -> u32 {
        if index == self.cell_count {
            u32_at(&self.bytes, self.pointers - 4)
        } else {
            u32_at(&self.bytes, self.offset(index))
        }
    }

    /// Returns the children from right to left, because most writes append to a tree.
    pub(crate) fn children(&self) -> impl Iterator<Item = u32> {
        let count = if self.is_leaf { 0 } else { self.cell_count + 1 };
        (0..count).rev().map(|index| self.child(index))
    }

    /// Returns the first page of each overflow chain that starts on this page.
    pub(crate) fn overflow_pages(&self) -> impl Iterator<Item = Result<u32>> {
        let has_payloads = self.is_leaf || !self.has_rowids;
        let spills = |index: &usize| {
            take_varint(&mut self.bytes_from(*index))
                .is_none_or(|size| size > self.local_max as u64)
        };
        (0..if has_payloads { self.cell_count } else { 0 })
            .filter(spills)
            .filter_map(|index| self.cell(index).map(|cell| cell.overflow).transpose())
    }

    /// Returns a cell. The page must not be an interior page of a table b-tree.
    #[inline]
    pub(crate) fn cell(&self, index: usize) -> Result<Cell<'_>> {
        self.try_cell(index).ok_or_else(|| self.malformed())
    }

    #[inline]
    fn try_cell(&self, index: usize) -> Option<Cell<'_>> {
        let start = self.bytes_from(index);
        let mut rest = start;
        let payload_bytes = usize::try_from(i32::try_from(take_varint(&mut rest)?).ok()?).ok()?;
        let rowid = if self.has_rowids {
            take_varint(&mut rest)?.cast_signed()
        } else {
            0
        };
        let (local, overflow) = if payload_bytes <= self.local_max {
            (rest.split_off(..payload_bytes)?, None)
        } else {
            let least = (self.usable - 12) * 32 / 255 - 23;
            let filling = least + (payload_bytes - least) % (self.usable - 4);
            let fits = filling <= self.local_max;
            let local = rest.split_off(..if fits { filling } else { least })?;
            (local, Some(u32_at(rest.split_off(..4)?, 0)))
        };
        Some(Cell {
            rowid,
            bytes: &start[..start.len() - rest.len()],
            overflow,
            payload_bytes,
            local,
        })
    }

    /// Returns an offset from which this page and `other` are equal up to their ends.
    pub(crate) fn common_tail(&self, other: &Node<'_>) -> usize {
        const STEP: usize = 64;
        let ours = self.bytes.as_chunks::<STEP>().0.iter();
        let mut pairs = ours.zip(other.bytes.as_chunks::<STEP>().0);
        let last = pairs.rposition(|(ours, theirs)| ours != theirs);
        last.map_or(0, |chunk| (chunk + 1) * STEP)
    }

    /// Returns the index of the first cell whose rowid is at least `rowid`, or `cell_count`.
    fn lower_bound(&self, rowid: i64) -> Result<usize> {
        let (mut low, mut high) = (0, self.cell_count);
        while low < high {
            let middle = low.midpoint(high);
            let key = if self.is_leaf {
                self.cell(middle)?.rowid
            } else {
                let key = take_varint(&mut self.bytes_from(middle));
                key.ok_or_else(|| self.malformed())?.cast_signed()
            };
            if key < rowid {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}

impl<'a> Cell<'a> {
    /// Returns the whole payload, including the part on overflow pages.
    pub(crate) fn payload(&self, file: &File<'_>) -> Result<Cow<'a, [u8]>> {
        let Some(mut next) = self.overflow else {
            return Ok(self.local.into());
        };
        let pages = (self.payload_bytes - self.local.len()).div_ceil(file.usable - 4);
        if pages > file.page_count as usize {
            return Err(corrupt("a record is larger than the file"));
        }
        file.visit(pages)?;
        let mut payload = Vec::with_capacity(self.payload_bytes);
        payload.extend_from_slice(self.local);
        for _ in 0..pages {
            let page = file.read(next)?;
            let length = (self.payload_bytes - payload.len()).min(file.usable - 4);
            payload.extend_from_slice(&page[4..4 + length]);
            next = u32_at(&page, 0);
        }
        if next != 0 {
            return Err(corrupt("an overflow chain is longer than its record"));
        }
        Ok(payload.into())
    }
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
    let (leaf, _) = descend(file, root, |node| node.lower_bound(rowid))?;
    let index = leaf.lower_bound(rowid)?;
    if index == leaf.cell_count {
        return Ok(false);
    }
    let cell = leaf.cell(index)?;
    Ok(
        cell.rowid == rowid
            && cell.payload_bytes == record.len()
            && *cell.payload(file)? == *record,
    )
}
