//! Parses a JSON request body directly into statements, without an intermediate JSON tree.
//!
//! The body is an array whose elements are either strings or arrays of the form
//! `[sql, parameter, …]`. An object among the parameters holds named parameters. Any bytes after
//! the outer array are ignored.
//!
//! Invariants:
//!
//! 1. As in rqlite, a JSON syntax error anywhere in the body takes precedence over an error in its
//!    structure.
//! 2. The parser doesn't recurse on nested input. Each level costs one byte, up to [`DEPTH_MAX`]
//!    levels.
//! 3. The number of statements plus parameters is at most `items_max`.

use crate::response::ApiError;
use sqlrep_sql::{Parameter, Statement, Value};
use std::collections::BTreeMap;

/// Maximum nesting depth of arrays and objects, the same as in Go's decoder.
const DEPTH_MAX: usize = 10_000;

/// The error for an empty array.
pub(crate) const NO_STATEMENTS: &str = "no statements";

/// The reason why parsing failed.
enum ParseError {
    /// The body is not valid JSON.
    Syntax,
    /// The body may be valid JSON, but is not a valid request.
    Invalid(ApiError),
}

fn invalid_value(text: impl Into<String>) -> ParseError {
    ParseError::Invalid(ApiError::BadRequest(text.into()))
}

fn invalid_request() -> ParseError {
    invalid_value("invalid request")
}

pub(crate) fn statements(body: &[u8], items_max: usize) -> Result<Vec<Statement>, ApiError> {
    let invalid = || ApiError::BadRequest("invalid JSON body".to_owned());
    let mut reader = Reader::new(body, items_max);
    match reader.statements() {
        Ok(statements) if statements.is_empty() => {
            Err(ApiError::BadRequest(NO_STATEMENTS.to_owned()))
        }
        Ok(statements) => Ok(statements),
        Err(ParseError::Syntax) => Err(invalid()),
        Err(ParseError::Invalid(api_error)) => match Reader::new(body, items_max).skip() {
            Ok(()) => Err(api_error),
            Err(_) => Err(invalid()),
        },
    }
}

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
    items_left: usize,
    items_max: usize,
}

impl<'a> Reader<'a> {
    fn new(bytes: &'a [u8], items_max: usize) -> Self {
        Self {
            bytes,
            at: 0,
            items_left: items_max,
            items_max,
        }
    }

    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn next(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.at += 1;
        Some(byte)
    }

    fn take(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, byte: u8) -> Result<(), ParseError> {
        if self.take(byte) {
            Ok(())
        } else {
            Err(ParseError::Syntax)
        }
    }

