//! Reduces the blobs of sqlite-vec to the parts that matter.
//!
//! A `vec0` table stores 1,024 vectors in one blob, which starts as zeros. With whole values, the
//! insert of one vector would be a change of many megabytes.

use crate::error::Result;
use crate::record::decode_until_blob;
use crate::versions::Versions;
use sqlrep_changes::{RowChange, Value};
use sqlrep_file_format::btree::Cell;
use std::ops::Range;

/// The index of the column `vectors`.
const VECTORS: usize = 1;

/// Blobs are compared in blocks of this size, and differences in adjacent blocks form one range.
const BLOCK_BYTES: usize = 64;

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

/// Returns the reduced update of a blob that was overwritten in place, from its written pages
/// alone. Returns `None` if the row changed in another way.
pub(crate) fn overwrite(
    versions: Versions<'_>,
    old: &Cell<'_>,
    new: &Cell<'_>,
) -> Result<Option<RowChange>> {
    let (Some(dirty), Some(first)) = (versions.dirty, old.overflow) else {
        return Ok(None);
    };
    let pages = match dirty.overwritten.get(&first) {
        Some(pages) => &pages[..],
        None if dirty.contains(first) => return Ok(None),
        None => &[],
    };
    let Some((key, start, length)) = decode_until_blob(old.local, versions.before.encoding) else {
        return Ok(None);
    };
    if (old.overflow, old.payload_bytes) != (new.overflow, new.payload_bytes)
        || old.payload_bytes - start != length
        || old.local[..start] != new.local[..start]
    {
        return Ok(None);
    }

    // Both versions of each run of adjacent written bytes, with its offset in the blob. A page is
    // longer than two blocks, so no range extends from one run to the next.
    let mut runs = vec![(0, [old, new].map(|cell| cell.local[start..].to_vec()))];
    let (files, page_bytes) = (
        [versions.before, versions.after],
        versions.before.usable - 4,
    );
    let mut end = old.local.len() - start;
    for &(position, page) in pages {
        let offset = old.local.len() - start + position as usize * page_bytes;
        if offset >= length {
            return Ok(None);
        }
        if offset != end {
            // Equal padding aligns the run with the blocks of the whole blob.
            let padding = vec![0; offset % BLOCK_BYTES];
            runs.push((offset - padding.len(), [padding.clone(), padding]));
        }
        end = length.min(offset + page_bytes);
        let (_, run) = runs.last_mut().expect("the cell is the first run");
        for (bytes, file) in run.iter_mut().zip(files) {
            bytes.extend_from_slice(&file.read(page)?[4..4 + end - offset]);
        }
    }
    let mut images = [Vec::new(), Vec::new()];
    for (offset, run) in runs {
        for range in differences(&run[0], &run[1]) {
            for (ranges, bytes) in images.iter_mut().zip(&run) {
                ranges.push((offset + range.start, bytes[range.clone()].to_vec()));
            }
        }
    }
    let image = |ranges| Some(vec![key.clone(), Value::PartialBlob { length, ranges }]);
    let [before, after] = images.map(image);
    Ok(Some(RowChange {
        rowid: Some(old.rowid),
        before,
        after,
    }))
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
