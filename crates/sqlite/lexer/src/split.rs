//! The statement splitter.
//!
//! A statement ends at a `;` outside strings, quoted identifiers, comments and trigger bodies.
//! These are the rules of the SQLite shell (<https://sqlite.org/c3ref/complete.html>).
//!
//! The splitter runs in linear time and does not buffer, so the input may arrive in chunks that are
//! cut at any byte.

use crate::StatementKind;
use crate::token::is_word_byte;

/// Returns the statements of `sql`. Each includes its `;` and the whitespace and comments before
/// it. The last statement may lack the `;`. Empty statements are skipped.
pub fn statements(sql: &str) -> impl Iterator<Item = &str> {
    let mut rest = sql;
    let all = std::iter::from_fn(move || {
        let (statement, after) = rest.split_at(first_statement_len(rest));
        rest = after;
        (!statement.is_empty()).then_some(statement)
    });
    all.filter(|statement| StatementKind::of(statement) != StatementKind::Empty)
}

fn first_statement_len(sql: &str) -> usize {
    let (mut splitter, mut offset) = (StatementSplitter::default(), 0);
    loop {
        match splitter.next_boundary(sql.as_bytes(), &mut offset) {
            Some(Boundary::Start(_)) => {}
            Some(Boundary::End(end)) => return end,
            None => return sql.len(),
        }
    }
}

/// Returns the text that terminates the statement `sql`, followed by a newline. If `sql` ends
/// inside a comment, the text closes the comment first, because the comment would swallow the `;`.
#[must_use]
pub fn terminator(sql: &str) -> &'static str {
    let (mut splitter, mut offset) = (StatementSplitter::default(), 0);
    while splitter
        .next_boundary(sql.as_bytes(), &mut offset)
        .is_some()
    {}
    match splitter.context {
        Context::LineComment => "\n;\n",
        Context::BlockComment | Context::Star => "*/;\n",
        _ => ";\n",
    }
}

/// Finds statement boundaries in SQL text that arrives incrementally.
///
/// Pass the text either in chunks to [`next_boundary`](Self::next_boundary) or one byte at a time
/// to [`is_end`](Self::is_end).
#[derive(Debug, Default)]
pub struct StatementSplitter {
    context: Context,
    state: State,
    /// Whether the start of the current statement has been reported.
    started: bool,
    skips_byte_order_marks: bool,
}

/// A statement boundary, as a byte offset into the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boundary {
    /// The first token of a statement starts at this offset.
    Start(usize),
    /// A statement's `;` ends at this offset. An empty statement has an end but no start.
    End(usize),
}

/// The lexical context of the next byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Context {
    /// Between tokens.
    #[default]
    Between,
    Word(Word),
    /// Inside a string or quoted identifier that ends with this byte. A doubled quote is read as
    /// two adjacent strings, which gives the same boundaries.
    Quoted(u8),
    /// After a single `-`.
    Dash,
    /// After a single `/`.
    Slash,
    LineComment,
    BlockComment,
    /// After a `*` inside a block comment.
    Star,
}

impl StatementSplitter {
    /// Creates a splitter for script files, which ignores a byte-order mark directly before a
    /// keyword. Concatenated files contain such marks, and SQLite treats them as whitespace.
    ///
    /// The default splitter treats the mark as part of the word, as `sqlite3_complete` does.
    #[must_use]
    pub fn for_script() -> Self {
        Self {
            skips_byte_order_marks: true,
            ..Self::default()
        }
    }

    /// Scans `text` from `offset` to the next boundary and advances `offset`. Returns `None` at the
    /// end of `text`; the caller can then append more text and call this method again.
    ///
    /// The caller may discard scanned text and adjust `offset`, but must keep the last
    /// [`pending_len`](Self::pending_len) bytes.
    pub fn next_boundary(&mut self, text: &[u8], offset: &mut usize) -> Option<Boundary> {
        while let Some(&byte) = text.get(*offset) {
            let boundary = match self.context {
                Context::Between if self.state == State::Normal => self.skip_words(text, offset),
                Context::Between => self.start_token(byte, offset),
                Context::Word(mut word) if is_word_byte(byte) => {
                    word.push(byte);
                    if self.skips_byte_order_marks && word.is_byte_order_mark() {
                        word = Word::default();
                    }
                    self.advance(offset, Context::Word(word))
                }
                // The byte that follows a word, `-` or `/` is not consumed here. The next iteration
                // reads it as the start of a token.
                Context::Word(word) => {
                    self.context = Context::Between;
                    self.state = self.state.after(word.token());
                    None
                }
                Context::Dash if byte == b'-' => self.advance(offset, Context::LineComment),
                Context::Slash if byte == b'*' => self.advance(offset, Context::BlockComment),
                Context::Dash | Context::Slash => {
                    self.context = Context::Between;
                    self.other_token(offset.saturating_sub(1))
                }
                Context::Quoted(end) => self.skip_past(end, Context::Between, text, offset),
                Context::LineComment => self.skip_past(b'\n', Context::Between, text, offset),
                Context::BlockComment => self.skip_past(b'*', Context::Star, text, offset),
                Context::Star => match byte {
                    b'/' => self.advance(offset, Context::Between),
                    b'*' => self.advance(offset, Context::Star),
                    _ => self.advance(offset, Context::BlockComment),
                },
            };
            if boundary.is_some() {
                return boundary;
            }
        }
        None
    }