    fn skip_whitespace(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    /// Skips whitespace and returns the next byte without consuming it.
    fn peek_token(&mut self) -> Result<u8, ParseError> {
        self.skip_whitespace();
        self.peek().ok_or(ParseError::Syntax)
    }

    fn item(&mut self) -> Result<(), ParseError> {
        match self.items_left.checked_sub(1) {
            Some(left) => self.items_left = left,
            None => {
                return Err(ParseError::Invalid(ApiError::TooManyItems {
                    limit: self.items_max,
                }));
            }
        }
        Ok(())
    }

    fn statements(&mut self) -> Result<Vec<Statement>, ParseError> {
        let mut statements: Vec<Statement> = Vec::new();
        if self.peek_token()? != b'[' {
            return Err(invalid_request());
        }
        self.elements(b']', |reader| {
            reader.item()?;
            let before = statements.last().map_or(0, |last| last.parameters.len());
            statements.push(reader.statement(before)?);
            Ok(())
        })?;
        Ok(statements)
    }

    /// Calls `each` at the start of every element of the array or object at the current position.
    fn elements(
        &mut self,
        close: u8,
        mut each: impl FnMut(&mut Self) -> Result<(), ParseError>,
    ) -> Result<(), ParseError> {
        self.at += 1;
        self.skip_whitespace();
        if self.take(close) {
            return Ok(());
        }
        loop {
            self.skip_whitespace();
            each(self)?;
            self.skip_whitespace();
            match self.next() {
                Some(b',') => {}
                Some(byte) if byte == close => return Ok(()),
                _ => return Err(ParseError::Syntax),
            }
        }
    }

    /// Parses one statement. `capacity` is the previous statement's parameter count, used as a
    /// capacity hint.
    fn statement(&mut self, capacity: usize) -> Result<Statement, ParseError> {
        match self.peek_token()? {
            b'"' => self.string().map(Statement::text),
            b'[' => self.with_parameters(capacity),
            _ => Err(invalid_request()),
        }
    }

    fn with_parameters(&mut self, capacity: usize) -> Result<Statement, ParseError> {
        let mut sql = None;
        let mut parameters = Vec::with_capacity(capacity);
        self.elements(b']', |reader| match (&sql, reader.peek_token()?) {
            (None, b'"') => {
                sql = Some(reader.string()?);
                Ok(())
            }
            (None, _) => Err(invalid_request()),
            (Some(_), b'{') => reader.named(&mut parameters),
            (Some(_), _) => {
                reader.item()?;
                parameters.push(Parameter::Positional(reader.value()?));
                Ok(())
            }
        })?;
        let sql = sql.ok_or_else(invalid_request)?;
        Ok(Statement::new(sql, parameters))
    }

    /// Parses an object of named parameters. If a name is repeated, the last value wins.
    fn named(&mut self, parameters: &mut Vec<Parameter>) -> Result<(), ParseError> {
        let mut named = BTreeMap::new();
        self.elements(b'}', |reader| {
            reader.item()?;
            let name = reader.key()?;
            reader.peek_token()?;
            named.insert(name, reader.value()?);
            Ok(())
        })?;
        parameters.extend(
            named
                .into_iter()
                .map(|(name, value)| Parameter::Named(name, value)),
        );
        Ok(())
    }

    fn key(&mut self) -> Result<String, ParseError> {
        if self.peek_token()? != b'"' {
            return Err(ParseError::Syntax);
        }
        let key = self.string()?;
        self.skip_whitespace();
        self.expect(b':')?;
        Ok(key)
    }

    fn value(&mut self) -> Result<Value, ParseError> {
        match self.peek() {
            Some(b'"') => self.string().map(text_or_blob),
            Some(b'[') => self.blob().map(Value::Blob),
            Some(b'{') => Err(invalid_value(
                "unsupported type: an object in named parameters",
            )),
            Some(b't') => self.word("true", Value::Integer(1)),
            Some(b'f') => self.word("false", Value::Integer(0)),
            Some(b'n') => self.word("null", Value::Null),
            _ => self.number(),
        }
    }

    fn word(&mut self, word: &str, value: Value) -> Result<Value, ParseError> {
        if !self.bytes[self.at..].starts_with(word.as_bytes()) {
            return Err(ParseError::Syntax);
        }
        self.at += word.len();
        Ok(value)
    }

    fn blob(&mut self) -> Result<Vec<u8>, ParseError> {
        let mut blob = Vec::new();
        self.elements(b']', |reader| {
            reader.plain_bytes(&mut blob);
            let unsupported = || {
                invalid_value(
                    "unsupported type: an array parameter may contain only integers from 0 to 255",
                )
            };
            if !matches!(reader.peek(), Some(b'-' | b'0'..=b'9')) {
                return Err(unsupported());
            }
            match reader.number()? {
                Value::Integer(number) => {
                    blob.push(u8::try_from(number).map_err(|_| unsupported())?);
                    Ok(())
                }
                _ => Err(unsupported()),
            }
        })?;
        Ok(blob)
    }

    /// Reads the elements of a byte array that have their shortest form and a comma after them,
    /// which is several times as fast as reading any number.
    fn plain_bytes(&mut self, blob: &mut Vec<u8>) {
        let digit = |byte: &u8| byte - b'0';
        loop {
            let (byte, length) = match &self.bytes[self.at..] {
                [a @ b'0'..=b'9', b',', ..] => (Some(digit(a)), 2),
                [a @ b'1'..=b'9', b @ b'0'..=b'9', b',', ..] => (Some(digit(a) * 10 + digit(b)), 3),
                [a @ b'1'..=b'2', b @ b'0'..=b'9', c @ b'0'..=b'9', b',', ..] => {
                    ((digit(a) * 100).checked_add(digit(b) * 10 + digit(c)), 4)
                }
                _ => return,
            };
            let Some(byte) = byte else { return };
            blob.push(byte);
            self.at += length;
            self.skip_whitespace();
        }
    }

    /// Parses a number as an integer if it has no fraction or exponent and fits in 64 bits, or else
    /// as a double.
    fn number(&mut self) -> Result<Value, ParseError> {
        let text = self.number_text()?;
        if let Ok(number) = text.parse() {
            return Ok(Value::Integer(number));
        }
        match text.parse::<f64>() {
            Ok(number) if number.is_finite() => Ok(Value::Real(number)),
            _ => Err(invalid_value(format!("invalid number {text}"))),
        }
    }

    fn number_text(&mut self) -> Result<&'a str, ParseError> {
        let from = self.at;
        self.take(b'-');
        if !self.take(b'0') {
            self.digits()?;
        }
        if self.take(b'.') {
            self.digits()?;
        }
        if self.take(b'e') || self.take(b'E') {
            let _signed = self.take(b'+') || self.take(b'-');
            self.digits()?;
        }
        std::str::from_utf8(&self.bytes[from..self.at]).map_err(|_| ParseError::Syntax)
    }

