//! Varints and records.

use crate::header::TEXT_ENCODING;
use crate::page::u32_at;

pub const VARINT_BYTES_MAX: usize = 9;

/// A value in a record. Text is in the encoding of its database.
#[derive(Debug, PartialEq)]
pub enum Field<'a> {
    Null,
    Integer(i64),
    Real(f64),
    Text(&'a [u8]),
    Blob(&'a [u8]),
}

/// The text encoding of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// Returns the encoding that a database header declares.
    pub fn of(header: &[u8]) -> Self {
        match u32_at(header, TEXT_ENCODING) & 3 {
            2 => Self::Utf16Le,
            3 => Self::Utf16Be,
            _ => Self::Utf8,
        }
    }

    #[inline]
    pub fn to_utf8(self, text: &[u8]) -> Vec<u8> {
        match self {
            Self::Utf8 => text.to_vec(),
            Self::Utf16Le => from_utf16(text, u16::from_le_bytes),
            Self::Utf16Be => from_utf16(text, u16::from_be_bytes),
        }
    }
}

/// Removes a varint from the start of `bytes`.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        number = number << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(number);
        }
    }
    Some(number << 8 | u64::from(*bytes.split_off_first()?))
}

/// Splits a record into its serial types, which are varints, and its body.
#[inline]
pub fn split(record: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = record;
    let header_bytes = usize::try_from(take_varint(&mut rest)?).ok()?;
    let types = record.get(record.len() - rest.len()..header_bytes)?;
    Some((types, &record[header_bytes..]))
}

/// Returns the size of a field in the body of a record.
#[inline]
pub fn stored_bytes(serial_type: u64) -> Option<usize> {
    let bytes = match serial_type {
        0..=4 => serial_type,
        5 => 6,
        6 | 7 => 8,
        _ => serial_type.saturating_sub(12) / 2,
    };
    bytes.try_into().ok()
}

/// Removes a field from the start of `body`.
#[inline]
pub fn take_field<'a>(serial_type: u64, body: &mut &'a [u8]) -> Option<Field<'a>> {
    let bytes = body.split_off(..stored_bytes(serial_type)?)?;
    let append = |number: i64, byte: &u8| number << 8 | i64::from(*byte);
    Some(match serial_type {
        0 => Field::Null,
        1..=6 => Field::Integer(bytes.iter().fold(-i64::from(bytes[0] >> 7), append)),
        7 => match f64::from_be_bytes(*bytes.first_chunk()?) {
            number if number.is_nan() => Field::Null,
            number => Field::Real(number),
        },
        8 | 9 => Field::Integer((serial_type == 9).into()),
        10 | 11 => return None,
        _ if serial_type % 2 == 1 => Field::Text(bytes),
        _ => Field::Blob(bytes),
    })
}

/// Converts UTF-16 with the result that SQLite gives for invalid text: any surrogate forms a pair
/// with the next code unit, a final surrogate is encoded by itself, and an odd byte is dropped.
fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u8> {
    let mut units = bytes
        .as_chunks()
        .0
        .iter()
        .map(|pair| u32::from(unit(*pair)));
    let mut text = Vec::with_capacity(bytes.len());
    while let Some(mut code) = units.next() {
        if (0xd800..0xe000).contains(&code)
            && let Some(low) = units.next()
        {
            code = 0x10000 + ((code & 0x3ff) << 10) + (low & 0x3ff);
        }
        if let Ok(ascii @ ..0x80) = u8::try_from(code) {
            text.push(ascii);
        } else if let Some(character) = char::from_u32(code) {
            text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        } else {
            let continuation = |bits: u32| 0x80 | (bits & 0x3f).to_le_bytes()[0];
            text.extend([0xed, continuation(code >> 6), continuation(code)]);
        }
    }
    text
}