    /// Consumes one byte and returns whether it ends a statement, which may be empty.
    pub fn is_end(&mut self, byte: u8) -> bool {
        let mut offset = 0;
        while let Some(boundary) = self.next_boundary(&[byte], &mut offset) {
            if matches!(boundary, Boundary::End(_)) {
                return true;
            }
        }
        false
    }

    /// Whether the scanned text ends between statements and outside comments, so that the next byte
    /// can start a statement.
    #[must_use]
    pub fn is_between(&self) -> bool {
        self.state == State::Start && self.context == Context::Between
    }

    /// Whether the scanned text has no unfinished statement and no unclosed block comment.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.state == State::Start
            && matches!(self.context, Context::Between | Context::LineComment)
    }

    /// Whether the scanned text ends inside a `--` comment.
    #[must_use]
    pub fn is_in_line_comment(&self) -> bool {
        self.context == Context::LineComment
    }

    /// Returns the number of scanned bytes that may still turn out to start a statement. This is 1
    /// after a trailing `-` or `/`, which can start either a statement or a comment.
    #[must_use]
    pub fn pending_len(&self) -> usize {
        usize::from(!self.started && matches!(self.context, Context::Dash | Context::Slash))
    }

    /// Returns the missing closing quote if the scanned text ends inside a string or a quoted
    /// identifier.
    #[must_use]
    pub fn missing_quote(&self) -> Option<char> {
        match self.context {
            Context::Quoted(end) => Some(char::from(end)),
            _ => None,
        }
    }

    fn advance(&mut self, offset: &mut usize, context: Context) -> Option<Boundary> {
        self.context = context;
        *offset += 1;
        None
    }

    fn skip_past(
        &mut self,
        end: u8,
        next: Context,
        text: &[u8],
        offset: &mut usize,
    ) -> Option<Boundary> {
        let found = text[*offset..].iter().position(|byte| *byte == end);
        *offset = found.map_or(text.len(), |found| *offset + found + 1);
        if found.is_some() {
            self.context = next;
        }
        None
    }

    /// Fast path for [`State::Normal`], in which keywords do not matter.
    fn skip_words(&mut self, text: &[u8], offset: &mut usize) -> Option<Boundary> {
        let mut rest = text[*offset..].iter();
        let found = rest.position(|byte| IS_SPECIAL[usize::from(*byte)]);
        *offset = found.map_or(text.len(), |found| *offset + found);
        let byte = text.get(*offset)?;
        self.start_token(*byte, offset)
    }

    fn start_token(&mut self, byte: u8, offset: &mut usize) -> Option<Boundary> {
        let start = *offset;
        self.advance(offset, Context::after_first_byte(byte));
        match self.context {
            _ if byte == b';' => self.semicolon(*offset),
            Context::Between if byte.is_ascii_whitespace() => None,
            Context::Dash | Context::Slash => None,
            // The state changes at the end of the word, when the keyword is known.
            Context::Word(_) => self.start_statement(start),
            _ => self.other_token(start),
        }
    }

    fn semicolon(&mut self, end: usize) -> Option<Boundary> {
        self.state = self.state.after(Token::Semicolon);
        if self.state != State::Start {
            return None;
        }
        self.started = false;
        Some(Boundary::End(end))
    }

    fn other_token(&mut self, start: usize) -> Option<Boundary> {
        self.state = self.state.after(Token::Other);
        self.start_statement(start)
    }

    fn start_statement(&mut self, start: usize) -> Option<Boundary> {
        let started = std::mem::replace(&mut self.started, true);
        (!started).then_some(Boundary::Start(start))
    }
}

impl Context {
    /// Returns the context after the first byte of a token.
    fn after_first_byte(byte: u8) -> Self {
        match byte {
            b'\'' | b'"' | b'`' => Self::Quoted(byte),
            b'[' => Self::Quoted(b']'),
            b'-' => Self::Dash,
            b'/' => Self::Slash,
            byte if is_word_byte(byte) => {
                let mut word = Word::default();
                word.push(byte);
                Self::Word(word)
            }
            _ => Self::Between,
        }
    }
}

/// Marks the bytes that can end a statement or start a string, a quoted identifier or a comment.
const IS_SPECIAL: [bool; 256] = {
    let (mut special, bytes, mut index) = ([false; 256], b";'\"`[-/", 0);
    while index < bytes.len() {
        special[bytes[index] as usize] = true;
        index += 1;
    }
    special
};

/// The token classes that affect where a statement ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Semicolon,
    Explain,
    Create,
    Temp,
    Trigger,
    End,
    Other,
}

