//! Compares the rows of one table in two versions.

use crate::conversion::Conversion;
use crate::cursor::{Cursor, prune, skip_identical, take_lowest};
use crate::encoded::{Rows, append_key};
use crate::error::{Result, RowDiffError};
use crate::layout::Layout;
use crate::size::{Budget, row_bytes, row_memory, table_bytes};
use crate::tuple::compare_all;
use crate::versions::Versions;
use crate::{oversized, vectors};
use sqlrep_changes::{RowChange, Table, Value};
use sqlrep_file_format::btree::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// Returns the changes of a table, if there are any. `old_root` is `None` for a new table.
pub(crate) fn diff_table(
    versions: Versions<'_>,
    old_root: Option<u32>,
    new_root: u32,
    conversion: &Conversion,
    budget: &mut Budget,
) -> Result<Option<(Arc<Layout>, Rows)>> {
    let dirty = versions.dirty.filter(|_| conversion.preserves_records);
    let mut merge = Merge {
        versions: Versions { dirty, ..versions },
        conversion,
        budget,
        rows: Rows::default(),
    };
    match dirty {
        Some(dirty) if old_root == Some(new_root) => {
            for top in dirty.tops(new_root) {
                merge.subtrees(Some(top), top)?;
            }
        }
        _ => merge.subtrees(old_root, new_root)?,
    }
    let mut rows = merge.rows;
    if rows.is_empty() {
        return Ok(None);
    }
    budget.charge(table_bytes(&conversion.new.table))?;
    rows.sort();
    Ok(Some((conversion.new.clone(), rows)))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Before,
    After,
}

struct Merge<'a> {
    versions: Versions<'a>,
    conversion: &'a Conversion,
    budget: &'a mut Budget,
    rows: Rows,
}

