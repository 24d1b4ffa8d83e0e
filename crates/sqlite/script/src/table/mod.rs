//! Reads CSV and TSV files as spreadsheets and databases export them.
//!
//! | input | handling |
//! | --- | --- |
//! | encoding | that of the byte-order mark, else the chosen one, else UTF-8 |
//! | delimiter | chosen, taken from a first line such as `sep=;`, or found by `delimiter` |
//! | fields in `"` | may contain line breaks, doubled quotes and the delimiter |
//! | an unclosed `"`, or text after a closing one | an error |
//! | line endings | CRLF, LF or CR |
//! | empty lines, and trailing rows of empty fields | skipped, unless there is only one column |
//! | trailing columns without a name, or any value in the first rows | skipped |
//! | a row with fewer fields than the header | reported in [`Row::missing`] |
//! | a row with more fields than the header | an error, unless all rows end with empty ones |
//!
//! Values are returned as text, unchanged. Column names are trimmed. They may be empty or
//! duplicated, which the caller must handle when it creates a table.

mod blank;
mod delimiter;
mod dialect;
mod records;
mod row;

use crate::ScriptError;
use blank::Blanks;
use records::Records;
pub use row::ROW_BYTES_MAX;
pub use row::Row;
pub use row::TableOptions;
use row::count_used;
use std::io::Read;
use std::ops::Range;

/// Maximum number of columns, the same as in SQLite.
pub const COLUMNS_MAX: usize = 2000;

/// A table, read row by row.
///
/// ```
/// let text = "Name;Größe\r\n\"Müller; Anna\";1,70\r\n;\r\n";
/// let mut table = sqlrep_script::Table::new(text.as_bytes())?;
/// assert_eq!(table.header(), ["Name", "Größe"]);
/// assert_eq!(table.next().unwrap()?.fields, ["Müller; Anna", "1,70"]);
/// assert!(table.next().is_none());
/// # Ok::<(), sqlrep_script::ScriptError>(())
/// ```
pub struct Table<R: Read> {
    records: Records<R>,
    header: Vec<String>,
    /// The header as it is in the file.
    first_row: Row,
    /// The blank lines before `first_row` that may be empty values of a single column.
    leading_blanks: Range<u64>,
    /// Whether `first_row` is data that has yet to be returned.
    repeats_first_row: bool,
    /// Number of fields in a complete row.
    columns: usize,
    /// Maximum number of fields in a row, including the empty ones after the last column.
    fields_max: usize,
    blanks: Blanks,
    /// A row that has been read, and is returned after the held-back blank rows.
    next: Option<Row>,
    finished: bool,
}

impl<R: Read> Table<R> {
    /// Reads the input up to and including the header row.
    ///
    /// # Errors
    ///
    /// [`ScriptError::NoHeader`] if there are no rows, [`ScriptError::Columns`] if there are too
    /// many columns, [`ScriptError::AmbiguousDelimiter`], and any error that reading a row can
    /// return.
    pub fn new(input: R) -> Result<Self, ScriptError> {
        Self::with_options(input, TableOptions::default())
    }

    /// Like [`Table::new`], with options.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Table::new`].
    pub fn with_options(input: R, options: TableOptions) -> Result<Self, ScriptError> {
        let mut records = Records::new(input, options)?;
        let mut first_blank = None;
        let first_row = loop {
            match records.next()? {
                Some(row) if row.is_blank() => first_blank = first_blank.or(Some(row.line)),
                Some(row) => break row,
                None => return Err(ScriptError::NoHeader),
            }
        };
        let mut header = first_row.clone();
        let used = records.sample().map(|fields| count_used(&fields)).max();
        header.trim_empty_fields(used.unwrap_or(0));
        if header.fields.len() > COLUMNS_MAX {
            return Err(ScriptError::Columns {
                line: header.line,
                found: header.fields.len(),
                limit: COLUMNS_MAX,
            });
        }
        Ok(Self {
            fields_max: find_fields_max(&first_row, records.sample()),
            records,
            header: header
                .fields
                .iter()
                .map(|name| name.trim().to_owned())
                .collect(),
            leading_blanks: first_blank.unwrap_or(first_row.line)..first_row.line,
            first_row,
            repeats_first_row: false,
            columns: header.fields.len(),
            blanks: Blanks::default(),
            next: None,
            finished: false,
        })
    }

    /// Returns the column names.
    #[must_use]
    pub fn header(&self) -> &[String] {
        &self.header
    }

    /// Makes the header the first row of data, in a table with this many columns. Call this method
    /// before reading any row. Returns false, and has no effect, if the header has a different
    /// number of fields.
    #[must_use]
    pub fn treat_header_as_data(&mut self, columns: usize) -> bool {
        let fits = (self.header.len()..=self.first_row.fields.len()).contains(&columns);
        if fits {
            (self.repeats_first_row, self.columns) = (true, columns);
        }
        fits
    }

    /// Returns the field delimiter.
    #[must_use]
    pub fn delimiter(&self) -> char {
        self.records.delimiter()
    }

    /// Returns the number of bytes read from the input so far, before decompression.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.records.bytes_read()
    }

    /// Returns whether an empty line is a value, because the file has no delimiters.
    fn has_single_column(&self) -> bool {
        self.first_row.fields.len() == 1
    }

    fn next_record(&mut self) -> Result<Option<Row>, ScriptError> {
        if !self.repeats_first_row {
            return self.records.next();
        }
        if self.has_single_column()
            && let Some(line) = self.leading_blanks.next()
        {
            return Ok(Some(Row {
                line,
                fields: vec![String::new()],
                missing: 0,
            }));
        }
        self.repeats_first_row = false;
        Ok(Some(self.first_row.clone()))
    }

    fn find(&mut self) -> Result<Option<Row>, ScriptError> {
        while self.next.is_none() {
            let Some(mut row) = self.next_record()? else {
                return Ok(None);
            };
            let found = row.fields.len();
            let is_padding = row.is_blank() && !self.has_single_column();
            row.trim_empty_fields(self.columns);
            if row.fields.len() > self.columns || (found > self.fields_max && !is_padding) {
                return Err(ScriptError::Fields {
                    line: row.line,
                    found,
                    expected: self.columns,
                    delimiter: self.delimiter(),
                });
            }
            row.missing = self.columns - row.fields.len();
            let only_space = row.fields.len() == 1 && row.fields[0].trim().is_empty();
            if only_space && row.missing > 0 {
                continue;
            }
            if !row.is_blank() || self.has_single_column() {
                self.next = Some(row);
            } else if let Some(row) = self.blanks.keep(row) {
                return Ok(Some(row));
            }
        }
        Ok(self.blanks.next().or_else(|| self.next.take()))
    }
}

impl<R: Read> Iterator for Table<R> {
    type Item = Result<Row, ScriptError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.finished {
            return None;
        }
        let row = self.find();
        self.finished = !matches!(row, Ok(Some(_)));
        row.transpose()
    }
}

/// Returns the number of fields that a row may have. Some programs end every row except the header
/// with a delimiter. If only some rows are wider, one of their values has an unquoted delimiter,
/// which has moved the later values into the wrong columns.
fn find_fields_max(first_row: &Row, later_rows: impl Iterator<Item = Vec<String>>) -> usize {
    let width = first_row.fields.len();
    let filled = later_rows.filter(|fields| fields.iter().any(|field| !field.trim().is_empty()));
    match filled.map(|fields| fields.len()).min() {
        Some(narrowest) if width > 1 => narrowest.max(width),
        _ => width,
    }
}

#[cfg(test)]
mod tests;
