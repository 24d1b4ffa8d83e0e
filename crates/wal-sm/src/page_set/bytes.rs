//! Variable-length integers (varints) and a bounds-checked byte reader.
//!
//! Varints use LEB128: seven bits per byte, least significant first, with the top bit set in all
//! bytes but the last. Only the shortest form is valid. The other formats use bincode's varints,
//! which take three bytes from 251 upward. LEB128 is shorter here, because offsets within a page
//! are mostly between 128 and 16383.

use crate::PageModeError;
use crate::error::malformed;

pub(crate) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Appends a length or an offset as a varint.
pub(crate) fn put_length(out: &mut Vec<u8>, length: usize) {
    put_varint(
        out,
        u64::try_from(length).expect("a length fits in 64 bits"),
    );
}

/// A cursor over a byte slice.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the unread bytes.
    pub(crate) fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Result<&'a [u8], PageModeError> {
        let (front, rest) = self.rest.split_at_checked(length).ok_or_else(truncated)?;
        self.rest = rest;
        Ok(front)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, PageModeError> {
        let (byte, rest) = self.rest.split_first().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*byte)
    }

    pub(crate) fn fixed(&mut self) -> Result<u64, PageModeError> {
        let (word, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(u64::from_le_bytes(*word))
    }

    pub(crate) fn number(&mut self) -> Result<u64, PageModeError> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits << shift >> shift != bits {
                return Err(malformed("varint exceeds 64 bits"));
            }
            number |= bits << shift;
            if byte == 0 && shift > 0 {
                return Err(malformed("varint is not in its shortest form"));
            }
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(malformed("varint exceeds 64 bits"))
    }

    pub(crate) fn small(&mut self) -> Result<u32, PageModeError> {
        let number = self.number()?;
        u32::try_from(number).map_err(|_| malformed(format!("value {number} exceeds 32 bits")))
    }

    /// Reads a length, which must not exceed `max`.
    pub(crate) fn length(&mut self, max: usize) -> Result<usize, PageModeError> {
        let number = self.number()?;
        let length = usize::try_from(number).ok().filter(|it| *it <= max);
        length.ok_or_else(|| malformed(format!("length {number} exceeds the limit of {max}")))
    }
}

#[cold]
fn truncated() -> PageModeError {
    malformed("unexpected end of input")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn invalid_varints_are_rejected() {
        for bad in [
            &[0x80, 0][..],
            &[0xff; 10],
            &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2],
            &[0x80],
            &[],
        ] {
            assert!(Reader::new(bad).number().is_err(), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn varints_round_trip(number: u64, shift in 0..64) {
            let number = number >> shift;
            let mut out = Vec::new();
            put_varint(&mut out, number);
            let mut reader = Reader::new(&out);
            prop_assert_eq!(reader.number().unwrap(), number);
            prop_assert!(reader.rest().is_empty());
        }
    }
}
