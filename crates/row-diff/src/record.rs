//! Varints and records.

use crate::error::{Result, corrupt};
use sqlrep_changes::Value;

/// The text encoding of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

/// Removes a varint from the start of `bytes`.
#[inline]
pub(crate) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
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

/// Decodes the first `fields_max` fields of a record, or all of them if it has fewer.
pub(crate) fn decode(record: &[u8], fields_max: usize, encoding: Encoding) -> Result<Vec<Value>> {
    try_decode(record, fields_max, encoding).ok_or_else(|| corrupt("a record is malformed"))
}

fn try_decode(record: &[u8], fields_max: usize, encoding: Encoding) -> Option<Vec<Value>> {
    let mut rest = record;
    let header_bytes = usize::try_from(take_varint(&mut rest)?).ok()?;
    let mut types = record.get(record.len() - rest.len()..header_bytes)?;
    let mut body = &record[header_bytes..];
    let mut values = Vec::with_capacity(fields_max);
    while !types.is_empty() && values.len() < fields_max {
        values.push(take_value(take_varint(&mut types)?, &mut body, encoding)?);
    }
    Some(values)
}

/// Decodes the start of a record that consists of a value and a blob. Returns the value, and the
/// offset and length of the blob.
pub(crate) fn decode_until_blob(start: &[u8], encoding: Encoding) -> Option<(Value, usize, usize)> {
    let mut rest = start;
    let header_bytes = usize::try_from(take_varint(&mut rest)?).ok()?;
    let (first, second) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
    if start.len() - rest.len() != header_bytes || second % 2 != 0 {
        return None;
    }
    let length = usize::try_from(second.checked_sub(12)? / 2).ok()?;
    let value = take_value(first, &mut rest, encoding)?;
    Some((value, start.len() - rest.len(), length))
}

pub(crate) fn take_value(serial_type: u64, body: &mut &[u8], encoding: Encoding) -> Option<Value> {
    let mut take = |length: u64| body.split_off(..usize::try_from(length).ok()?);
    Some(match serial_type {
        0 => Value::Null,
        1..=4 => integer(take(serial_type)?),
        5 => integer(take(6)?),
        6 => integer(take(8)?),
        7 => match f64::from_be_bytes(*take(8)?.first_chunk()?) {
            number if number.is_nan() => Value::Null,
            number => Value::Real(number),
        },
        8 => Value::Integer(0),
        9 => Value::Integer(1),
        10 | 11 => return None,
        _ => {
            let bytes = take((serial_type - 12) / 2)?;
            match (serial_type % 2, encoding) {
                (0, _) => Value::Blob(bytes.to_vec()),
                (_, Encoding::Utf8) => Value::Text(bytes.to_vec()),
                (_, Encoding::Utf16Le) => Value::Text(to_utf8(bytes, u16::from_le_bytes)),
                (_, Encoding::Utf16Be) => Value::Text(to_utf8(bytes, u16::from_be_bytes)),
            }
        }
    })
}

fn integer(bytes: &[u8]) -> Value {
    let sign = -i64::from(bytes[0] >> 7);
    let append = |number: i64, byte: &u8| number << 8 | i64::from(*byte);
    Value::Integer(bytes.iter().fold(sign, append))
}

/// Converts UTF-16 with the result that SQLite gives for invalid text: any surrogate forms a pair
/// with the next code unit, a final surrogate is encoded by itself, and an odd byte is dropped.
fn to_utf8(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u8> {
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
