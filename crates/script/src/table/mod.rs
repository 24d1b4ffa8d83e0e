//! Reads CSV and TSV files as spreadsheets and databases export them.
//!
//! | input | handling |
//! | --- | --- |
//! | encoding | UTF-8 or UTF-16; Windows-1252 if the first non-ASCII bytes are invalid UTF-8 |
//! | delimiter | comma, semicolon or tab; detected, or taken from a first line such as `sep=;` |
//! | fields in `"` | may contain line breaks, doubled quotes and the delimiter |
//! | line endings | CRLF, LF or CR |
//! | empty lines, and trailing rows of empty fields | skipped |
//! | trailing columns without a name or any value | skipped |
//! | a row with fewer fields than the header | reported in [`Row::missing`] |
//! | a row with more fields than the header | an error |
//!
//! Values are returned as text, unchanged. Column names are trimmed. They may be empty or
//! duplicated, which the caller must handle when it creates a table.

mod blank;
mod delimiter;

use crate::ScriptError;
use crate::text::{More, Text};
use blank::Blanks;
use csv_core::{ReadRecordResult, Reader};
use std::io::Read;

/// Maximum number of columns, the same as in SQLite.
pub const COLUMNS_MAX: usize = 2000;

/// Maximum size of a row in bytes of UTF-8, including quotes.
pub const ROW_BYTES_MAX: usize = 16 << 20;

/// Number of bytes that are examined to detect the delimiter.
const SAMPLE_BYTES: usize = 1 << 16;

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

