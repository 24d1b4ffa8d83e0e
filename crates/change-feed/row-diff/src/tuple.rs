//! Exact comparison of values.

use rusqlite::types::ValueRef;
use sqlrep_changes::Value;
use std::cmp::Ordering;
use std::fmt;

/// Returns the rank of a value's storage class.
pub(crate) fn class(value: &Value) -> u8 {
    match value {
        Value::Null => 0,
        Value::Integer(_) => 1,
        Value::Real(_) => 2,
        Value::Text(_) => 3,
        Value::Blob(_) => 4,
        Value::PartialBlob { .. } => 5,
    }
}

/// Orders values by storage class and then by content. Values are equal only if they are identical,
/// so `1` differs from `1.0`, and `0.0` from `-0.0`.
pub(crate) fn compare(left: &Value, right: &Value) -> Ordering {
    match (left, right) {
        (Value::Integer(left), Value::Integer(right)) => left.cmp(right),
        (Value::Real(left), Value::Real(right)) => left.total_cmp(right),
        (Value::Text(left), Value::Text(right)) | (Value::Blob(left), Value::Blob(right)) => {
            left.cmp(right)
        }
        (
            Value::PartialBlob { length, ranges },
            Value::PartialBlob {
                length: other_length,
                ranges: other_ranges,
            },
        ) => (length, ranges).cmp(&(other_length, other_ranges)),
        _ => class(left).cmp(&class(right)),
    }
}

pub(crate) fn compare_all(left: &[Value], right: &[Value]) -> Ordering {
    let mut orders = left
        .iter()
        .zip(right)
        .map(|(left, right)| compare(left, right));
    let first = orders.find(|order| order.is_ne());
    first.unwrap_or_else(|| left.len().cmp(&right.len()))
}

pub(crate) fn from_sqlite(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Null => Value::Null,
        ValueRef::Integer(number) => Value::Integer(number),
        ValueRef::Real(number) => Value::Real(number),
        ValueRef::Text(text) => Value::Text(text.to_vec()),
        ValueRef::Blob(blob) => Value::Blob(blob.to_vec()),
    }
}

/// A key or a row, ordered by [`compare`].
#[derive(Clone)]
pub(crate) struct Tuple(pub(crate) Vec<Value>);

impl Tuple {
    /// Returns the values of `row` at the indexes `columns`.
    pub(crate) fn project(row: &[Value], columns: &[usize]) -> Self {
        let values = columns.iter().filter_map(|column| row.get(*column));
        Self(values.cloned().collect())
    }
}

impl fmt::Debug for Tuple {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Ord for Tuple {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_all(&self.0, &other.0)
    }
}

impl PartialOrd for Tuple {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Tuple {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Tuple {}