/// The start of a word, in lower case. It holds one byte more than the longest relevant keyword, so
/// a truncated word never equals a keyword.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Word {
    bytes: [u8; 10],
    len: usize,
}

impl Word {
    fn push(&mut self, byte: u8) {
        if let Some(slot) = self.bytes.get_mut(self.len) {
            *slot = byte.to_ascii_lowercase();
            self.len += 1;
        }
    }

    fn is_byte_order_mark(&self) -> bool {
        &self.bytes[..self.len] == "\u{feff}".as_bytes()
    }

    fn token(&self) -> Token {
        match &self.bytes[..self.len] {
            b"explain" => Token::Explain,
            b"create" => Token::Create,
            b"temp" | b"temporary" => Token::Temp,
            b"trigger" => Token::Trigger,
            b"end" => Token::End,
            _ => Token::Other,
        }
    }
}

/// The position within a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// Before the first token.
    #[default]
    Start,
    /// In a statement that the next `;` ends.
    Normal,
    /// After a leading `EXPLAIN`.
    Explain,
    /// After `CREATE` or `CREATE TEMP`.
    Create,
    /// In a trigger definition, which only `; END ;` ends.
    Trigger,
    /// After a `;` in a trigger definition.
    Semicolon,
    /// After `; END` in a trigger definition.
    End,
}

impl State {
    fn after(self, token: Token) -> Self {
        match (self, token) {
            (Self::Trigger | Self::Semicolon, Token::Semicolon) => Self::Semicolon,
            (_, Token::Semicolon) => Self::Start,
            (Self::Semicolon, Token::End) => Self::End,
            (Self::Trigger | Self::Semicolon | Self::End, _) => Self::Trigger,
            (Self::Start, Token::Explain) => Self::Explain,
            (Self::Start | Self::Explain, Token::Create) => Self::Create,
            (Self::Explain, Token::Other) => Self::Explain,
            (Self::Create, Token::Temp) => Self::Create,
            (Self::Create, Token::Trigger) => Self::Trigger,
            _ => Self::Normal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script_statements(text: &str) -> Vec<&str> {
        let (mut splitter, mut offset, mut start) = (StatementSplitter::for_script(), 0, None);
        let mut all = Vec::new();
        while let Some(boundary) = splitter.next_boundary(text.as_bytes(), &mut offset) {
            match boundary {
                Boundary::Start(at) => start = Some(at),
                Boundary::End(end) => all.extend(start.take().map(|start| &text[start..end])),
            }
        }
        all
    }

    #[test]
    fn statements_keep_their_semicolon_and_leading_comments() {
        let text =
            "SELECT ';'; CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END; -- a;\nCOMMIT";
        let all: Vec<_> = statements(text).collect();
        let trigger = " CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END;";
        assert_eq!(all, ["SELECT ';';", trigger, " -- a;\nCOMMIT"]);
        assert_eq!(statements("").count(), 0);
        assert_eq!(statements("; /* a */ ; -- b").count(), 0);
    }

    #[test]
    fn only_the_script_splitter_ignores_a_byte_order_mark() {
        let text = "\u{feff}CREATE TRIGGER a;END;";
        assert_eq!(statements(text).count(), 2);
        assert_eq!(script_statements(text).len(), 1);
    }

    #[test]
    fn statements_end_where_the_sqlite_shell_ends_them() {
        for (text, expected) in [
            ("", &[][..]),
            (" ;; -- a;\n/* b; **/ ;", &[]),
            ("a;b ;c", &["a;", "b ;"]),
            ("-1; - -2;/3;", &["-1;", "- -2;", "/3;"]),
            ("'a;''b' \"c;\" `d;` [e;];", &["'a;''b' \"c;\" `d;` [e;];"]),
            ("x--;\n;/*;*/y/*/;*/;", &["x--;\n;", "y/*/;*/;"]),
            (
                "create temp trigger a begin b; c; end; d;",
                &["create temp trigger a begin b; c; end;", "d;"],
            ),
            (
                "explain query plan create trigger a begin b;end;",
                &["explain query plan create trigger a begin b;end;"],
            ),
            (
                "create table trigger(end); d;",
                &["create table trigger(end);", "d;"],
            ),
            (
                "CREATE TRIGGER a; END x; END;b;",
                &["CREATE TRIGGER a; END x; END;", "b;"],
            ),
            (
                "\u{feff}CREATE/**/TRIGGER a;END;",
                &["\u{feff}CREATE/**/TRIGGER a;END;"],
            ),
        ] {
            assert_eq!(script_statements(text), expected, "{text}");
        }
    }

    #[test]
    fn terminator_closes_a_trailing_comment() {
        for (sql, expected) in [
            ("CREATE VIEW v AS SELECT 1", ";\n"),
            ("CREATE VIEW v AS SELECT 1 -- a", "\n;\n"),
            ("CREATE VIEW v AS SELECT '--'", ";\n"),
            ("CREATE VIEW v AS SELECT 1 /* a *", "*/;\n"),
        ] {
            assert_eq!(terminator(sql), expected, "{sql}");
        }
    }
}
