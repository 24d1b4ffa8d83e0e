//! Streams the statements and dot commands of a script.

use super::statements::{Part, Statements};
use sqlrep_script::{Lines, RawText, ScriptError};
use std::collections::VecDeque;
use std::io::Read;

/// A part of a script, with the number of the line in which it ends.
pub(super) struct Located {
    pub(super) part: Part,
    pub(super) last_line: u64,
}

/// An iterator that reads no further than the line in which a part ends, because the program that
/// writes the script may be waiting for a result. The last statement needs no semicolon.
pub(super) struct Parts<R: Read> {
    lines: Lines<R>,
    /// The number of the latest line.
    line: u64,
    pending: Statements,
    raw_text: RawText,
    /// The parts that end in the latest line, and haven't been returned yet.
    complete: VecDeque<Part>,
    /// The next item, if it has been examined already.
    peeked: Option<Result<Located, ScriptError>>,
}

/// Whether to wait for input that hasn't been read yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    Any,
    Buffered,
}

impl<R: Read> Parts<R> {
    pub(super) fn new(script: R) -> Self {
        Self {
            lines: Lines::new(script),
            line: 0,
            pending: Statements::default(),
            raw_text: RawText::default(),
            complete: VecDeque::new(),
            peeked: None,
        }
    }

    /// Returns the next item without consuming it.
    pub(super) fn peek(&mut self) -> Option<&Result<Located, ScriptError>> {
        self.look_ahead(Input::Any);
        self.peeked.as_ref()
    }

    /// Returns the next part if it is `wanted` and has already been read. This never waits.
    pub(super) fn next_buffered_if(&mut self, wanted: impl Fn(&Part) -> bool) -> Option<Located> {
        self.look_ahead(Input::Buffered);
        let is_wanted =
            |next: &mut Result<Located, _>| next.as_ref().is_ok_and(|it| wanted(&it.part));
        self.peeked.take_if(is_wanted)?.ok()
    }

    fn look_ahead(&mut self, input: Input) {
        if self.peeked.is_none() {
            self.peeked = self.read_part(input).transpose();
        }
    }

    fn read_part(&mut self, input: Input) -> Result<Option<Located>, ScriptError> {
        while self.complete.is_empty() {
            if input == Input::Buffered && !self.lines.has_buffered_line() {
                return Ok(None);
            }
            let Some(line) = self.lines.next().transpose()? else {
                self.complete
                    .extend(self.pending.rest().map(Part::Statement));
                break;
            };
            self.line += 1;
            self.complete.extend(self.pending.push_line(&line));
        }
        let part = match self.complete.pop_front() {
            Some(Part::Statement(sql)) => {
                let first_line = first_line(&sql, self.line);
                Part::Statement(self.raw_text.cast(&sql, first_line)?.into_owned())
            }
            Some(Part::Command(command)) => {
                RawText::reject(&command, self.line)?;
                Part::Command(command)
            }
            None => return Ok(None),
        };
        let last_line = self.line;
        Ok(Some(Located { part, last_line }))
    }
}

impl<R: Read> Iterator for Parts<R> {
    type Item = Result<Located, ScriptError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.look_ahead(Input::Any);
        self.peeked.take()
    }
}

/// Returns the line in which a statement begins.
pub(super) fn first_line(sql: &str, last_line: u64) -> u64 {
    last_line.saturating_sub(sql.matches('\n').count() as u64)
}
