//! Decodes records into the values of events.

use crate::error::{Result, corrupt};
use sqlrep_changes::Value;
use sqlrep_file_format::record::{Encoding, Field, split, stored_bytes, take_field, take_varint};

/// Decodes the first `fields_max` fields of a record, or all of them if it has fewer.
pub(crate) fn decode(record: &[u8], fields_max: usize, encoding: Encoding) -> Result<Vec<Value>> {
    try_decode(record, fields_max, encoding).ok_or_else(|| corrupt("a record is malformed"))
}

fn try_decode(record: &[u8], fields_max: usize, encoding: Encoding) -> Option<Vec<Value>> {
    let (mut types, mut body) = split(record)?;
    let mut values = Vec::with_capacity(fields_max);
    while !types.is_empty() && values.len() < fields_max {
        values.push(take_value(take_varint(&mut types)?, &mut body, encoding)?);
    }
    Some(values)
}

/// Decodes the start of a record that consists of a value and a blob. Returns the value, and the
/// offset and length of the blob.
pub(crate) fn decode_until_blob(start: &[u8], encoding: Encoding) -> Option<(Value, usize, usize)> {
    let (mut types, mut body) = split(start)?;
    let (first, second) = (take_varint(&mut types)?, take_varint(&mut types)?);
    if !types.is_empty() || second < 12 || second % 2 != 0 {
        return None;
    }
    let value = take_value(first, &mut body, encoding)?;
    Some((value, start.len() - body.len(), stored_bytes(second)?))
}

pub(crate) fn take_value(serial_type: u64, body: &mut &[u8], encoding: Encoding) -> Option<Value> {
    Some(match take_field(serial_type, body)? {
        Field::Null => Value::Null,
        Field::Integer(number) => Value::Integer(number),
        Field::Real(number) => Value::Real(number),
        Field::Text(text) => Value::Text(encoding.to_utf8(text)),
        Field::Blob(bytes) => Value::Blob(bytes.to_vec()),
    })
}
