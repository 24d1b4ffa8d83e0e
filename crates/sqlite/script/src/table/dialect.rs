//! Splits one record into fields, as in RFC 4180.
//!
//! The usual CSV parsers skip empty lines and accept text after a closing quote. Both lose rows
//! without an error, which is why this module doesn't use one.

/// The way in which a file separates its fields.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dialect {
    pub(super) delimiter: char,
    /// Whether a `"` at the start of a field opens a quoted field.
    pub(super) has_quotes: bool,
}

pub(super) struct Record {
    /// The values. An empty line has one empty value.
    pub(super) fields: Vec<String>,
    /// Length of the record, including its line ending.
    pub(super) bytes: usize,
}

/// The reason why a text doesn't begin with a record.
pub(super) enum Problem {
    /// The record may continue after the text.
    Incomplete,
    /// The quote at this offset is never closed.
    Unclosed(usize),
    /// Text follows the quoted field that begins at this offset.
    TextAfterQuote(usize),
}

impl Dialect {
    /// Parses the first record of a text. `is_last` is set if the file ends with that text.
    pub(super) fn parse(self, text: &str, is_last: bool) -> Result<Record, Problem> {
        let mut fields = Vec::new();
        let mut rest = text;
        loop {
            let start = text.len() - rest.len();
            let (field, after) = match rest.strip_prefix('"').filter(|_| self.has_quotes) {
                Some(quoted) => match split_quoted(quoted) {
                    Some(parts) => parts,
                    None if is_last => return Err(Problem::Unclosed(start)),
                    None => return Err(Problem::Incomplete),
                },
                None => {
                    let end = rest.find([self.delimiter, '\r', '\n']);
                    let (field, after) = rest.split_at(end.unwrap_or(rest.len()));
                    (field.to_owned(), after)
                }
            };
            fields.push(field);
            if let Some(next) = after.strip_prefix(self.delimiter) {
                rest = next;
                continue;
            }
            let line_ending = match after.as_bytes() {
                [] | [b'\r'] if !is_last => return Err(Problem::Incomplete),
                [] => 0,
                [b'\r', b'\n', ..] => 2,
                [b'\r' | b'\n', ..] => 1,
                _ => return Err(Problem::TextAfterQuote(start)),
            };
            let bytes = text.len() - after.len() + line_ending;
            return Ok(Record { fields, bytes });
        }
    }

    /// Returns the fields of the records in `text`, up to the first incomplete or invalid one.
    pub(super) fn records(self, text: &str, is_last: bool) -> impl Iterator<Item = Vec<String>> {
        let mut rest = text;
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let record = self.parse(rest, is_last).ok()?;
            rest = &rest[record.bytes..];
            Some(record.fields)
        })
    }
}

/// Splits the text after an opening quote into the value and the text after the closing quote.
fn split_quoted(mut rest: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    loop {
        let (part, after) = rest.split_once('"')?;
        value.push_str(part);
        let Some(after_doubled) = after.strip_prefix('"') else {
            return Some((value, after));
        };
        value.push('"');
        rest = after_doubled;
    }
}
