//! Streams the lines of a script, for a shell that finds the statements and its own commands.

use crate::text::{More, Text};
use crate::{STATEMENT_BYTES_MAX, ScriptError};
use sqlrep_lexer::StatementSplitter;
use std::io::Read;

/// An iterator over the lines of any file that [`Script`](crate::Script) reads, without their line
/// endings. It never waits for input beyond the line that it returns.
///
/// Pass each statement to [`RawText::cast`](crate::RawText::cast) before you run it.
///
/// ```
/// let lines = sqlrep_script::Lines::new(&b"\xff\xfea\0\r\0\n\0b\0"[..]);
/// assert_eq!(lines.map(Result::unwrap).collect::<Vec<_>>(), ["a", "b"]);
/// ```
pub struct Lines<R: Read> {
    text: Text<R>,
    more: More,
    buffer: String,
    /// The offset in `buffer` at which the next line begins.
    begin: usize,
    bytes_max: usize,
}

impl<R: Read> Lines<R> {
    /// Creates the iterator without reading from `input`.
    #[must_use]
    pub fn new(input: R) -> Self {
        Self {
            text: Text::for_sql(input),
            more: More::Maybe,
            buffer: String::new(),
            begin: 0,
            bytes_max: STATEMENT_BYTES_MAX,
        }
    }

    /// Lowers the limit at which a line is rejected instead of collected.
    #[must_use]
    pub fn with_line_limit(mut self, bytes_max: usize) -> Self {
        self.bytes_max = self.bytes_max.min(bytes_max);
        self
    }

    /// Returns whether the next line has already been read, so that `next` won't wait for input.
    #[must_use]
    pub fn has_buffered_line(&self) -> bool {
        self.buffer[self.begin..].contains('\n')
    }

    /// Returns the offset in `buffer` after the next line, or `None` at the end of the input.
    fn find_end(&mut self) -> Result<Option<usize>, ScriptError> {
        let mut scanned = self.begin;
        loop {
            if let Some(at) = self.buffer[scanned..].find('\n') {
                return Ok(Some(scanned + at + 1));
            }
            self.buffer.drain(..std::mem::take(&mut self.begin));
            scanned = self.buffer.len();
            if scanned > self.bytes_max {
                return Err(ScriptError::TooLong {
                    line: self.text.line(),
                    what: "the statement",
                    limit_bytes: self.bytes_max,
                });
            }
            match self.more {
                More::Maybe => self.more = self.text.read(&mut self.buffer)?,
                More::None if self.text.line() == 1 && has_hidden_lines(&self.buffer) => {
                    return Err(ScriptError::LineEnds);
                }
                More::None => return Ok((scanned > 0).then_some(scanned)),
            }
        }
    }
}

/// Returns whether a text without line feeds has CR line endings and a `--` comment.
fn has_hidden_lines(text: &str) -> bool {
    let (mut splitter, mut offset) = (StatementSplitter::for_script(), 0);
    while splitter
        .next_boundary(text.as_bytes(), &mut offset)
        .is_some()
    {}
    splitter.is_in_line_comment() && text.contains('\r')
}

impl<R: Read> Iterator for Lines<R> {
    type Item = Result<String, ScriptError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.find_end() {
            Ok(end) => {
                let line = &self.buffer[self.begin..end?];
                self.begin += line.len();
                Some(Ok(line.trim_end_matches(['\n', '\r']).to_owned()))
            }
            Err(error) => {
                (self.more, self.buffer, self.begin) = (More::None, String::new(), 0);
                Some(Err(error))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_returned_without_reading_further() {
        struct Blocked;
        impl Read for Blocked {
            fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
                panic!("the reader waited for more input");
            }
        }
        let mut lines = Lines::new(b".tables\n".chain(Blocked));
        assert_eq!(lines.next().unwrap().unwrap(), ".tables");
    }

    #[test]
    fn iteration_stops_after_an_error() {
        let all = |bytes: &[u8]| -> Vec<_> {
            let lines = Lines::new(bytes);
            lines
                .map(|line| line.map_err(|error| error.line()))
                .collect()
        };
        assert_eq!(all(b"one\ntw\0o\n"), [Ok("one".to_owned()), Err(Some(2))]);
        assert_eq!(all(b"SELECT 1;\r-- two\rSELECT 2;\r"), [Err(None)]);
        assert_eq!(all(b"one\r'--'\r"), [Ok("one\r'--'".to_owned())]);
    }
}
