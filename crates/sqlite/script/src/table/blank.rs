//! Holds back blank rows until a non-blank row follows, because spreadsheets often write thousands
//! of blank rows at the end of a table.

use super::Row;
use std::collections::VecDeque;

/// Maximum number of runs of blank rows to hold back. Beyond this limit, the blank rows are assumed
/// to be data.
const RUNS_MAX: usize = 1 << 12;

#[derive(Debug, Default)]
pub(super) struct Blanks {
    runs: VecDeque<Run>,
}

/// A run of identical blank rows on consecutive lines.
#[derive(Debug)]
struct Run {
    line: u64,
    rows: u64,
    fields: usize,
    missing: usize,
}

impl Blanks {
    /// Holds back a blank row. Returns the oldest held row if there are too many runs.
    pub(super) fn keep(&mut self, row: Row) -> Option<Row> {
        let fields = row.fields.len();
        match self.runs.back_mut() {
            Some(run) if run.line + run.rows == row.line && run.fields == fields => run.rows += 1,
            _ => self.runs.push_back(Run {
                line: row.line,
                rows: 1,
                fields,
                missing: row.missing,
            }),
        }
        match self.runs.len() > RUNS_MAX {
            true => self.next(),
            false => None,
        }
    }

    pub(super) fn next(&mut self) -> Option<Row> {
        let run = self.runs.front_mut()?;
        let row = Row {
            line: run.line,
            fields: vec![String::new(); run.fields],
            missing: run.missing,
        };
        (run.line, run.rows) = (run.line + 1, run.rows - 1);
        if run.rows == 0 {
            self.runs.pop_front();
        }
        Some(row)
    }
}
