//! Streams the statements of an SQL text of any size.
//!
//! Only the current statement and one chunk of the file are held in memory. Comments and extra
//! semicolons between statements are skipped.

use crate::raw::newlines;
use crate::text::{More, Text};
use crate::{RawText, ScriptError};
use sqlrep_lexer::{Boundary, StatementSplitter};
use std::borrow::Cow;
use std::io::Read;
use std::ops::Range;

/// The first line that `.recover` writes. It can be skipped, because [`run`](crate::run()) turns
/// defensive mode off itself.
pub const DEFENSIVE_OFF: &str = ".dbconfig defensive off";

/// Maximum length of a statement in bytes, which is SQLite's own limit.
pub const STATEMENT_BYTES_MAX: usize = 1_000_000_000;

/// Number of characters of a statement that are shown in an error message.
const SHOWN_CHARS: usize = 60;

/// One statement of a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    /// The line on which the statement begins, counted from 1.
    pub line: u64,
    /// The text of the statement, including its `;` if it has one.
    pub sql: String,
}

/// An iterator over the statements of an SQL script. The script may be UTF-8, or UTF-16 with a
/// byte-order mark, and may be compressed with gzip. In a row of a dump, a string literal that
/// isn't valid UTF-8 is returned as a CAST of its bytes.
///
/// ```
/// let text = "-- two statements\nCREATE TABLE t (a);\nINSERT INTO t VALUES (';')";
/// let script = sqlrep_script::Script::new(text.as_bytes());
/// let lines: Vec<u64> = script.map(|statement| statement.unwrap().line).collect();
/// assert_eq!(lines, [2, 3]);
/// ```
pub struct Script<R: Read> {
    text: Text<R>,
    more: More,
    splitter: StatementSplitter,
    raw_text: RawText,
    /// The text read so far, starting no later than the current statement.
    buffer: String,
    /// The offset up to which `buffer` has been scanned.
    at: usize,
    /// The offset at which the current statement begins.
    begin: Option<usize>,
    /// The offset up to which lines have been counted. `line` is the line number at that offset.
    counted: usize,
    line: u64,
    /// Whether the text contains a carriage return.
    has_carriage_return: bool,
    /// Whether the end of the input or an error has been reached.
    finished: bool,
    bytes_max: usize,
}

/// The location of a statement in the buffer.
pub(crate) struct StatementSpan {
    pub(crate) line: u64,
    bytes: Range<usize>,
    /// The text of the statement, if it differs from the buffer.
    rewritten: Option<String>,
}

impl<R: Read> Script<R> {
    /// Creates the iterator without reading from `input`.
    #[must_use]
    pub fn new(input: R) -> Self {
        Self {
            text: Text::for_sql(input),
            more: More::Maybe,
            splitter: StatementSplitter::for_script(),
            raw_text: RawText::default(),
            buffer: String::new(),
            at: 0,
            begin: None,
            counted: 0,
            line: 1,
            has_carriage_return: false,
            finished: false,
            bytes_max: STATEMENT_BYTES_MAX,
        }
    }

    /// Lowers the limit at which a statement is rejected instead of collected. A statement that
    /// ends within one more chunk of the input is still returned.
    #[must_use]
    pub fn with_statement_limit(mut self, bytes_max: u64) -> Self {
        self.bytes_max =
            usize::try_from(bytes_max).map_or(self.bytes_max, |it| it.min(self.bytes_max));
        self
    }

    /// Returns the number of bytes read from the input so far, before decompression.
    #[must_use]
    pub fn bytes_read(&self) -> u64 {
        self.text.bytes_read()
    }

    /// Finds the next statement, which stays in the buffer until the next call.
    pub(crate) fn find(&mut self) -> Result<Option<StatementSpan>, ScriptError> {
        if self.finished {
            return Ok(None);
        }
        let found = self.search();
        self.finished = !matches!(found, Ok(Some(_)));
        found
    }

