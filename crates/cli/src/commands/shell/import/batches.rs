//! Groups the rows of a file into JSON texts, each of which is sent as one parameter.

use super::ShellError;
use super::columns::Mapping;
use super::error::file_error;
use super::review::Review;
use crate::output::progress::Progress;
use sqlrep_script::Table;
use std::io::Read;
use std::ops::Range;

/// Number of fields in a group. Extracting an element takes time in proportion to its whole array,
/// so a flat array would take quadratic time in the number of columns.
pub(super) const GROUP_FIELDS: usize = 32;

pub(super) struct Batch {
    /// An array of rows. Each row is an array of its line number and the groups of its fields.
    pub(super) json: String,
    pub(super) is_last: bool,
}

pub(super) struct Batches<'a, R: Read> {
    table: Table<R>,
    progress: Progress,
    batch_bytes: usize,
    count: u64,
    end_line: u64,
    review: Review<'a>,
}

impl<'a, R: Read> Batches<'a, R> {
    pub(super) fn new(
        table: Table<R>,
        mapping: &'a Mapping,
        progress: Progress,
        batch_bytes: usize,
    ) -> Self {
        Self {
            review: Review::new(mapping, table.delimiter()),
            table,
            progress,
            batch_bytes,
            count: 0,
            end_line: 1,
        }
    }

    /// Returns the next batches, up to the last one or `count_max`.
    pub(super) fn read_ahead(&mut self, count_max: usize) -> Result<Vec<Batch>, ShellError> {
        let mut batches: Vec<Batch> = Vec::new();
        while batches.len() < count_max && batches.last().is_none_or(|batch| !batch.is_last) {
            batches.push(self.next_batch()?);
        }
        Ok(batches)
    }

    pub(super) fn next_batch(&mut self) -> Result<Batch, ShellError> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < self.batch_bytes {
            let Some(row) = self.table.next().transpose().map_err(file_error)? else {
                break;
            };
            self.review.check(&row)?;
            self.end_line = row.line + 1;
            let mut json = format!("[{}", row.line);
            for group in row.fields.chunks(GROUP_FIELDS) {
                json.push(',');
                json.push_str(&serde_json::to_string(group).expect("texts are valid JSON"));
            }
            json.push(']');
            bytes += json.len();
            rows.push(json);
        }
        self.count += 1;
        self.progress.advance_to(self.table.bytes_read());
        Ok(Batch {
            json: format!("[{}]", rows.join(",")),
            is_last: bytes < self.batch_bytes,
        })
    }

    /// Returns the number of batches so far.
    pub(super) const fn count(&self) -> u64 {
        self.count
    }

    /// Returns a range that contains the line numbers of all rows so far.
    pub(super) const fn lines(&self) -> Range<u64> {
        1..self.end_line
    }

    pub(super) const fn review(&self) -> &Review<'a> {
        &self.review
    }
}
