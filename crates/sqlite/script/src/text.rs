//! Decodes a text file. A byte-order mark determines the encoding. A file without one is in the
//! encoding that the user has named, or else in UTF-8.
//!
//! Input that is not text causes an error with its line number. The exception is invalid UTF-8 in
//! an SQL script, which is marked (see `raw`).

use crate::raw::newlines;
use crate::source::Source;
use crate::{ScriptError, raw};
use encoding_rs::{Decoder, DecoderResult, UTF_8};
use std::io::{self, Cursor, Read};
use std::str::FromStr;

/// Maximum number of bytes per read.
const CHUNK_BYTES: usize = 1 << 16;

/// Number of decoded bytes that are kept, because an invalid sequence can span several reads.
const HISTORY_BYTES: usize = 8;

/// A text encoding, which is parsed from a name such as `windows-1252` or `shift_jis`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding(&'static encoding_rs::Encoding);

impl FromStr for Encoding {
    type Err = ScriptError;

    fn from_str(name: &str) -> Result<Self, ScriptError> {
        let found = encoding_rs::Encoding::for_label_no_replacement(name.as_bytes());
        found.map(Self).ok_or_else(|| ScriptError::UnknownEncoding {
            name: name.to_owned(),
        })
    }
}

impl Encoding {
    /// Returns a reader that converts a file in this encoding, which may be compressed with gzip,
    /// to UTF-8. Its errors contain a [`ScriptError`].
    pub fn decode(self, input: impl Read) -> impl Read {
        Utf8Reader {
            text: Text::new(input, Some(self)),
            chunk: Cursor::default(),
        }
    }
}

struct Utf8Reader<R> {
    text: Text<R>,
    chunk: Cursor<String>,
}

impl<R: Read> Read for Utf8Reader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.chunk.read(into)?;
            if read > 0 || into.is_empty() || self.text.finished {
                return Ok(read);
            }
            self.chunk = Cursor::default();
            let more = self.text.read(self.chunk.get_mut());
            more.map_err(io::Error::other)?;
        }
    }
}

pub(crate) struct Text<R> {
    source: Source<R>,
    decoder: Decoder,
    /// The bytes of the latest read, after some of the earlier bytes.
    raw: Vec<u8>,
    /// Whether invalid UTF-8 is marked instead of rejected.
    marks_invalid: bool,
    /// The line number of the next character.
    line: u64,
    /// An error to return once the valid text before it has been returned.
    error: Option<ScriptError>,
    /// Whether all text, or an error, has been returned.
    finished: bool,
}

/// Whether more text may follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum More {
    Maybe,
    None,
}

impl<R: Read> Text<R> {
    pub(crate) fn new(input: R, encoding: Option<Encoding>) -> Self {
        Self {
            source: Source::new(input),
            decoder: encoding.map_or(UTF_8, |named| named.0).new_decoder(),
            raw: Vec::new(),
            marks_invalid: false,
            line: 1,
            error: None,
            finished: false,
        }
    }

    /// Creates a decoder for an SQL script.
    pub(crate) fn for_sql(input: R) -> Self {
        Self {
            marks_invalid: true,
            ..Self::new(input, None)
        }
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.source.bytes_read()
    }

    /// Returns the line number of the next character.
    pub(crate) fn line(&self) -> u64 {
        self.line
    }

    /// Appends the next characters to `into`. An error is returned only after all text before it,
    /// and ends the input.
    pub(crate) fn read(&mut self, into: &mut String) -> Result<More, ScriptError> {
        if self.finished {
            return Ok(More::None);
        }
        let more = match self.error.take() {
            Some(error) => Err(error),
            None => self.read_chunk(into),
        };
        self.finished = !matches!(more, Ok(More::Maybe));
        more
    }

    fn read_chunk(&mut self, into: &mut String) -> Result<More, ScriptError> {
        let forgotten = self.raw.len().saturating_sub(HISTORY_BYTES);
        self.raw.drain(..forgotten);
        let start = self.raw.len();
        self.source.read(&mut self.raw, 1, CHUNK_BYTES)?;
        let is_last = self.raw.len() == start;
        self.error = self.decode(start, is_last, into).err();
        match is_last && self.error.is_none() {
            true => Ok(More::None),
            false => Ok(More::Maybe),
        }
    }

