//! The rows of a table file, and the options for reading them.

use crate::Encoding;

/// Maximum size of a row in bytes of UTF-8, including quotes.
pub const ROW_BYTES_MAX: usize = 16 << 20;

/// One row of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The line on which the row begins, counted from 1.
    pub line: u64,
    /// One value per column, except for the missing columns.
    pub fields: Vec<String>,
    /// Number of trailing columns that the row lacks. The SQLite shell warns about them and uses
    /// NULL.
    pub missing: usize,
}

/// Options of [`Table::with_options`](crate::Table::with_options).
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct TableOptions {
    /// Rows that begin in this many lines at the start of the file are skipped.
    pub skip_lines: u64,
    /// The field delimiter. By default, it is a comma, semicolon, tab or `|`, if the file clearly
    /// uses one of them.
    pub delimiter: Option<char>,
    /// Whether `"` is an ordinary character, as in many TSV files.
    pub no_quotes: bool,
    /// The encoding of a file without a byte-order mark. The default is UTF-8.
    pub encoding: Option<Encoding>,
}

impl Row {
    pub(super) fn is_blank(&self) -> bool {
        self.fields.iter().all(String::is_empty)
    }

    /// Removes trailing empty fields beyond the first `columns` fields.
    pub(super) fn trim_empty_fields(&mut self, columns: usize) {
        self.fields.truncate(count_used(&self.fields).max(columns));
    }
}

/// Returns the number of fields up to the last one that isn't empty.
pub(super) fn count_used(fields: &[String]) -> usize {
    let last = fields.iter().rposition(|field| !field.is_empty());
    last.map_or(0, |last| last + 1)
}
