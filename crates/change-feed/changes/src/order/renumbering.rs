//! Joins the delete and the insert of a row to which a table rebuild gave another rowid.
//!
//! A receiver that keeps its rows by rowid applies the resulting updates one at a time, so a row
//! must not move to a rowid before the previous owner has left it.

use crate::{RowChange, SchemaChange, Table, Value};
use xxhash_rust::xxh3::Xxh3Default;

/// The first temporary rowid. SQLite doesn't assign such rowids, and JavaScript keeps them exact.
const TEMPORARY_ROWID_MIN: i64 = 1 - (1 << 53);

/// The first pass over the rows of a table, which finds out whether any may be renumbered.
#[derive(Debug, Default)]
pub struct Survey {
    highest_deleted: Option<i64>,
    lowest_inserted: Option<i64>,
}

impl Survey {
    /// Records a row change.
    pub fn observe(&mut self, rowid: Option<i64>, has_before: bool, has_after: bool) {
        if !has_after {
            self.highest_deleted = self.highest_deleted.max(rowid);
        } else if !has_before {
            self.lowest_inserted = self.lowest_inserted.into_iter().chain(rowid).min();
        }
    }

    /// Returns the state for a second pass, or `None` if the rows stay as they are.
    ///
    /// A rebuild that keeps the definition has no schema change. It differs from a REPLACE, which
    /// remains a delete and an insert, in that it reuses the range of the earlier rowids.
    #[must_use]
    pub fn finish(self, table: &Table, schema: &[SchemaChange]) -> Option<Renumbering> {
        let mut objects = schema.iter().filter_map(|change| change.after.as_ref());
        let is_rebuilt = self.lowest_inserted? <= self.highest_deleted?
            || objects.any(|object| object.kind == "table" && object.name == table.name);
        (is_rebuilt && !table.primary_key.is_empty()).then(|| Renumbering {
            primary_key: table.primary_key.clone(),
            deleted: Vec::new(),
            keys: Vec::new(),
            later: Vec::new(),
            temporary: TEMPORARY_ROWID_MIN,
        })
    }
}

/// The only image of a delete or an insert, with the rowid under which it is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RowImage {
    /// The row change, as it was named in [`Renumbering::observe`].
    pub handle: usize,
    /// The rowid.
    pub rowid: i64,
}

/// One row event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The row change with this handle, as it is stored.
    Row(usize),
    /// An update from the first image to the second. Both may belong to the same delete.
    Move(RowImage, RowImage),
}

/// The second pass over the rows of a table. It keeps a few words for each row, and no values.
#[derive(Debug)]
pub struct Renumbering {
    primary_key: Vec<usize>,
    /// The deletes, in their stored order, which is that of their rowids.
    deleted: Vec<Deleted>,
    keys: Vec<Key>,
    /// The updates and inserts.
    later: Vec<Later>,
    /// The next temporary rowid.
    temporary: i64,
}

/// The hashes of a deleted row's primary key and values, and its index among the deletes.
type Key = ([u8; 16], usize, u64);

#[derive(Debug)]
struct Deleted {
    old: RowImage,
    /// The insert with the same primary key. It equals `old` if there is none.
    new: RowImage,
    /// The rowid that the row has after the steps so far.
    rowid: i64,
    has_same_values: bool,
}

#[derive(Clone, Copy, Debug)]
enum Later {
    Update(usize),
    Insert(usize),
    /// The insert that belongs to the delete with this index.
    Move(usize),
}

impl Renumbering {
    /// Records the next row change. Each change needs a `handle` of its own.
    pub fn observe(&mut self, handle: usize, row: &RowChange) {
        let rowid = row.rowid.unwrap_or_default();
        let image = RowImage { handle, rowid };
        if (self.temporary..TEMPORARY_ROWID_MIN / 2).contains(&rowid) {
            self.temporary = rowid + 1;
        }
        if self.later.is_empty() && row.after.is_some() {
            self.keys.sort_unstable();
        }
        match (&row.before, &row.after) {
            (Some(values), None) => {
                let key = self.key(values, self.deleted.len());
                self.keys.extend(key);
                self.deleted.push(Deleted {
                    old: image,
                    new: image,
                    rowid,
                    has_same_values: false,
                });
            }
            (None, Some(values)) => {
                let partner = self.join(image, values);
                (self.later).push(partner.map_or(Later::Insert(handle), Later::Move));
            }
            _ => self.later.push(Later::Update(handle)),
        }
    }

