//! Decodes a text file in UTF-8 or UTF-16, with or without a byte-order mark.
//!
//! A CSV or TSV file may also be in Windows-1252, which has no marker. That encoding is assumed if
//! the first non-ASCII bytes, and most of the later ones, are invalid UTF-8. Input that is not text
//! causes an error with its line number.
//!
//! An SQL script without a byte-order mark may contain invalid UTF-8, which is marked (see `raw`).

use crate::source::Source;
use crate::{ScriptError, raw};
use encoding_rs::{Decoder, DecoderResult, UTF_16BE, UTF_16LE, WINDOWS_1252};
use std::io::Read;

/// Maximum number of bytes per read.
const CHUNK_BYTES: usize = 1 << 16;

/// Number of leading bytes needed to detect the file type.
const HEADER_BYTES: usize = 16;

/// The magic numbers of binary formats that are often mistaken for text, with a description of
/// each.
const BINARY_FORMATS: [(&[u8], &str); 5] = [
    (sqlrep_file_format::header::MAGIC, "a SQLite database"),
    (
        b"PK\x03\x04",
        "a ZIP archive, such as an .xlsx or .ods workbook; save the sheet as CSV",
    ),
    (
        b"\xd0\xcf\x11\xe0",
        "an Excel workbook (.xls); save the sheet as CSV",
    ),
    (
        b"\x28\xb5\x2f\xfd",
        "a zstd-compressed file; decompress it first",
    ),
    (b"\xfd7zXZ\0", "an xz-compressed file; decompress it first"),
];

pub(crate) struct Text<R> {
    source: Source<R>,
    /// Bytes that have been read but not yet decoded.
    raw: Vec<u8>,
    /// Whether the input has no bytes beyond those in `raw`.
    ended: bool,
    encoding: Encoding,
    /// Whether the file may be Windows-1252. This is possible only while all text so far is ASCII.
    maybe_windows: bool,
    /// Whether invalid UTF-8 is marked instead of rejected.
    marks_invalid: bool,
    /// The line number of the next character.
    line: u64,
    /// An error to return once the valid text before it has been returned.
    error: Option<ScriptError>,
    /// Whether all text, or an error, has been returned.
    finished: bool,
}

enum Encoding {
    /// Nothing was read yet.
    Unknown,
    Utf8,
    /// UTF-16 or Windows-1252.
    Decoded(Decoder),
}

/// Whether more text may follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum More {
    Maybe,
    None,
}

impl<R: Read> Text<R> {
    /// Creates a decoder. `maybe_windows` allows the fallback to Windows-1252.
    pub(crate) fn new(input: R, maybe_windows: bool) -> Self {
        Self {
            source: Source::new(input),
            raw: Vec::new(),
            ended: false,
            encoding: Encoding::Unknown,
            maybe_windows,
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
            ..Self::new(input, false)
        }
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.source.bytes_read()
    }

    /// Returns the line number of the next character.
    pub(crate) fn line(&self) -> u64 {
        self.line
    }

