//! The result of a comparison. Rows are encoded as soon as they are found, because a decoded row
//! can take 32 times as much memory.

use crate::layout::Layout;
use crate::tuple::class;
use sqlrep_changes::{RowChange, SchemaChange, Transaction, Value};
use std::sync::Arc;

/// The changes of a commit.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EncodedChanges {
    /// The changes in the form of [`Transaction::encode`].
    pub bytes: Vec<u8>,
    /// The part of the size limit that the changes take. It is at least the length of `bytes`.
    pub size: usize,
}

/// The changes that a comparison has found.
pub(crate) struct Changes {
    pub(crate) schema: Vec<SchemaChange>,
    pub(crate) tables: Vec<(Arc<Layout>, Rows)>,
}

impl Changes {
    /// Returns `None` if there are no changes.
    pub(crate) fn encode(mut self, size: usize) -> Option<EncodedChanges> {
        if self.schema.is_empty() && self.tables.is_empty() {
            return None;
        }
        (self.tables).sort_by(|left, right| left.0.table.name.cmp(&right.0.table.name));
        let tables = self.tables.iter();
        let tables = tables.map(|(layout, rows)| (&layout.table, rows.encoded()));
        let bytes = Transaction::assemble(&self.schema, tables);
        Some(EncodedChanges { bytes, size })
    }
}

const SIGN: u64 = 1 << 63;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Delete,
    Update,
    Insert,
}

/// The changed rows of one table.
#[derive(Default)]
pub(crate) struct Rows {
    /// The sort key of each row, followed by its binary form.
    bytes: Vec<u8>,
    /// For each row, the offsets of its key, its binary form and its end.
    offsets: Vec<[usize; 3]>,
}

impl Rows {
    pub(crate) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(crate) fn push(&mut self, row: &RowChange, primary_key: &[usize]) {
        let start = self.bytes.len();
        // A small row then needs one allocation, instead of one for each doubling.
        self.bytes.reserve(256);
        let rank = u8::from(row.after.is_some()) + u8::from(row.before.is_none());
        self.bytes.push(rank);
        append_key(row, primary_key, &mut self.bytes);
        let middle = self.bytes.len();
        row.encode(&mut self.bytes);
        self.offsets.push([start, middle, self.bytes.len()]);
    }

    /// Puts deletes before updates before inserts, and sorts each kind by key. The order in which
    /// rows are found depends on which pages were written.
    pub(crate) fn sort(&mut self) {
        let bytes = &self.bytes;
        (self.offsets).sort_by_key(|[start, middle, _]| &bytes[*start..*middle]);
    }

    /// Moves some updates and inserts of the sorted rows in front of the others.
    pub(crate) fn put_after_deletes(&mut self, rows: impl Iterator<Item = usize>) {
        let deletes = (0..self.len()).take_while(|row| self.kind(*row) == Kind::Delete);
        let mut is_placed = vec![false; self.len()];
        let mut offsets = Vec::with_capacity(self.len());
        for row in deletes.chain(rows).chain(0..self.len()) {
            if !std::mem::replace(&mut is_placed[row], true) {
                offsets.push(self.offsets[row]);
            }
        }
        self.offsets = offsets;
    }

    pub(crate) fn len(&self) -> usize {
        self.offsets.len()
    }

    pub(crate) fn kind(&self, row: usize) -> Kind {
        let rank = self.bytes[self.offsets[row][0]];
        [Kind::Delete, Kind::Update, Kind::Insert][usize::from(rank)]
    }

    /// Returns a row's rowid. The table must have rowids.
    pub(crate) fn rowid(&self, row: usize) -> i64 {
        let key = self.bytes[..self.offsets[row][1]].last_chunk();
        (u64::from_be_bytes(*key.expect("the key ends with the rowid")) ^ SIGN).cast_signed()
    }

    pub(crate) fn decode(&self, row: usize, layout: &Layout) -> RowChange {
        let [_, middle, end] = self.offsets[row];
        let row = RowChange::decode(&self.bytes[middle..end], layout.fields.len());
        row.expect("`push` encoded the row")
    }

    fn encoded(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        (self.offsets.iter()).map(|[_, middle, end]| &self.bytes[*middle..*end])
    }
}

/// Appends the identity of a row, in a form whose bytes have the order of
/// [`compare`](crate::tuple::compare).
pub(crate) fn append_key(row: &RowChange, primary_key: &[usize], out: &mut Vec<u8>) {
    if let Some(rowid) = row.rowid {
        append_value(&Value::Integer(rowid), out);
    } else if let Some(image) = row.after.as_ref().or(row.before.as_ref()) {
        for column in primary_key {
            append_value(&image[*column], out);
        }
    }
}

fn append_value(value: &Value, out: &mut Vec<u8>) {
    out.push(class(value));
    match value {
        Value::Null => {}
        // In a key, a partial blob is the digest of an oversized value.
        Value::PartialBlob { ranges, .. } => out.extend(ranges.iter().flat_map(|range| &range.1)),
        Value::Integer(number) => out.extend((number.cast_unsigned() ^ SIGN).to_be_bytes()),
        Value::Real(number) => {
            let inverted = if number.is_sign_negative() {
                u64::MAX
            } else {
                SIGN
            };
            out.extend((number.to_bits() ^ inverted).to_be_bytes());
        }
        // Each zero is followed by a one, so two zeros end the string and precede any continuation.
        Value::Text(bytes) | Value::Blob(bytes) => {
            for part in bytes.split_inclusive(|byte| *byte == 0) {
                out.extend_from_slice(part);
                out.extend(part.ends_with(&[0]).then_some(1));
            }
            out.extend([0, 0]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tuple::compare_all;

    #[test]
    fn keys_have_the_order_of_their_values() {
        let strings: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"\0\x01", b"\x01", b"a", b"a\0"];
        let mut values = vec![Value::Null];
        values.extend([i64::MIN, -1, 0, 256, i64::MAX].map(Value::Integer));
        values.extend([f64::NEG_INFINITY, -2.0, -1.5, -0.0, 0.0, 1.0].map(Value::Real));
        values.extend(strings.map(|text| Value::Text(text.into())));
        values.extend(strings.map(|blob| Value::Blob(blob.into())));
        let mut keys = Vec::new();
        for first in &values {
            for second in &values {
                let (pair, mut key) = ([first.clone(), second.clone()], Vec::new());
                pair.iter().for_each(|value| append_value(value, &mut key));
                keys.push((pair, key));
            }
        }
        for (left, right) in keys.iter().zip(&keys[1..]) {
            assert!(compare_all(&left.0, &right.0).is_lt());
            assert!(left.1 < right.1, "{left:?}, {right:?}");
        }
    }
}
