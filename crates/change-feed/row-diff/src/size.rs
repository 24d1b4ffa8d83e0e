//! The size limit of a result. The sizes here are upper bounds of the encoded sizes, and depend on
//! nothing but the result. Rows and values have minimum sizes, so that the limit also bounds the
//! memory of a consumer that decodes them.

use crate::error::{Result, RowDiffError};
use sqlrep_changes::{Column, RowChange, SchemaChange, Table, Value};

/// Maximum size of a length or count.
const LENGTH_BYTES: usize = 5;

/// Size of a row change without its values. The rowid, flags and counts take at most 19 bytes.
const ROW_BYTES: usize = 32;

/// Minimum size of a value. A decoded value takes four times as much.
const VALUE_BYTES_MIN: usize = 8;
const _: () = assert!(size_of::<Value>() <= 4 * VALUE_BYTES_MIN);

/// The part of the size limit that is still available.
pub(crate) struct Budget {
    bytes_max: usize,
    used: usize,
    /// The limit on `used` without `padding`.
    memory_max: usize,
    /// The part of `used` that is due to the minimum size of values.
    padding: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        // The format's version, and the counts of schema changes and tables.
        let used = 1 + 2 * LENGTH_BYTES;
        Self {
            bytes_max,
            used,
            memory_max: usize::MAX,
            padding: 0,
        }
    }

    pub(crate) fn limit_memory(&mut self, bytes_max: Option<usize>) {
        self.memory_max = bytes_max.unwrap_or(usize::MAX);
    }

    /// Returns the limit on the values of one row change, which is copied while it is encoded.
    pub(crate) fn row_bytes_max(&self) -> usize {
        self.memory_max / 2
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }

    /// Fails if the result can't grow by `bytes`.
    pub(crate) fn check(&self, bytes: usize) -> Result<()> {
        let bytes_max = self.bytes_max;
        if bytes > bytes_max.saturating_sub(self.used) {
            return Err(RowDiffError::TooLarge { bytes_max });
        }
        Ok(())
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> Result<()> {
        self.check(bytes)?;
        self.used += bytes;
        self.check_memory(0)
    }

    pub(crate) fn charge_row(&mut self, row: &RowChange) -> Result<()> {
        let (bytes, memory, bytes_max) = (row_bytes(row), row_memory(row), self.row_bytes_max());
        if memory - ROW_BYTES > bytes_max {
            return Err(RowDiffError::TooLarge { bytes_max });
        }
        self.padding += bytes - memory;
        self.charge(bytes)
    }

    /// Fails if the result can't grow by rows whose [`row_memory`] is `bytes`.
    pub(crate) fn check_memory(&self, bytes: usize) -> Result<()> {
        let bytes_max = self.memory_max;
        if self.used - self.padding + bytes > bytes_max {
            return Err(RowDiffError::TooLarge { bytes_max });
        }
        Ok(())
    }
}

fn number_bytes(number: u64) -> usize {
    1 + (u64::BITS - number.leading_zeros()) as usize / 7
}

fn string_bytes(string: impl AsRef<[u8]>) -> usize {
    let length = string.as_ref().len();
    number_bytes(length as u64) + length
}

fn value_bytes(value: &Value) -> usize {
    VALUE_BYTES_MIN.max(encoded_bytes(value))
}

fn encoded_bytes(value: &Value) -> usize {
    let content = match value {
        Value::Null => 0,
        Value::Integer(number) => number_bytes(number.unsigned_abs()),
        Value::Real(_) => 8,
        Value::Text(bytes) | Value::Blob(bytes) => string_bytes(bytes),
        Value::PartialBlob { ranges, .. } => {
            let ranges = ranges
                .iter()
                .map(|(_, bytes)| 2 * LENGTH_BYTES + bytes.len());
            2 * LENGTH_BYTES + ranges.sum::<usize>()
        }
    };
    1 + content
}

pub(crate) fn row_bytes(row: &RowChange) -> usize {
    let values = row.before.iter().chain(&row.after).flatten();
    ROW_BYTES + values.map(value_bytes).sum::<usize>()
}

/// Returns the size of a row while it is encoded, in which values have no minimum size.
pub(crate) fn row_memory(row: &RowChange) -> usize {
    let values = row.before.iter().chain(&row.after).flatten();
    ROW_BYTES + values.map(encoded_bytes).sum::<usize>()
}

pub(crate) fn table_bytes(table: &Table) -> usize {
    let names: usize = table.columns.iter().map(string_bytes).sum();
    string_bytes(&table.name) + names + (3 + table.primary_key.len()) * LENGTH_BYTES
}

pub(crate) fn schema_change_bytes(change: &SchemaChange) -> usize {
    let objects = change.before.iter().chain(&change.after);
    let texts = objects.flat_map(|object| [&object.kind, &object.name, &object.table, &object.sql]);
    let columns = change.columns.iter().map(|column| match column {
        Column::Kept { name, from } => 1 + string_bytes(name) + string_bytes(from),
        Column::Added { name, value } => 1 + string_bytes(name) + value_bytes(value),
    });
    2 + LENGTH_BYTES + texts.map(string_bytes).chain(columns).sum::<usize>()
}
