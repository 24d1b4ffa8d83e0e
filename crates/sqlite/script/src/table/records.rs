//! Streams the records of a file, with their line numbers.

use super::delimiter::{self, CANDIDATES};
use super::dialect::{Dialect, Problem};
use super::{ROW_BYTES_MAX, Row, TableOptions};
use crate::ScriptError;
use crate::text::{More, Text};
use std::io::Read;

/// Minimum number of bytes that are examined to determine the shape of the table.
const SAMPLE_BYTES: usize = 1 << 17;

pub(super) struct Records<R> {
    text: Text<R>,
    more: More,
    buffer: String,
    /// The offset up to which `buffer` has been consumed.
    at: usize,
    /// The line number at that offset.
    line: u64,
    dialect: Dialect,
}

impl<R: Read> Records<R> {
    /// Skips the lines before the table, and determines its delimiter.
    pub(super) fn new(input: R, options: TableOptions) -> Result<Self, ScriptError> {
        let has_quotes = !options.no_quotes;
        let mut records = Self {
            text: Text::new(input, options.encoding),
            more: More::Maybe,
            buffer: String::new(),
            at: 0,
            line: 1,
            dialect: Dialect {
                delimiter: CANDIDATES[0],
                has_quotes,
            },
        };
        records.fill(SAMPLE_BYTES)?;
        let declared = delimiter::parse_sep_line(records.rest());
        let known = options.delimiter.or(declared);
        let skip_lines = options.skip_lines.max(declared.is_some().into());
        while records.line <= skip_lines && !records.rest().is_empty() {
            records.skip(known)?;
            records.fill(SAMPLE_BYTES)?;
        }
        records.dialect.delimiter = match known {
            Some(delimiter) => delimiter,
            None => delimiter::find(records.rest(), records.is_last(), has_quotes)?,
        };
        Ok(records)
    }

    pub(super) fn delimiter(&self) -> char {
        self.dialect.delimiter
    }

    pub(super) fn bytes_read(&self) -> u64 {
        self.text.bytes_read()
    }

    /// Returns the fields of the next records, as far as they have been read from the file.
    pub(super) fn sample(&self) -> impl Iterator<Item = Vec<String>> {
        self.dialect.records(self.rest(), self.is_last())
    }

    pub(super) fn next(&mut self) -> Result<Option<Row>, ScriptError> {
        self.read(self.dialect)
    }

    /// Skips a line, whatever it contains, or several if they are one row with a quoted line break.
    fn skip(&mut self, known: Option<char>) -> Result<(), ScriptError> {
        let delimiters = known.as_ref().map_or(&CANDIDATES[..], std::slice::from_ref);
        let valid = delimiters.iter().filter_map(|&delimiter| {
            let dialect = Dialect {
                delimiter,
                ..self.dialect
            };
            let record = dialect.parse(self.rest(), self.is_last()).ok()?;
            Some((record.bytes, dialect))
        });
        let longest = valid.max_by_key(|(bytes, _)| *bytes);
        let one_line = Dialect {
            has_quotes: false,
            ..self.dialect
        };
        let dialect = longest.map_or(one_line, |(_, dialect)| dialect);
        self.read(dialect).map(drop)
    }

    fn read(&mut self, dialect: Dialect) -> Result<Option<Row>, ScriptError> {
        self.fill(1)?;
        if self.rest().is_empty() {
            return Ok(None);
        }
        let line = self.line;
        let record = loop {
            let rest = self.rest();
            let limited = &rest[..rest.floor_char_boundary(ROW_BYTES_MAX)];
            let is_cut = limited.len() < rest.len();
            let line_at = |offset: usize| line + count_line_endings(&rest[..offset]);
            match dialect.parse(limited, self.is_last() && !is_cut) {
                Ok(record) => break record,
                Err(Problem::Incomplete) if is_cut => {
                    return Err(ScriptError::TooLong {
                        line,
                        what: "the row",
                        limit_bytes: ROW_BYTES_MAX,
                    });
                }
                Err(Problem::Incomplete) => {}
                Err(Problem::Unclosed(offset)) => {
                    return Err(ScriptError::Open {
                        line: line_at(offset),
                        what: "the field",
                        quote: '"',
                    });
                }
                Err(Problem::TextAfterQuote(offset)) => {
                    let line = line_at(offset);
                    return Err(ScriptError::TextAfterQuote { line });
                }
            }
            self.fill(rest.len() + 1)?;
        };
        self.line += count_line_endings(&self.rest()[..record.bytes]);
        self.at += record.bytes;
        Ok(Some(Row {
            line,
            fields: record.fields,
            missing: 0,
        }))
    }

    fn rest(&self) -> &str {
        &self.buffer[self.at..]
    }

    /// Returns whether the file ends with the buffer.
    fn is_last(&self) -> bool {
        self.more == More::None
    }

    /// Makes this many bytes available, unless the file ends. It reads twice as many, so that
    /// moving the buffer and parsing a long row again take linear time in total.
    fn fill(&mut self, bytes: usize) -> Result<(), ScriptError> {
        if self.rest().len() >= bytes || self.is_last() {
            return Ok(());
        }
        self.buffer.drain(..std::mem::take(&mut self.at));
        while self.buffer.len() < 2 * bytes && !self.is_last() {
            self.more = self.text.read(&mut self.buffer)?;
        }
        Ok(())
    }
}

/// Counts each CRLF, LF and CR.
fn count_line_endings(text: &str) -> u64 {
    (text.matches(['\r', '\n']).count() - text.matches("\r\n").count()) as u64
}
