//! Encoding and decoding of message fields. Numbers are little-endian, and fields are aligned to 8
//! bytes.
//!
//! Invariant: decoding arbitrary bytes never panics, and allocates memory at most proportional to
//! the size of the input.

use sqlrep_sql::Value;

/// Size of a word. Every field is padded to a multiple of this size.
pub(crate) const WORD_BYTES: usize = 8;

/// Value type codes (<https://canonical.com/dqlite/docs/reference/wire-protocol>).
pub(crate) mod code {
    pub(crate) const INTEGER: u8 = 1;
    pub(crate) const FLOAT: u8 = 2;
    pub(crate) const TEXT: u8 = 3;
    pub(crate) const BLOB: u8 = 4;
    pub(crate) const NULL: u8 = 5;
    pub(crate) const UNIXTIME: u8 = 9;
    pub(crate) const ISO8601: u8 = 10;
    pub(crate) const BOOLEAN: u8 = 11;
}

/// An error from decoding a message body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("the message is truncated in its {0} field")]
    Truncated(&'static str),
    #[error("the {0} is not valid UTF-8")]
    Text(&'static str),
    #[error("invalid parameter type {0}: expected 1 to 5, 10 or 11")]
    Type(u8),
}

/// Reads the fields of a message in order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'m> {
    left: &'m [u8],
}

impl<'m> Fields<'m> {
    pub(crate) const fn new(body: &'m [u8]) -> Self {
        Self { left: body }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Consumes `bytes` bytes and the padding after them.
    fn padded(&mut self, bytes: usize, what: &'static str) -> Result<&'m [u8], Malformed> {
        let whole = bytes.checked_next_multiple_of(WORD_BYTES);
        let taken = whole.and_then(|whole| self.left.split_at_checked(whole));
        let (field, left) = taken.ok_or(Malformed::Truncated(what))?;
        self.left = left;
        Ok(&field[..bytes])
    }

    pub(crate) fn word(&mut self, what: &'static str) -> Result<u64, Malformed> {
        let (word, left) = self
            .left
            .split_first_chunk()
            .ok_or(Malformed::Truncated(what))?;
        self.left = left;
        Ok(u64::from_le_bytes(*word))
    }

    /// Reads a word that holds two 32-bit numbers.
    pub(crate) fn pair(&mut self, what: &'static str) -> Result<(u32, u32), Malformed> {
        let word = self.word(what)?;
        #[expect(
            clippy::cast_possible_truncation,
            reason = "splits a word into its halves"
        )]
        Ok((word as u32, (word >> 32) as u32))
    }

    pub(crate) fn text(&mut self, what: &'static str) -> Result<&'m str, Malformed> {
        let end = self.left.iter().position(|byte| *byte == 0);
        let bytes = end.ok_or(Malformed::Truncated(what))?;
        let text = self.padded(bytes + 1, what)?;
        std::str::from_utf8(&text[..bytes]).map_err(|_| Malformed::Text(what))
    }

    fn blob(&mut self, what: &'static str) -> Result<&'m [u8], Malformed> {
        let bytes = usize::try_from(self.word(what)?);
        self.padded(bytes.map_err(|_| Malformed::Truncated(what))?, what)
    }

    /// Reads a statement's parameters, which are the last field of the message. An empty list is
    /// either absent or a word of zeros.
    pub(crate) fn parameters(mut self, count_width: CountWidth) -> Result<Vec<Value>, Malformed> {
        const WHAT: &str = "parameters";
        if self.is_empty() {
            return Ok(Vec::new());
        }
        let width = count_width.bytes();
        let mut digits = [0; 4];
        digits[..width].copy_from_slice(self.left.get(..width).ok_or(Malformed::Truncated(WHAT))?);
        let count = usize::try_from(u32::from_le_bytes(digits)).unwrap_or(usize::MAX);
        let header = self.padded(width.saturating_add(count), WHAT)?;
        let types = &header[width..];
        // Each value takes at least one word, so the message size bounds the allocation.
        if count > self.left.len() / WORD_BYTES {
            return Err(Malformed::Truncated(WHAT));
        }
        types.iter().map(|kind| self.value(*kind)).collect()
    }

    fn value(&mut self, kind: u8) -> Result<Value, Malformed> {
        const WHAT: &str = "parameter";
        Ok(match kind {
            code::INTEGER => Value::Integer(self.word(WHAT)?.cast_signed()),
            code::FLOAT => Value::Real(f64::from_bits(self.word(WHAT)?)),
            code::TEXT | code::ISO8601 => Value::Text(self.text(WHAT)?.to_owned()),
            code::BLOB => Value::Blob(self.blob(WHAT)?.to_owned()),
            code::NULL => {
                self.word(WHAT)?;
                Value::Null
            }
            code::BOOLEAN => Value::Integer((self.word(WHAT)? != 0).into()),
            other => return Err(Malformed::Type(other)),
        })
    }
}

/// The width of the parameter count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CountWidth {
    /// One byte, for up to 255 parameters.
    Byte,
    Word,
}

impl CountWidth {
    const fn bytes(self) -> usize {
        match self {
            Self::Byte => 1,
            Self::Word => 4,
        }
    }
}

/// Size of a message header.
pub(crate) const HEADER_BYTES: usize = 8;

/// A message header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    /// Size of the message body.
    pub(crate) body_bytes: u64,
    pub(crate) kind: u8,
    pub(crate) schema: u8,
}

impl Header {
    pub(crate) fn read(bytes: [u8; HEADER_BYTES]) -> Self {
        let [a, b, c, d, kind, schema, _, _] = bytes;
        Self {
            body_bytes: u64::from(u32::from_le_bytes([a, b, c, d])) * WORD_BYTES as u64,
            kind,
            schema,
        }
    }