    /// Decodes `raw` from the offset `at`, up to the first error.
    fn decode(
        &mut self,
        mut at: usize,
        is_last: bool,
        into: &mut String,
    ) -> Result<(), ScriptError> {
        let mut text = String::with_capacity(CHUNK_BYTES);
        loop {
            text.clear();
            let (result, read) = self.decoder.decode_to_string_without_replacement(
                &self.raw[at..],
                &mut text,
                is_last,
            );
            at += read;
            self.append(&text, into)?;
            let encoding = self.decoder.encoding();
            match result {
                DecoderResult::InputEmpty => return Ok(()),
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(len, after) if self.marks_invalid && encoding == UTF_8 => {
                    let end = at - usize::from(after);
                    raw::mark(&self.raw[end - usize::from(len)..end], into);
                }
                DecoderResult::Malformed(..) => {
                    return Err(ScriptError::Encoding {
                        line: self.line,
                        encoding: encoding.name(),
                    });
                }
            }
        }
    }

    /// Appends decoded text, and fails at a NUL character.
    fn append(&mut self, text: &str, into: &mut String) -> Result<(), ScriptError> {
        let nul = text.find('\0');
        let valid = &text[..nul.unwrap_or(text.len())];
        into.push_str(valid);
        self.line += newlines(valid);
        match nul {
            Some(_) => Err(ScriptError::Nul { line: self.line }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A reader that returns a few bytes at a time.
    pub(crate) struct Slow<'a>(pub(crate) &'a [u8], pub(crate) usize);

    impl Read for Slow<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let (now, later) = self.0.split_at(self.0.len().min(self.1).min(into.len()));
            into[..now.len()].copy_from_slice(now);
            self.0 = later;
            Ok(now.len())
        }
    }

    fn read(mut text: Text<impl Read>) -> Result<String, String> {
        let mut all = String::new();
        while text.read(&mut all).map_err(|error| error.to_string())? == More::Maybe {}
        Ok(all)
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn a_byte_order_mark_determines_the_encoding() {
        let text = "SELECT 'é€😀';\r\n-- ende\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            for step in [1, 2, 3, 7, 100] {
                for named in [None, Some("koi8-r".parse().unwrap())] {
                    assert_eq!(read(Text::new(Slow(&bytes, step), named)).unwrap(), text);
                }
            }
        }
    }

    #[test]
    fn another_encoding_must_be_named() {
        for (name, bytes, expected) in [
            ("windows-1252", &b"a\nK\xf6ln \x80"[..], "a\nKöln €"),
            ("cp1250", b"a\n\xa3\xf3d\x9f", "a\nŁódź"),
            ("Shift_JIS", b"a\n\x8b\x9e\x93\x73", "a\n京都"),
            ("utf-16le", b"\n\0a\0", "\na"),
        ] {
            let error = read(Text::new(bytes, None)).unwrap_err();
            assert!(error.starts_with("line 2: "), "{error}");
            assert!(error.ends_with(crate::ENCODING_REMEDY), "{error}");
            let encoding: Encoding = name.parse().unwrap();
            let decoded = io::read_to_string(encoding.decode(Slow(bytes, 1)));
            assert_eq!(decoded.unwrap(), expected);
        }
        let error = "ansi".parse::<Encoding>().unwrap_err();
        assert!(error.to_string().contains("windows-1252"), "{error}");
    }

    #[test]
    fn text_may_grow_when_it_is_decoded() {
        let encoding: Encoding = "windows-1252".parse().unwrap();
        let bytes = vec![0x80; 2 * CHUNK_BYTES];
        let decoded = io::read_to_string(encoding.decode(&bytes[..])).unwrap();
        assert!(decoded == "€".repeat(bytes.len()));
    }

    #[test]
    fn binary_input_is_reported() {
        for (bytes, cause) in [
            (&b"SQLite format 3\0\x10\0"[..], "line 1: unexpected NUL"),
            (b"a\nb\0c\n", "line 2: unexpected NUL"),
            (b"\xff\xfea\0\n\0\0\xd8b\0", "line 2: invalid UTF-16LE"),
        ] {
            let error = read(Text::for_sql(Slow(bytes, 3))).unwrap_err();
            assert!(error.starts_with(cause), "{error}");
        }
    }

    proptest! {
        #[test]
        fn exactly_the_invalid_bytes_are_marked(
            bytes in prop::collection::vec(prop::sample::select(&b"a\xef\xbb\xc3\xa9\xf0\x9f\x98"[..]), 0..20),
            step in 1_usize..5,
        ) {
            let mut expected = String::new();
            for chunk in bytes.utf8_chunks() {
                expected.push_str(chunk.valid());
                raw::mark(chunk.invalid(), &mut expected);
            }
            prop_assert_eq!(read(Text::for_sql(Slow(&bytes, step))), Ok(expected));
        }
    }
}