    fn search(&mut self) -> Result<Option<StatementSpan>, ScriptError> {
        loop {
            match self
                .splitter
                .next_boundary(self.buffer.as_bytes(), &mut self.at)
            {
                Some(Boundary::Start(begin)) => self.begin_at(begin)?,
                Some(Boundary::End(end)) if self.begin.is_some() => return self.end_at(end),
                Some(Boundary::End(_)) => {}
                None if self.more == More::Maybe => self.read_more()?,
                None => return self.finish(),
            }
        }
    }

    pub(crate) fn sql<'a>(&'a self, found: &'a StatementSpan) -> &'a str {
        let original = &self.buffer[found.bytes.clone()];
        found.rewritten.as_deref().unwrap_or(original)
    }

    fn begin_at(&mut self, begin: usize) -> Result<(), ScriptError> {
        self.count_to(begin);
        self.begin = Some(begin);
        match self.buffer.as_bytes()[begin] {
            b'.' => self.skip_dot_command(),
            _ => Ok(()),
        }
    }

    fn end_at(&mut self, end: usize) -> Result<Option<StatementSpan>, ScriptError> {
        let Some(begin) = self.begin.take() else {
            return Ok(None);
        };
        let rewritten = match self.raw_text.cast(&self.buffer[begin..end], self.line)? {
            Cow::Borrowed(_) => None,
            Cow::Owned(sql) => Some(sql),
        };
        Ok(Some(StatementSpan {
            line: self.line,
            bytes: begin..end,
            rewritten,
        }))
    }

    fn count_to(&mut self, to: usize) {
        self.line += newlines(&self.buffer[self.counted..to]);
        self.counted = to;
    }

    fn read_more(&mut self) -> Result<(), ScriptError> {
        let kept = self.begin.unwrap_or(self.at - self.splitter.pending_len());
        self.count_to(kept);
        self.buffer.drain(..kept);
        self.at -= kept;
        self.counted = 0;
        self.begin = self.begin.map(|_| 0);
        if self.buffer.len() > self.bytes_max {
            return Err(ScriptError::TooLong {
                line: self.line,
                what: "the statement",
                limit_bytes: self.bytes_max,
            });
        }
        let before = self.buffer.len();
        self.more = self.text.read(&mut self.buffer)?;
        self.has_carriage_return |= self.buffer.as_bytes()[before..].contains(&b'\r');
        Ok(())
    }

    /// Handles the end of the input. The last statement may lack its `;`.
    fn finish(&mut self) -> Result<Option<StatementSpan>, ScriptError> {
        if self.splitter.is_in_line_comment() && self.has_carriage_return && self.text.line() == 1 {
            return Err(ScriptError::LineEnds);
        }
        match self.splitter.missing_quote() {
            Some(quote) => Err(ScriptError::Open {
                line: self.line,
                what: "the statement",
                quote,
            }),
            None => self.end_at(self.buffer.len()),
        }
    }

    /// Skips [`DEFENSIVE_OFF`], and rejects any other dot command.
    fn skip_dot_command(&mut self) -> Result<(), ScriptError> {
        // A read error occurs later in the file than the command, which is therefore checked first.
        let mut read = Ok(());
        while read.is_ok() && self.more == More::Maybe && !self.has_line_or_excerpt() {
            read = self.read_more();
        }
        let begin = self.begin.take().unwrap_or_default();
        let line = self.buffer[begin..].lines().next().unwrap_or_default();
        if line != DEFENSIVE_OFF {
            return Err(ScriptError::DotCommand {
                line: self.line,
                command: line.chars().take(SHOWN_CHARS).collect(),
            });
        }
        self.at = begin + line.len();
        self.splitter = StatementSplitter::for_script();
        read
    }

    /// Returns whether the buffer has the rest of the current line, or enough of it for a message.
    fn has_line_or_excerpt(&self) -> bool {
        let rest = &self.buffer.as_bytes()[self.at..];
        rest.len() >= 4 * SHOWN_CHARS || rest.contains(&b'\n')
    }
}

impl<R: Read> Iterator for Script<R> {
    type Item = Result<Statement, ScriptError>;