    /// Encodes the header. Returns `None` if the body is too large for the protocol.
    pub(crate) fn encode(self) -> Option<[u8; HEADER_BYTES]> {
        let words = u32::try_from(self.body_bytes / WORD_BYTES as u64).ok()?;
        let [a, b, c, d] = words.to_le_bytes();
        Some([a, b, c, d, self.kind, self.schema, 0, 0])
    }
}

/// Builds a message.
#[derive(Debug)]
pub(crate) struct Writer {
    kind: u8,
    schema: u8,
    bytes: Vec<u8>,
}

impl Writer {
    pub(crate) fn new(kind: u8, schema: u8) -> Self {
        Self {
            kind,
            schema,
            bytes: vec![0; HEADER_BYTES],
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    fn pad(&mut self) {
        let whole = self.bytes.len().next_multiple_of(WORD_BYTES);
        self.bytes.resize(whole, 0);
    }

    pub(crate) fn word(&mut self, word: u64) {
        self.raw(&word.to_le_bytes());
    }

    pub(crate) fn pair(&mut self, first: u32, second: u32) {
        self.raw(&first.to_le_bytes());
        self.raw(&second.to_le_bytes());
    }

    /// Writes a NUL-terminated string. The protocol can't represent an embedded NUL, so the string
    /// is truncated there.
    pub(crate) fn text(&mut self, text: &str) {
        let text = text.split('\0').next().unwrap_or_default();
        self.raw(text.as_bytes());
        self.raw(&[0]);
        self.pad();
    }

    pub(crate) fn blob(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        self.raw(bytes);
        self.pad();
    }

    /// Fills in the header and returns the complete message.
    pub(crate) fn end(mut self) -> Vec<u8> {
        let header = Header {
            body_bytes: (self.bytes.len() - HEADER_BYTES) as u64,
            kind: self.kind,
            schema: self.schema,
        };
        let header = header
            .encode()
            .expect("a message in memory is smaller than 32 GiB");
        self.bytes[..HEADER_BYTES].copy_from_slice(&header);
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn strings_are_padded_to_whole_words() {
        for (text, bytes) in [("", 8), ("1234567", 8), ("12345678", 16)] {
            let mut writer = Writer::new(0, 0);
            writer.text(text);
            let message = writer.end();
            assert_eq!(message.len() - HEADER_BYTES, bytes);
            assert_eq!(Fields::new(&message[HEADER_BYTES..]).text("text"), Ok(text));
        }
    }

    #[test]
    fn parameters_are_decoded_with_both_count_widths() {
        let mut short = vec![6, 1, 2, 3, 4, 5, 11, 0];
        let mut long = vec![6, 0, 0, 0, 1, 2, 3, 4, 5, 11, 0, 0, 0, 0, 0, 0];
        for bytes in [&mut short, &mut long] {
            bytes.extend((-3_i64).to_le_bytes());
            bytes.extend(0.5_f64.to_le_bytes());
            bytes.extend(b"text\0\0\0\0");
            bytes.extend(3_u64.to_le_bytes());
            bytes.extend([7, 8, 9, 0, 0, 0, 0, 0]);
            bytes.extend(0_u64.to_le_bytes());
            bytes.extend(1_u64.to_le_bytes());
        }
        let expected = vec![
            Value::Integer(-3),
            Value::Real(0.5),
            Value::Text("text".to_owned()),
            Value::Blob(vec![7, 8, 9]),
            Value::Null,
            Value::Integer(1),
        ];
        assert_eq!(
            Fields::new(&short).parameters(CountWidth::Byte),
            Ok(expected.clone())
        );
        assert_eq!(
            Fields::new(&long).parameters(CountWidth::Word),
            Ok(expected)
        );
        for none in [&[][..], &[0; 8]] {
            assert_eq!(Fields::new(none).parameters(CountWidth::Byte), Ok(vec![]));
        }
    }

    #[test]
    fn truncated_message_error_names_the_field() {
        let cut = Err(Malformed::Truncated("parameters"));
        assert_eq!(
            Fields::new(&[3, 1, 1, 1, 0, 0, 0, 0, 1]).parameters(CountWidth::Byte),
            cut
        );
        assert_eq!(Fields::new(&[255; 8]).parameters(CountWidth::Word), cut);
        let mut long = vec![1, 4, 0, 0, 0, 0, 0, 0];
        long.extend([255; 8]);
        assert_eq!(
            Fields::new(&long).parameters(CountWidth::Byte),
            Err(Malformed::Truncated("parameter"))
        );
        assert_eq!(
            Fields::new(b"no end!!").text("name"),
            Err(Malformed::Truncated("name"))
        );
        let unix_time = [1, 9, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(
            Fields::new(&unix_time).parameters(CountWidth::Byte),
            Err(Malformed::Type(9))
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
            for count_width in [CountWidth::Byte, CountWidth::Word] {
                if let Ok(values) = Fields::new(&bytes).parameters(count_width) {
                    prop_assert!(values.len() <= bytes.len());
                }
            }
            let mut fields = Fields::new(&bytes);
            while let (false, Ok(_)) = (fields.is_empty(), fields.text("text")) {}
        }

        #[test]
        fn header_round_trips(words in any::<u32>(), kind in any::<u8>(), schema in any::<u8>()) {
            let header = Header { body_bytes: u64::from(words) * 8, kind, schema };
            prop_assert_eq!(header.encode().map(Header::read), Some(header));
        }
    }
}
