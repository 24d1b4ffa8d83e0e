//! B-tree pages and their cells.

use crate::header::{self, HEADER_BYTES};
use crate::page::{set_u32, u32_at};
use crate::record::take_varint;
use std::ops::Deref;

/// Maximum depth of a b-tree. SQLite considers a deeper tree corrupt.
pub const DEPTH_MAX: u8 = 20;

/// A b-tree page whose header and cell pointer array are within bounds.
pub struct BtreePage<B> {
    pub is_leaf: bool,
    /// Whether the keys are rowids. Otherwise the page belongs to an index b-tree.
    pub has_rowids: bool,
    pub cell_count: usize,
    pub bytes: B,
    usable: usize,
    /// Offset of the cell pointer array.
    pointers: usize,
    /// Size of the largest payload that has no overflow pages.
    local_max: usize,
}

/// A cell with a payload.
#[non_exhaustive]
pub struct Cell<'a> {
    /// The key in a table b-tree, and 0 in an index b-tree.
    pub rowid: i64,
    /// The cell's bytes after the child pointer, if it has one.
    pub bytes: &'a [u8],
    /// The first overflow page.
    pub overflow: Option<u32>,
    pub payload_bytes: usize,
    /// The part of the payload that precedes the overflow pages.
    pub local: &'a [u8],
}

/// The field of a page's header that is invalid.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PageError {
    Kind,
    CellCount,
}

impl<B: Deref<Target = [u8]>> BtreePage<B> {
    /// Parses page `number`. `usable` is the page size without the reserved bytes.
    pub fn parse(bytes: B, number: u32, usable: usize) -> Result<Self, PageError> {
        let header = if number == 1 { HEADER_BYTES } else { 0 };
        let (is_leaf, has_rowids) = match bytes[header] {
            2 => (false, false),
            5 => (false, true),
            10 => (true, false),
            13 => (true, true),
            _ => return Err(PageError::Kind),
        };
        let page = Self {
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
        if page.pointers + 2 * page.cell_count > usable {
            return Err(PageError::CellCount);
        }
        Ok(page)
    }

    /// Returns the offset of a cell within the page.
    #[inline]
    pub fn offset(&self, index: usize) -> usize {
        let at = self.pointers + 2 * index;
        usize::from(u16::from_be_bytes([self.bytes[at], self.bytes[at + 1]]))
    }

    /// Returns the bytes from a cell's child pointer, exclusive, to the end of the page.
    #[inline]
    pub fn bytes_from(&self, index: usize) -> &[u8] {
        let start = self.offset(index) + if self.is_leaf { 0 } else { 4 };
        self.bytes.get(start..self.usable).unwrap_or_default()
    }

    /// Returns a child of an interior page. The child at `cell_count` is the rightmost child.
    #[inline]
    pub fn child(&self, index: usize) -> u32 {
        if index == self.cell_count {
            u32_at(&self.bytes, self.pointers - 4)
        } else {
            u32_at(&self.bytes, self.offset(index))
        }
    }

    /// Returns the children from right to left, because most writes append to a tree.
    pub fn children(&self) -> impl Iterator<Item = u32> {
        let count = if self.is_leaf { 0 } else { self.cell_count + 1 };
        (0..count).rev().map(|index| self.child(index))
    }

    /// Returns the first page of each overflow chain that starts on this page, and `None` for each
    /// malformed cell.
    pub fn overflow_pages(&self) -> impl Iterator<Item = Option<u32>> {
        let has_payloads = self.is_leaf || !self.has_rowids;
        let spills = |index: &usize| {
            take_varint(&mut self.bytes_from(*index))
                .is_none_or(|size| size > self.local_max as u64)
        };
        (0..if has_payloads { self.cell_count } else { 0 })
            .filter(spills)
            .map(|index| self.cell(index)?.overflow)
    }

    /// Returns a cell, unless it is malformed. Interior pages of table b-trees have no such cells.
    #[inline]
    pub fn cell(&self, index: usize) -> Option<Cell<'_>> {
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

    /// Returns the index of the first cell whose rowid is at least `rowid`, or `cell_count`.
    /// Returns `None` at a malformed cell.
    pub fn lower_bound(&self, rowid: i64) -> Option<usize> {
        let (mut low, mut high) = (0, self.cell_count);
        while low < high {
            let middle = low.midpoint(high);
            let key = if self.is_leaf {
                self.cell(middle)?.rowid
            } else {
                take_varint(&mut self.bytes_from(middle))?.cast_signed()
            };
            if key < rowid {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Some(low)
    }
}

/// Fills `page` with page 1 of a database that has no tables.
pub fn write_empty_schema(page: &mut [u8]) {
    let size = u32::try_from(page.len()).expect("the page size is at most 65,536");
    page.fill(0);
    page[..header::MAGIC.len()].copy_from_slice(header::MAGIC);
    header::set_page_size(page, size);
    page[header::FORMAT_VERSIONS].fill(1);
    set_u32(page, header::RESERVED_BYTES, header::PAYLOAD_FRACTIONS);
    // A table leaf, whose cell content area starts at the end of the page. 0 stands for 65,536.
    page[HEADER_BYTES] = 13;
    page[HEADER_BYTES + 5..][..2].copy_from_slice(&size.to_be_bytes()[2..]);
}
