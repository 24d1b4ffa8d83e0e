//! Compares the rows of one table in two versions.

use crate::conversion::Conversion;
use crate::cursor::{Cursor, prune, skip_identical};
use crate::error::Result;
use crate::file::File;
use crate::locate::Dirty;
use crate::size::{Budget, ROW_BYTES, image_bytes, table_bytes};
use crate::tuple::{Tuple, compare, compare_all};
use sqlrep_changes::{RowChange, TableChanges, Value};
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};

/// The two versions that are compared.
#[derive(Clone, Copy)]
pub(crate) struct Versions<'a> {
    pub(crate) before: &'a File<'a>,
    pub(crate) after: &'a File<'a>,
    /// `None` if any page may differ.
    pub(crate) dirty: Option<&'a Dirty>,
}

/// Returns the changes of a table, if there are any. `old_root` is `None` for a new table.
pub(crate) fn diff_table(
    versions: Versions<'_>,
    old_root: Option<u32>,
    new_root: u32,
    conversion: &Conversion,
    budget: &mut Budget,
) -> Result<Option<TableChanges>> {
    let dirty = versions.dirty.filter(|_| conversion.preserves_records);
    let mut merge = Merge {
        versions: Versions { dirty, ..versions },
        conversion,
        budget,
        rows: Vec::new(),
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
    let table = conversion.new.table.clone();
    budget.charge(table_bytes(&table))?;
    // The order in which rows are found depends on which pages were written.
    rows.sort_by(|left, right| order(left, right, &table.primary_key));
    Ok(Some(TableChanges { table, rows }))
}

/// Orders deletes before updates before inserts, and each kind by key.
fn order(left: &RowChange, right: &RowChange, primary_key: &[usize]) -> Ordering {
    fn image(row: &RowChange) -> &[Value] {
        row.after
            .as_deref()
            .or(row.before.as_deref())
            .unwrap_or(&[])
    }
    let rank = |row: &RowChange| (row.after.is_some(), row.before.is_none(), row.rowid);
    rank(left).cmp(&rank(right)).then_with(|| {
        let (left, right) = (image(left), image(right));
        let mut orders = primary_key
            .iter()
            .map(|key| compare(&left[*key], &right[*key]));
        orders
            .find(|order| order.is_ne())
            .unwrap_or(Ordering::Equal)
    })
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
    rows: Vec<RowChange>,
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

    /// Consumes and decodes the next row.
    fn take(&self, side: Side, cursor: &mut Cursor<'_>) -> Result<Option<Vec<Value>>> {
        let Some(cell) = cursor.take()? else {
            return Ok(None);
        };
        let (Versions { before, after, .. }, conversion) = (self.versions, self.conversion);
        Ok(Some(match side {
            Side::Before => conversion.decode_old(cell.rowid, &cell.payload(before)?)?,
            Side::After => conversion.new.decode(cell.rowid, &cell.payload(after)?)?,
        }))
    }

    fn emit(
        &mut self,
        rowid: Option<i64>,
        before: Option<Vec<Value>>,
        after: Option<Vec<Value>>,
    ) -> Result<()> {
        if let (Some(before), Some(after)) = (&before, &after)
            && compare_all(before, after).is_eq()
        {
            return Ok(());
        }
        let images = before.iter().chain(&after).map(|image| image_bytes(image));
        self.budget.charge(ROW_BYTES + images.sum::<usize>())?;
        self.rows.push(RowChange {
            rowid,
            before,
            after,
        });
        Ok(())
    }

    fn merge_by_rowid(&mut self, before: &mut Cursor<'_>, after: &mut Cursor<'_>) -> Result<()> {
        loop {
            self.skip_identical(before, after)?;
            let old_rowid = before.peek()?.map(|cell| cell.rowid);
            let new_rowid = after.peek()?.map(|cell| cell.rowid);
            let rowid = old_rowid.into_iter().chain(new_rowid).min();
            if rowid.is_none() {
                return Ok(());
            }
            let (mut old, mut new) = (None, None);
            if old_rowid == rowid {
                old = self.take(Side::Before, before)?;
            }
            if new_rowid == rowid {
                new = self.take(Side::After, after)?;
            }
            self.emit(rowid, old, new)?;
        }
    }

    /// Merges two index b-trees without comparing keys for order, because the collations may be
    /// unknown. Both trees have the same order, so once a key is found in both, the waiting rows
    /// before that key have no partner.
    fn merge_by_key(&mut self, before: &mut Cursor<'_>, after: &mut Cursor<'_>) -> Result<()> {
        let (mut old, mut new) = (Waiting::default(), Waiting::default());
        loop {
            let has_match = self.skip_identical(before, after)?;
            let (has_old, has_new) = (before.peek()?.is_some(), after.peek()?.is_some());
            if has_match || !has_new {
                self.release(Side::Before, &mut old, usize::MAX)?;
            }
            if has_match || !has_old {
                self.release(Side::After, &mut new, usize::MAX)?;
            }
            // The next common key is waiting on at most one side, so all rows on the other side are
            // changes. Reading from the shorter side therefore keeps both sides within the limit.
            self.budget.check(old.bytes.min(new.bytes))?;
            let (side, other_side, row, own, other) =
                if has_old && (!has_new || old.bytes <= new.bytes) {
                    let row = self.take(Side::Before, before)?;
                    (Side::Before, Side::After, row, &mut old, &mut new)
                } else {
                    let row = self.take(Side::After, after)?;
                    (Side::After, Side::Before, row, &mut new, &mut old)
                };
            let Some(row) = row else {
                return Ok(());
            };
            let key = Tuple::project(&row, &self.conversion.new.table.primary_key);
            let Some(earlier_rows) = other.position(&key) else {
                own.push(key, row);
                continue;
            };
            self.release(side, own, usize::MAX)?;
            self.release(other_side, other, earlier_rows)?;
            match side {
                Side::Before => self.emit(None, Some(row), other.pop())?,
                Side::After => self.emit(None, other.pop(), Some(row))?,
            }
        }
    }

    /// Reports up to `count` waiting rows as deletes or inserts.
    fn release(&mut self, side: Side, waiting: &mut Waiting, count: usize) -> Result<()> {
        for row in std::iter::from_fn(|| waiting.pop()).take(count) {
            match side {
                Side::Before => self.emit(None, Some(row), None)?,
                Side::After => self.emit(None, None, Some(row))?,
            }
        }
        Ok(())
    }
}

/// The rows of one version whose keys have not been seen in the other version yet.
#[derive(Default)]
struct Waiting {
    rows: VecDeque<(Tuple, Vec<Value>)>,
    /// For each key, the number of rows that were pushed before it.
    numbers: BTreeMap<Tuple, usize>,
    popped: usize,
    /// The size of the rows as deletes or inserts.
    bytes: usize,
}

impl Waiting {
    fn position(&self, key: &Tuple) -> Option<usize> {
        Some(self.numbers.get(key)? - self.popped)
    }

    fn push(&mut self, key: Tuple, row: Vec<Value>) {
        self.bytes += ROW_BYTES + image_bytes(&row);
        self.numbers
            .insert(key.clone(), self.popped + self.rows.len());
        self.rows.push_back((key, row));
    }

    fn pop(&mut self) -> Option<Vec<Value>> {
        let (key, row) = self.rows.pop_front()?;
        self.numbers.remove(&key);
        self.popped += 1;
        self.bytes -= ROW_BYTES + image_bytes(&row);
        Some(row)
    }
}