    fn next(&mut self) -> Option<Self::Item> {
        let found = match self.find() {
            Ok(found) => found?,
            Err(error) => return Some(Err(error)),
        };
        Some(Ok(Statement {
            line: found.line,
            sql: self.sql(&found).to_owned(),
        }))
    }
}

/// Returns the first words of a statement, for error messages.
pub(crate) fn first_words(sql: &str) -> String {
    let sql = sql.trim_end_matches(|last: char| last == ';' || last.is_ascii_whitespace());
    let shown: String = sql.chars().take(SHOWN_CHARS).collect();
    let words: Vec<&str> = shown.split_ascii_whitespace().collect();
    let more = if shown.len() < sql.len() { "…" } else { "" };
    words.join(" ") + more
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(text: &str) -> Vec<(u64, String)> {
        let script = Script::new(text.as_bytes()).map(Result::unwrap);
        script.map(|one| (one.line, one.sql)).collect()
    }

    #[test]
    fn statements_have_line_numbers() {
        let text = "\r\n-- first\r\nSELECT 1,\r\n'\r\n;';;;\n/*\n*/ SELECT 2; SELECT\n3";
        let expected = [
            (3, "SELECT 1,\r\n'\r\n;';"),
            (7, "SELECT 2;"),
            (7, "SELECT\n3"),
        ];
        assert_eq!(
            all(text),
            expected.map(|(line, sql)| (line, sql.to_owned()))
        );
        assert!(all("").is_empty() && all(" ;;\n-- x").is_empty());
    }

    #[test]
    fn iteration_stops_after_an_error() {
        for (text, line, words) in [
            (
                "SELECT 1;\n.mode csv\nSELECT 2;",
                2,
                ".mode csv is a command",
            ),
            ("SELECT 1;\nSELECT\n'a;\nSELECT 2;", 2, "a ' is missing"),
            ("SELECT 1;\nSELECT\0;\nSELECT 2;", 2, "NUL"),
        ] {
            let mut script = Script::new(text.as_bytes());
            assert!(script.next().unwrap().is_ok());
            let error = script.next().unwrap().unwrap_err();
            assert_eq!(error.line(), Some(line), "{error}");
            assert!(
                error.to_string().contains(words) && error.is_input(),
                "{error}"
            );
            assert!(script.next().is_none());
        }
    }

    #[test]
    fn comment_with_cr_line_endings_does_not_hide_statements() {
        let of = |text: &str| Script::new(text.as_bytes()).last().unwrap();
        let error = of("SELECT 1;\r-- two\rSELECT 2;\r").unwrap_err();
        assert!(matches!(error, ScriptError::LineEnds), "{error}");
        assert_eq!(of("SELECT 1;\rSELECT 2;\r").unwrap().sql, "SELECT 2;");
        assert_eq!(of("SELECT 1;\r\n-- two\r").unwrap().sql, "SELECT 1;");
    }

    #[test]
    fn long_comments_are_not_buffered() {
        let text = format!(
            "/*{}*/\n--{}\nSELECT 1;",
            "\n*".repeat(1 << 20),
            "x".repeat(1 << 20)
        );
        let mut script = Script::new(text.as_bytes());
        assert_eq!(script.next().unwrap().unwrap().line, (1 << 20) + 3);
        assert!(script.buffer.capacity() < 1 << 19);
    }

    #[test]
    fn a_statement_past_the_limit_is_not_collected() {
        let endless = b"SELECT 1;\nSELECT '".chain(std::io::repeat(b'a'));
        let mut script = Script::new(endless).with_statement_limit(1 << 20);
        assert!(script.next().unwrap().is_ok());
        let error = script.next().unwrap().unwrap_err();
        assert!(
            matches!(error, ScriptError::TooLong { line: 2, .. }),
            "{error}"
        );
        assert!(script.bytes_read() < 2 << 20);
    }

    #[test]
    fn first_words_are_one_short_line() {
        assert_eq!(first_words("INSERT\n  INTO t ;\n"), "INSERT INTO t");
        let long = first_words(&"é ".repeat(100));
        assert_eq!(long.chars().count(), SHOWN_CHARS);
        assert!(long.ends_with("é…"));
    }
}