/// Options of [`Table::with_options`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct TableOptions {
    /// Rows that begin in this many lines at the start of the file are skipped.
    pub skip_lines: u64,
    /// The field delimiter. By default it is detected.
    pub delimiter: Option<u8>,
}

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
    /// Whether `first_row` is data that has yet to be returned.
    repeats_first_row: bool,
    /// Number of fields in a complete row.
    columns: usize,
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
    /// many columns, and any error that reading a row can return.
    pub fn new(input: R) -> Result<Self, ScriptError> {
        Self::with_options(input, TableOptions::default())
    }

    /// Like [`Table::new`], with options.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Table::new`].
    pub fn with_options(input: R, options: TableOptions) -> Result<Self, ScriptError> {
        let mut records = Records::new(input, options.delimiter)?;
        let first_row = loop {
            match records.next()? {
                Some(row) if row.is_blank() || row.line <= options.skip_lines => {}
                Some(row) => break row,
                None => return Err(ScriptError::NoHeader),
            }
        };
        let mut header = first_row.clone();
        header.trim_empty_fields(0);
        if header.fields.len() > COLUMNS_MAX {
            return Err(ScriptError::Columns {
                line: header.line,
                found: header.fields.len(),
                limit: COLUMNS_MAX,
            });
        }
        Ok(Self {
            records,
            header: header
                .fields
                .iter()
                .map(|name| name.trim().to_owned())
                .collect(),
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
        char::from(self.records.delimiter)
    }

    /// Returns the name of the encoding detected so far. "Windows-1252" is a heuristic guess.
    #[must_use]
    pub fn encoding(&self) -> &'static str {
        self.records.text.encoding()
    }

    /// Returns the number of bytes read from the input so far, before decompression.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.records.text.bytes_read()
    }

    fn find(&mut self) -> Result<Option<Row>, ScriptError> {
        while self.next.is_none() {
            let record = match std::mem::take(&mut self.repeats_first_row) {
                true => Some(self.first_row.clone()),
                false => self.records.next()?,
            };
            let Some(mut row) = record else {
                return Ok(None);
            };
            row.trim_empty_fields(self.columns);
            if row.fields.len() > self.columns {
                return Err(ScriptError::Fields {
                    line: row.line,
                    found: row.fields.len(),
                    expected: self.columns,
                    delimiter: self.delimiter(),
                });
            }
            row.missing = self.columns - row.fields.len();
            let only_space = row.fields.len() == 1 && row.fields[0].trim().is_empty();
            if only_space && row.missing > 0 {
                continue;
            }
            if !row.is_blank() {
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

impl Row {
    fn is_blank(&self) -> bool {
        self.fields.iter().all(String::is_empty)
    }

    /// Removes trailing empty fields beyond the first `columns` fields.
    fn trim_empty_fields(&mut self, columns: usize) {
        let full = self.fields.iter().rposition(|field| !field.is_empty());
        let full = full.map_or(0, |last| last + 1);
        self.fields.truncate(full.max(columns));
    }
}

/// A reader of the raw records of a file.
struct Records<R> {
    text: Text<R>,
    more: More,
    buffer: String,
    /// The offset up to which `buffer` has been consumed.
    at: usize,
    delimiter: u8,
    parser: Reader,
    line: u64,
    /// Whether the last byte was a CR, in which case a following LF does not start another line.
    after_return: bool,
    fields: Vec<u8>,
    ends: Vec<usize>,
}

impl<R: Read> Records<R> {
    fn new(input: R, delimiter: Option<u8>) -> Result<Self, ScriptError> {
        let mut records = Self {
            text: Text::new(input, true),
            more: More::Maybe,
            buffer: String::new(),
            at: 0,
            delimiter: b',',
            parser: Reader::new(),
            line: 1,
            after_return: false,
            fields: vec![0; 1024],
            ends: vec![0; 64],
        };
        while records.more == More::Maybe && records.buffer.len() < SAMPLE_BYTES {
            records.more = records.text.read(&mut records.buffer)?;
        }
        if let Some((delimiter, bytes)) = delimiter::parse_sep_line(&records.buffer) {
            records.delimiter = delimiter;
            records.take(bytes);
        } else {
            let whole = records.more == More::None;
            let detect = || delimiter::find(&records.buffer, whole);
            records.delimiter = delimiter.unwrap_or_else(detect);
        }
        let mut parser = csv_core::ReaderBuilder::new();
        records.parser = parser.delimiter(records.delimiter).build();
        Ok(records)
    }

    fn next(&mut self) -> Result<Option<Row>, ScriptError> {
        if !self.skip_line_ends()? {
            return Ok(None);
        }
        let line = self.line;
        let (mut bytes, mut filled, mut ended) = (0, 0, 0);
        loop {
            while self.at == self.buffer.len() && self.more == More::Maybe {
                self.read_more()?;
            }
            let rest = &self.buffer.as_bytes()[self.at..];
            let last = rest.is_empty();
            let input = if last { b"\n" } else { rest };
            let (fields, ends) = (&mut self.fields[filled..], &mut self.ends[ended..]);
            let (result, read, wrote, ends) = self.parser.read_record(input, fields, ends);
            (filled, ended, bytes) = (filled + wrote, ended + ends, bytes + read);
            if !last {
                self.take(read);
            }
            match result {
                ReadRecordResult::Record => break,
                ReadRecordResult::OutputFull => self.fields.resize(2 * self.fields.len(), 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(2 * self.ends.len(), 0),
                // If the final line feed did not end the row, it is inside quotes.
                ReadRecordResult::InputEmpty | ReadRecordResult::End if last => {
                    return Err(ScriptError::Open {
                        line,
                        what: "the row",
                        quote: '"',
                    });
                }
                ReadRecordResult::InputEmpty | ReadRecordResult::End => {}
            }
            if bytes > ROW_BYTES_MAX {
                return Err(ScriptError::TooLong {
                    line,
                    what: "the row",
                    limit_bytes: ROW_BYTES_MAX,
                });
            }
        }
        Ok(Some(self.row(line, ended)))
    }

    fn row(&self, line: u64, fields: usize) -> Row {
        let mut begin = 0;
        let field = |end: &usize| {
            let bytes = &self.fields[begin..*end];
            begin = *end;
            String::from_utf8_lossy(bytes).into_owned()
        };
        Row {
            line,
            fields: self.ends[..fields].iter().map(field).collect(),
            missing: 0,
        }
    }

    /// Skips line breaks and returns whether more input follows.
    fn skip_line_ends(&mut self) -> Result<bool, ScriptError> {
        loop {
            match self.buffer.as_bytes().get(self.at) {
                Some(b'\r' | b'\n') => self.take(1),
                Some(_) => return Ok(true),
                None if self.more == More::None => return Ok(false),
                None => self.read_more()?,
            }
        }
    }

    /// Refills the buffer, which must have been fully consumed.
    fn read_more(&mut self) -> Result<(), ScriptError> {
        self.buffer.clear();
        self.at = 0;
        self.more = self.text.read(&mut self.buffer)?;
        Ok(())
    }

    fn take(&mut self, bytes: usize) {
        for byte in &self.buffer.as_bytes()[self.at..self.at + bytes] {
            let ends_line = *byte == b'\r' || (*byte == b'\n' && !self.after_return);
            self.line += u64::from(ends_line);
            self.after_return = *byte == b'\r';
        }
        self.at += bytes;
    }
}

#[cfg(test)]
mod tests;