    /// Returns the name of the encoding detected so far.
    pub(crate) fn encoding(&self) -> &'static str {
        match &self.encoding {
            Encoding::Unknown | Encoding::Utf8 => "UTF-8",
            Encoding::Decoded(decoder) if decoder.encoding() == WINDOWS_1252 => "Windows-1252",
            Encoding::Decoded(_) => "UTF-16",
        }
    }

    /// Appends the next characters to `into`. An error is returned only after all text before it,
    /// and ends the input.
    pub(crate) fn read(&mut self, into: &mut String) -> Result<More, ScriptError> {
        if self.finished {
            return Ok(More::None);
        }
        let more = match self.error.take() {
            Some(error) => Err(error),
            None => self.fetch().map(|()| self.decode_more(into)),
        };
        self.finished = !matches!(more, Ok(More::Maybe));
        more
    }

    fn decode_more(&mut self, into: &mut String) -> More {
        let before = into.len();
        let (nul, good) = if self.marks_invalid {
            let nul = find_nul(&self.raw);
            self.decode_and_mark(nul, into);
            (nul, true)
        } else {
            let good = self.decode(into);
            let nul = find_nul(&into.as_bytes()[before..]);
            into.truncate(nul.map_or(into.len(), |at| before + at));
            (nul, good)
        };
        let text = &into[before..];
        self.line += newlines(text);
        self.maybe_windows &= text.is_ascii();
        let line = self.line;
        self.error = match (nul, good) {
            (Some(_), _) => Some(ScriptError::Nul { line }),
            (None, false) => Some(ScriptError::Encoding {
                line,
                encoding: self.encoding(),
            }),
            (None, true) => None,
        };
        match self.error.is_none() && self.ended && self.raw.is_empty() {
            true => More::None,
            false => More::Maybe,
        }
    }

    fn fetch(&mut self) -> Result<(), ScriptError> {
        while !self.ended {
            let before = self.raw.len();
            self.source.read(&mut self.raw, 1, CHUNK_BYTES)?;
            self.ended = self.raw.len() == before;
            if !matches!(self.encoding, Encoding::Unknown) {
                break;
            }
            // A program that writes to a pipe may wait for the result of a short first line. No
            // magic number contains a line feed.
            let has_line = self.raw.len() > 1 && self.raw.contains(&b'\n');
            if self.ended || has_line || self.raw.len() >= HEADER_BYTES {
                return self.detect_encoding();
            }
        }
        Ok(())
    }

    /// Detects the encoding from the first bytes, and removes a byte-order mark.
    fn detect_encoding(&mut self) -> Result<(), ScriptError> {
        let is = |(magic, _): &&(&[u8], &str)| self.raw.starts_with(magic);
        if let Some((_, what)) = BINARY_FORMATS.iter().find(is) {
            return Err(ScriptError::NotText { what });
        }
        let little = || Encoding::Decoded(UTF_16LE.new_decoder_without_bom_handling());
        let big = || Encoding::Decoded(UTF_16BE.new_decoder_without_bom_handling());
        let (encoding, mark) = match self.raw[..] {
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
            [0xff, 0xfe, ..] => (little(), 2),
            [0xfe, 0xff, ..] => (big(), 2),
            // Without a mark, assume that the first character of a script or table is below U+0100.
            [1..=255, 0, ..] => (little(), 0),
            [0, 1..=255, ..] => (big(), 0),
            _ => (Encoding::Utf8, 0),
        };
        self.maybe_windows &= mark == 0;
        self.marks_invalid &= mark == 0 && matches!(encoding, Encoding::Utf8);
        self.encoding = encoding;
        self.raw.drain(..mark);
        Ok(())
    }

    /// Decodes `raw` into `into`. Returns false if it contains invalid bytes.
    fn decode(&mut self, into: &mut String) -> bool {
        match &mut self.encoding {
            Encoding::Unknown => true,
            Encoding::Decoded(decoder) => {
                let max_len = decoder.max_utf8_buffer_length_without_replacement(self.raw.len());
                into.reserve(max_len.unwrap_or(0));
                let (result, _) =
                    decoder.decode_to_string_without_replacement(&self.raw, into, self.ended);
                self.raw.clear();
                result == DecoderResult::InputEmpty
            }
            Encoding::Utf8 => self.decode_utf8(into),
        }
    }

    /// Decodes `raw` as UTF-8, up to the NUL at offset `nul`, and marks invalid bytes.
    fn decode_and_mark(&mut self, nul: Option<usize>, into: &mut String) {
        let mut rest = &self.raw[..nul.unwrap_or(self.raw.len())];
        while let Err(error) = std::str::from_utf8(rest).map(|text| into.push_str(text)) {
            let (valid, after) = rest.split_at(error.valid_up_to());
            into.push_str(std::str::from_utf8(valid).unwrap_or_default());
            if error.error_len().is_none() && !self.ended && nul.is_none() {
                // The next read may complete the character.
                self.raw = after.to_vec();
                return;
            }
            let (invalid, after) = after.split_at(error.error_len().unwrap_or(after.len()));
            raw::mark(invalid, into);
            rest = after;
        }
        self.raw.clear();
    }

    fn decode_utf8(&mut self, into: &mut String) -> bool {
        let Err(error) = std::str::from_utf8(&self.raw).map(|text| into.push_str(text)) else {
            self.raw.clear();
            return true;
        };
        let valid = error.valid_up_to();
        let good = std::str::from_utf8(&self.raw[..valid]).unwrap_or_default();
        into.push_str(good);
        let only_ascii = good.is_ascii();
        self.raw.drain(..valid);
        if error.error_len().is_none() && !self.ended {
            return true;
        }
        if !(self.maybe_windows && only_ascii && is_windows(&self.raw)) {
            return false;
        }
        self.encoding = Encoding::Decoded(WINDOWS_1252.new_decoder_without_bom_handling());
        self.decode(into)
    }
}