impl Merge<'_> {
    fn subtrees(&mut self, old_top: Option<u32>, new_top: u32) -> Result<()> {
        let has_rowids = self.conversion.new.has_rowids();
        let mut before = Cursor::open(self.versions.before, old_top, has_rowids)?;
        let mut after = Cursor::open(self.versions.after, Some(new_top), has_rowids)?;
        if let Some(dirty) = self.versions.dirty {
            prune(&mut before, &mut after, dirty)?;
        }
        if has_rowids {
            self.merge_by_rowid(&mut before, &mut after)
        } else {
            self.merge_by_key(&mut before, &mut after)
        }
    }

    fn skip_identical(&self, before: &mut Cursor<'_>, after: &mut Cursor<'_>) -> Result<bool> {
        Ok(
            self.conversion.preserves_records
                && skip_identical(before, after, self.versions.dirty)?,
        )
    }

    fn decode(&self, side: Side, cell: Option<Cell<'_>>) -> Result<Option<Vec<Value>>> {
        let Some(cell) = cell else {
            return Ok(None);
        };
        let (Versions { before, after, .. }, conversion) = (self.versions, self.conversion);
        let (file, layout) = match side {
            Side::Before => (before, &conversion.old),
            Side::After => (after, &conversion.new),
        };
        let bytes_max = self.budget.row_bytes_max();
        let row = if cell.payload_bytes > bytes_max && !conversion.new.holds_vectors {
            let is_cumulative = conversion.preserves_records;
            let fields = oversized::decode(&cell, file, layout.width, bytes_max, is_cumulative)?;
            layout.row(cell.rowid, fields)
        } else {
            layout.decode(cell.rowid, &file.payload(&cell)?)?
        };
        Ok(Some(match side {
            Side::Before => conversion.convert(row),
            Side::After => row,
        }))
    }

    fn emit(&mut self, mut row: RowChange) -> Result<()> {
        if let (Some(before), Some(after)) = (&row.before, &row.after)
            && compare_all(before, after).is_eq()
        {
            return Ok(());
        }
        if self.conversion.new.holds_vectors {
            vectors::reduce(&mut row);
        } else if (row.before.iter().chain(&row.after).flatten()).any(oversized::is_digest) {
            let bytes_max = self.budget.row_bytes_max();
            return Err(RowDiffError::TooLarge { bytes_max });
        }
        self.budget.charge_row(&row)?;
        self.rows.push(&row, &self.conversion.new.table.primary_key);
        Ok(())
    }

    fn merge_by_rowid(&mut self, before: &mut Cursor<'_>, after: &mut Cursor<'_>) -> Result<()> {
        loop {
            self.skip_identical(before, after)?;
            let (old, new) = take_lowest(before, after)?;
            let Some(cell) = old.as_ref().or(new.as_ref()) else {
                return Ok(());
            };
            if self.conversion.new.holds_vectors
                && let (Some(old), Some(new)) = (&old, &new)
                && let Some(row) = vectors::overwrite(self.versions, old, new)?
            {
                self.emit(row)?;
                continue;
            }
            let mut row = RowChange {
                rowid: Some(cell.rowid),
                before: self.decode(Side::Before, old)?,
                after: self.decode(Side::After, new)?,
            };
            // SQLite reuses rowids, so this may be an unrelated row, and a consumer that goes by
            // the primary key must learn that the earlier key is gone.
            if let (Some(old), Some(new)) = (&row.before, &row.after)
                && self.conversion.changes_key(old, new)
            {
                self.emit(RowChange {
                    rowid: row.rowid,
                    before: row.before.take(),
                    after: None,
                })?;
            }
            self.emit(row)?;
        }
    }

    /// Merges two index b-trees without comparing keys for order, because the collations may be
    /// unknown. Both trees have the same order, so once a key is found in both, the waiting rows
    /// before that key have no partner.
    fn merge_by_key(&mut self, before: &mut Cursor<'_>, after: &mut Cursor<'_>) -> Result<()> {
        let table = &self.conversion.new.table;
        let (mut old, mut new) = (Waiting::new(table), Waiting::new(table));
        let mut key = Vec::new();
        loop {
            let has_match = self.skip_identical(before, after)?;
            let (has_old, has_new) = (before.peek()?.is_some(), after.peek()?.is_some());
            if has_match || !has_new {
                self.release(&mut old, usize::MAX)?;
            }
            if has_match || !has_old {
                self.release(&mut new, usize::MAX)?;
            }
            if !has_old && !has_new {
                return Ok(());
            }
            // The next common key is waiting on at most one side, so all rows on the other side are
            // changes. Reading from the shorter side therefore keeps both sides within the limit.
            self.budget.check(old.bytes.min(new.bytes))?;
            self.budget.check_memory(old.memory.min(new.memory))?;
            let (cells, own, other) = if has_old && (!has_new || old.bytes <= new.bytes) {
                ((before.take()?, None), &mut old, &mut new)
            } else {
                ((None, after.take()?), &mut new, &mut old)
            };
            let mut row = RowChange {
                rowid: None,
                before: self.decode(Side::Before, cells.0)?,
                after: self.decode(Side::After, cells.1)?,
            };
            key.clear();
            append_key(&row, &table.primary_key, &mut key);
            if let Some(earlier_rows) = other.position(&key) {
                self.release(own, usize::MAX)?;
                self.release(other, earlier_rows)?;
                if let Some(partner) = other.pop() {
                    row.before = row.before.or(partner.before);
                    row.after = row.after.or(partner.after);
                }
            } else if has_old && has_new {
                own.push(&key, &row);
                continue;
            }
            self.emit(row)?;
        }
    }

    /// Reports up to `count` waiting rows as deletes or inserts.
    fn release(&mut self, waiting: &mut Waiting, count: usize) -> Result<()> {
        let mut rows = std::iter::from_fn(|| waiting.pop()).take(count);
        rows.try_for_each(|row| self.emit(row))
    }
}

/// A result of [`append_key`].
type Key = Rc<[u8]>;

/// The rows of one version whose keys have not been seen in the other version yet.
#[derive(Default)]
struct Waiting {
    columns: usize,
    /// The key of each row, and the row as an encoded delete or insert.
    rows: VecDeque<(Key, Box<[u8]>)>,
    /// For each key, the number of rows that were pushed before it.
    numbers: BTreeMap<Key, usize>,
    popped: usize,
    /// The size of the rows as deletes or inserts.
    bytes: usize,
    memory: usize,
}

impl Waiting {
    fn new(table: &Table) -> Self {
        Self {
            columns: table.columns.len(),
            ..Self::default()
        }
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        Some(self.numbers.get(key)? - self.popped)
    }

    fn push(&mut self, key: &[u8], row: &RowChange) {
        let (key, mut encoded) = (Key::from(key), Vec::new());
        row.encode(&mut encoded);
        self.bytes += row_bytes(row);
        self.memory += row_memory(row);
        self.numbers
            .insert(key.clone(), self.popped + self.rows.len());
        self.rows.push_back((key, encoded.into()));
    }

    fn pop(&mut self) -> Option<RowChange> {
        let (key, encoded) = self.rows.pop_front()?;
        let row = RowChange::decode(&encoded, self.columns).expect("`push` encoded the row");
        self.numbers.remove(&key);
        self.popped += 1;
        self.bytes -= row_bytes(&row);
        self.memory -= row_memory(&row);
        Some(row)
    }
}