    fn digits(&mut self) -> Result<(), ParseError> {
        let from = self.at;
        while matches!(self.peek(), Some(b'0'..=b'9')) {
            self.at += 1;
        }
        if self.at == from {
            Err(ParseError::Syntax)
        } else {
            Ok(())
        }
    }

    /// Consumes the bytes up to the next quote, backslash or control character.
    fn take_plain_bytes(&mut self) -> &'a [u8] {
        let rest = &self.bytes[self.at..];
        let ends = |byte: &u8| *byte == b'"' || *byte == b'\\' || *byte < 0x20;
        let (words, tail) = rest.as_chunks();
        let mut words = words.iter().enumerate();
        let found = words.find_map(|(at, word)| Some(8 * at + find_special(*word)?));
        let search_tail = || rest.len() - tail.iter().skip_while(|byte| !ends(byte)).count();
        let end = found.unwrap_or_else(search_tail);
        self.at += end;
        &rest[..end]
    }

    fn string(&mut self) -> Result<String, ParseError> {
        self.at += 1;
        let mut text = String::new();
        loop {
            push_bytes(&mut text, self.take_plain_bytes());
            match self.next() {
                Some(b'"') => return Ok(text),
                Some(b'\\') => text.push(self.escape()?),
                _ => return Err(ParseError::Syntax),
            }
        }
    }

    fn escape(&mut self) -> Result<char, ParseError> {
        Ok(match self.next() {
            Some(byte @ (b'"' | b'\\' | b'/')) => char::from(byte),
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => {
                let unit = self.unit()?;
                self.character(unit)
            }
            _ => return Err(ParseError::Syntax),
        })
    }

    fn unit(&mut self) -> Result<u32, ParseError> {
        let mut unit = 0;
        for _ in 0..4 {
            let digit = self.next().and_then(|byte| char::from(byte).to_digit(16));
            unit = unit * 16 + digit.ok_or(ParseError::Syntax)?;
        }
        Ok(unit)
    }

    /// Decodes a UTF-16 code unit, consuming the following escape if the two form a surrogate pair.
    /// A lone surrogate becomes U+FFFD.
    fn character(&mut self, high: u32) -> char {
        let here = self.at;
        if (0xd800..0xdc00).contains(&high)
            && self.take(b'\\')
            && self.take(b'u')
            && let Ok(low @ 0xdc00..0xe000) = self.unit()
        {
            let joined = 0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00);
            return char::from_u32(joined).unwrap_or(char::REPLACEMENT_CHARACTER);
        }
        self.at = here;
        char::from_u32(high).unwrap_or(char::REPLACEMENT_CHARACTER)
    }

    /// Skips one JSON value of any type, checking its syntax.
    fn skip(&mut self) -> Result<(), ParseError> {
        let mut open: Vec<u8> = Vec::new();
        loop {
            if open.len() > DEPTH_MAX {
                return Err(ParseError::Syntax);
            }
            if !self.skip_one(&mut open)? {
                continue;
            }
            loop {
                let Some(&close) = open.last() else {
                    return Ok(());
                };
                self.skip_whitespace();
                match self.next() {
                    Some(b',') => {
                        if close == b'}' {
                            self.key()?;
                        }
                        break;
                    }
                    Some(byte) if byte == close => open.truncate(open.len() - 1),
                    _ => return Err(ParseError::Syntax),
                }
            }
        }
    }

    /// Skips a scalar, an empty container, or the opening of a non-empty container. Returns whether
    /// a complete value was skipped.
    fn skip_one(&mut self, open: &mut Vec<u8>) -> Result<bool, ParseError> {
        match self.peek_token()? {
            b'"' => drop(self.string()?),
            byte @ (b'{' | b'[') => {
                let close = byte + 2;
                self.at += 1;
                self.skip_whitespace();
                if !self.take(close) {
                    open.push(close);
                    if close == b'}' {
                        self.key()?;
                    }
                    return Ok(false);
                }
            }
            b't' => drop(self.word("true", Value::Null)?),
            b'f' => drop(self.word("false", Value::Null)?),
            b'n' => drop(self.word("null", Value::Null)?),
            _ => drop(self.number_text()?),
        }
        Ok(true)
    }
}

