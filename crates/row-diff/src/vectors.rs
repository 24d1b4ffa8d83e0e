//! Reduces the blobs of sqlite-vec to the parts that matter.
//!
//! A `vec0` table stores 1,024 vectors in one blob, which starts as zeros. With whole values, the
//! insert of one vector would be a change of many megabytes.

use sqlrep_changes::{RowChange, SchemaObject, Value};
use std::ops::Range;

/// The end of the definition that sqlite-vec gives to the tables that hold its blobs.
const COLUMNS: &str = "\"(rowid PRIMARY KEY,vectors BLOB NOT NULL)";

/// The index of the column `vectors`.
const VECTORS: usize = 1;

/// Blobs are compared in blocks of this size, and differences in adjacent blocks form one range.
const BLOCK_BYTES: usize = 64;

/// Returns whether a table has the name and the exact definition of a table of vectors.
///
/// This doesn't look for the virtual table, which would require the whole schema of each commit.
pub(crate) fn is_storage(table: &SchemaObject) -> bool {
    let has_name = matches!(
        table.name.as_bytes(),
        [start @ .., b'0'..=b'9', b'0'..=b'9'] if start.ends_with(b"_vector_chunks")
    );
    has_name && table.sql.ends_with(COLUMNS)
}

/// Replaces the blobs of a row with partial blobs. An update to another length stays whole.
pub(crate) fn reduce(row: &mut RowChange) {
    let images = [&mut row.before, &mut row.after].into_iter().flatten();
    let mut values: Vec<&mut Value> = images.filter_map(|image| image.get_mut(VECTORS)).collect();
    let ranges = match &values[..] {
        [Value::Blob(only)] => differences(only, &vec![0; only.len()]),
        [Value::Blob(old), Value::Blob(new)] if old.len() == new.len() => differences(old, new),
        _ => return,
    };
    for value in &mut values {
        if let Value::Blob(blob) = value {
            let part = |range: &Range<usize>| (range.start, blob[range.clone()].to_vec());
            let (length, ranges) = (blob.len(), ranges.iter().map(part).collect());
            **value = Value::PartialBlob { length, ranges };
        }
    }
}

/// Returns ranges that cover all differences. Each begins and ends with a differing byte.
fn differences(left: &[u8], right: &[u8]) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let blocks = left.chunks(BLOCK_BYTES).zip(right.chunks(BLOCK_BYTES));
    for (number, (block, _)) in blocks.enumerate().filter(|(_, (old, new))| old != new) {
        let start = number * BLOCK_BYTES;
        let end = start + block.len();
        match ranges.last_mut() {
            Some(last) if last.end == start => last.end = end,
            _ => ranges.push(start..end),
        }
    }
    for range in &mut ranges {
        while left[range.start] == right[range.start] {
            range.start += 1;
        }
        while left[range.end - 1] == right[range.end - 1] {
            range.end -= 1;
        }
    }
    ranges
}