    /// Returns `None` for a key with a NULL, which identifies no row, and for a row with a partial
    /// blob, which has another meaning in an update.
    fn key(&self, values: &[Value], index: usize) -> Option<Key> {
        let key = self.primary_key.iter().map(|column| &values[*column]);
        if key.clone().any(|value| *value == Value::Null) {
            return None;
        }
        let key = hash(key)?.digest128().to_le_bytes();
        Some((key, index, hash(values.iter())?.digest()))
    }

    /// Finds the delete that has the primary key of an insert.
    fn join(&mut self, new: RowImage, values: &[Value]) -> Option<usize> {
        let (key, _, values) = self.key(values, 0)?;
        let at = self.keys.partition_point(|other| other.0 < key);
        let &(_, index, old_values) = self.keys.get(at).filter(|other| other.0 == key)?;
        let row = &mut self.deleted[index];
        if row.new != row.old || row.old.rowid == new.rowid {
            return None;
        }
        (row.new, row.has_same_values) = (new, values == old_values);
        Some(index)
    }

    /// Returns the handles of the delete and the insert of each renumbered row whose values
    /// changed. [`steps`](Self::steps) keeps the stored order of these inserts and of the updates,
    /// so the capture can order them by their UNIQUE keys.
    pub fn changed(&self) -> impl Iterator<Item = (usize, usize)> {
        let moved = self.later.iter().filter_map(|later| match later {
            Later::Move(index) => Some(&self.deleted[*index]),
            _ => None,
        });
        let changed = moved.filter(|row| !row.has_same_values);
        changed.map(|row| (row.old.handle, row.new.handle))
    }

    /// Returns the deletes, then the updates and moves, and then the inserts.
    pub fn steps(mut self) -> impl Iterator<Item = Step> + Send {
        self.keys = Vec::new();
        let mut later = std::mem::take(&mut self.later);
        later.sort_by_key(|row| matches!(row, Later::Insert(_)));
        let (mut deletes, mut later) = (0..self.deleted.len(), later.into_iter());
        // Each of these rows waits for the rowid of the next one.
        let mut waiting: Vec<usize> = Vec::new();
        std::iter::from_fn(move || {
            let mut rows = deletes.by_ref().map(|index| &self.deleted[index]);
            if let Some(row) = rows.find(|row| row.new == row.old) {
                return Some(Step::Row(row.old.handle));
            }
            loop {
                let Some(&index) = waiting.last() else {
                    match later.next()? {
                        Later::Update(row) | Later::Insert(row) => return Some(Step::Row(row)),
                        Later::Move(index) => {
                            let row = &self.deleted[index];
                            waiting.extend((row.rowid != row.new.rowid).then_some(index));
                        }
                    }
                    continue;
                };
                let new = self.deleted[index].new;
                let Some(owner) = self.owner(new.rowid) else {
                    waiting.pop();
                    return Some(self.move_to(index, new));
                };
                // New values may violate a UNIQUE constraint if they arrive early.
                if owner == waiting[0] || !self.deleted[owner].has_same_values {
                    let (handle, rowid) = (self.deleted[owner].old.handle, self.temporary);
                    self.temporary += 1;
                    return Some(self.move_to(owner, RowImage { handle, rowid }));
                }
                waiting.push(owner);
            }
        })
    }

    /// Returns the renumbered row that has not left `rowid` yet.
    fn owner(&self, rowid: i64) -> Option<usize> {
        let found = (self.deleted).binary_search_by_key(&rowid, |row| row.old.rowid);
        found.ok().filter(|index| {
            let row = &self.deleted[*index];
            row.new != row.old && row.rowid == rowid
        })
    }

    fn move_to(&mut self, index: usize, to: RowImage) -> Step {
        let row = &mut self.deleted[index];
        let rowid = std::mem::replace(&mut row.rowid, to.rowid);
        Step::Move(RowImage { rowid, ..row.old }, to)
    }
}

/// Hashes whole values exactly.
fn hash<'a>(values: impl Iterator<Item = &'a Value>) -> Option<Xxh3Default> {
    let mut hasher = Xxh3Default::new();
    for value in values {
        let (class, bytes): (u8, &[u8]) = match value {
            Value::Null => (0, &[]),
            Value::Integer(number) => (1, &number.to_le_bytes()),
            Value::Real(number) => (2, &number.to_le_bytes()),
            Value::Text(text) => (3, text),
            Value::Blob(blob) => (4, blob),
            Value::PartialBlob { .. } => return None,
        };
        hasher.update(&[class]);
        hasher.update(&(bytes.len() as u64).to_le_bytes());
        hasher.update(bytes);
    }
    Some(hasher)
}