/// Returns the position of the first quote, backslash or control character in `word`, testing all
/// eight bytes at once.
fn find_special(word: [u8; 8]) -> Option<usize> {
    let each = |byte: u8| u64::from_le_bytes([byte; 8]);
    // Subtracting from a byte below the limit borrows, which sets its top bit. False positives can
    // only occur after a true match, so the first match is correct.
    let below = |word: u64, limit: u8| word.wrapping_sub(each(limit)) & !word & each(0x80);
    let word = u64::from_le_bytes(word);
    let found = below(word, 0x20) | below(word ^ each(b'"'), 1) | below(word ^ each(b'\\'), 1);
    (found != 0).then(|| found.trailing_zeros() as usize / 8)
}

/// Appends bytes to `text`, replacing each byte of invalid UTF-8 with U+FFFD.
fn push_bytes(text: &mut String, bytes: &[u8]) {
    if let Ok(valid) = std::str::from_utf8(bytes) {
        return text.push_str(valid);
    }
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
}

/// Converts a string of the form `X'…'` with valid hexadecimal digits to a BLOB, and any other
/// string to text.
fn text_or_blob(text: String) -> Value {
    let inside = text
        .trim()
        .strip_prefix(['x', 'X'])
        .and_then(|rest| rest.strip_prefix('\''))
        .and_then(|rest| rest.strip_suffix('\''));
    match inside.and_then(hexadecimal) {
        Some(blob) => Value::Blob(blob),
        None => Value::Text(text),
    }
}

fn hexadecimal(text: &str) -> Option<Vec<u8>> {
    let (pairs, odd) = text.as_bytes().as_chunks::<2>();
    let digit = |byte: u8| char::from(byte).to_digit(16);
    let byte = |pair: &[u8; 2]| u8::try_from(digit(pair[0])? * 16 + digit(pair[1])?).ok();
    if odd.is_empty() {
        pairs.iter().map(byte).collect()
    } else {
        None
    }
}

#[cfg(test)]
mod tests;