fn find_nul(bytes: &[u8]) -> Option<usize> {
    // `contains` is much faster than `position`, and a NUL is rare.
    match bytes.contains(&0) {
        true => bytes.iter().position(|byte| *byte == 0),
        false => None,
    }
}

/// Whether `bytes` look like Windows-1252. A single invalid byte among valid UTF-8 characters
/// indicates corruption instead.
fn is_windows(bytes: &[u8]) -> bool {
    let (mut characters, mut others) = (0, 0);
    for part in bytes.utf8_chunks() {
        let beyond_ascii = |letter: &char| !letter.is_ascii();
        characters += part.valid().chars().filter(beyond_ascii).count();
        others += usize::from(!part.invalid().is_empty());
    }
    characters < others
}

pub(crate) fn newlines(text: &str) -> u64 {
    text.bytes().map(|byte| u64::from(byte == b'\n')).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns a few bytes at a time.
    struct Slow<'a>(&'a [u8], usize);

    impl Read for Slow<'_> {
        fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
            let (now, later) = self.0.split_at(self.0.len().min(self.1).min(into.len()));
            into[..now.len()].copy_from_slice(now);
            self.0 = later;
            Ok(now.len())
        }
    }

    fn read(bytes: &[u8], step: usize, maybe_windows: bool) -> (String, Option<ScriptError>) {
        let mut text = Text::new(Slow(bytes, step), maybe_windows);
        let mut all = String::new();
        loop {
            match text.read(&mut all) {
                Ok(More::Maybe) => {}
                Ok(More::None) => return (all, None),
                Err(error) => return (all, Some(error)),
            }
        }
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "SELECT 'é€😀';\r\n-- ende\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ] {
            for step in [1, 2, 3, 7, 100] {
                let (all, error) = read(&bytes, step, false);
                assert!(error.is_none() && all == text, "{all:?} {error:?}");
            }
        }
    }

    #[test]
    fn windows_1252_is_used_only_if_the_text_cannot_be_utf8() {
        let (all, error) = read(b"name;caf\xe9\nM\xfcller;\x80 5\n", 5, true);
        assert_eq!(all, "name;café\nMüller;€ 5\n");
        assert!(error.is_none());
        let marked = b"\xef\xbb\xbfa\n\n\xe9\n";
        let mixed = b"\xc3\xa9\n\n\xe9\n";
        let damaged = b"a\n\n\xe9\xc3\xa9\xc3\xa9\n";
        for (bytes, maybe) in [
            (&b"a\n\n\xe9"[..], false),
            (marked, true),
            (mixed, true),
            (damaged, true),
        ] {
            let (_, error) = read(bytes, 100, maybe);
            let error = error.unwrap();
            assert!(
                matches!(error, ScriptError::Encoding { line: 3, .. }),
                "{error}"
            );
        }
    }

    #[test]
    fn binary_input_is_reported() {
        let (_, error) = read(b"SQLite format 3\0\x10\0", 100, false);
        assert!(error.unwrap().to_string().contains("a SQLite database"));
        let (all, error) = read(b"a\nb\0c\n", 100, false);
        assert_eq!(all, "a\nb");
        assert!(matches!(error, Some(ScriptError::Nul { line: 2 })));
        let (_, error) = read(&[0xff, 0xfe, b'a', 0, b'\n', 0, 0, 0xd8, b'b', 0], 3, true);
        assert!(matches!(error, Some(ScriptError::Encoding { line: 2, .. })));
    }
}
