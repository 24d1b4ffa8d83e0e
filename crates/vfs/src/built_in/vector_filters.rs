//! Rewrites a comparison with a metadata column, so that a search selects the rows that a scan
//! would.
//!
//! sqlite-vec casts the operand to the column's type, whereas a scan compares without a conversion,
//! because the columns have no affinity. It also takes a long text for equal to any operand that
//! begins with it, which gives `>=` and `<` the wrong result.

use super::vector_arguments::Constant;
use super::vector_input::MetadataType;
use rusqlite::types::ValueRef;

// The operators in a plan.
const EQUAL: u8 = b'a';
pub(super) const GREATER: u8 = b'b';
const AT_MOST: u8 = b'c';
const LESS: u8 = b'd';
pub(super) const AT_LEAST: u8 = b'e';
const NOT_EQUAL: u8 = b'f';
pub(super) const IN: u8 = b'g';

/// 2 to the power of 63, which is the first number above all integers.
const INTEGERS_END: f64 = 9_223_372_036_854_775_808.0;

/// The filter that sqlite-vec has to apply in place of a comparison.
pub(super) enum Filter {
    Unchanged,
    /// Another operator and operand.
    Replaced(u8, Constant),
    AllRows,
    NoRows,
}

impl Filter {
    fn all_rows_if(condition: bool) -> Self {
        match condition {
            true => Self::AllRows,
            false => Self::NoRows,
        }
    }
}

/// Returns the message for a filter that only a scan can apply.
pub(super) fn unsupported(what: &str) -> String {
    format!(
        "a vec0 search can't {what}; select the rows with a subquery, as in \
         `AND id IN (SELECT id FROM embeddings WHERE ...)`"
    )
}

/// Translates the comparison of a column with `operand`.
pub(super) fn translate(
    column: MetadataType,
    operator: u8,
    operand: ValueRef<'_>,
) -> Result<Filter, String> {
    use MetadataType::{Boolean, Float, Integer, Text};
    match (column, operand) {
        (_, ValueRef::Null) => Ok(Filter::NoRows),
        (Text, ValueRef::Text(text)) => compare_text(operator, text),
        (Integer, ValueRef::Integer(_)) | (Float, ValueRef::Real(_)) => Ok(Filter::Unchanged),
        (Integer, ValueRef::Real(real)) => Ok(compare_integers(operator, real)),
        (Float, ValueRef::Integer(integer)) if is_exact_as_float(integer) => Ok(Filter::Unchanged),
        (Float, ValueRef::Integer(_)) => Err(unsupported(
            "compare a float column with an integer that no float equals",
        )),
        (Boolean, ValueRef::Integer(0 | 1) | ValueRef::Real(0.0 | 1.0)) => Ok(Filter::Unchanged),
        // sqlite-vec allows only `=` and `!=` on a boolean.
        (Boolean, ValueRef::Integer(_) | ValueRef::Real(_)) => {
            Ok(Filter::all_rows_if(operator == NOT_EQUAL))
        }
        _ => Err(mismatch(column, operand)),
    }
}

/// Checks the operand of a comparison with a partition key, which SQLite evaluates itself.
pub(super) fn check_type(key: MetadataType, operand: ValueRef<'_>) -> Result<(), String> {
    match (key, operand) {
        (_, ValueRef::Null)
        | (MetadataType::Text, ValueRef::Text(_))
        | (MetadataType::Integer, ValueRef::Integer(_) | ValueRef::Real(_)) => Ok(()),
        _ => Err(mismatch(key, operand)),
    }
}

/// The result of a scan depends on the affinity of the operand, which a table doesn't learn.
fn mismatch(column: MetadataType, operand: ValueRef<'_>) -> String {
    format!(
        "a vec0 search can't compare a column of type {column:?} with a value of type {}; CAST \
         the value to the column's type",
        operand.data_type()
    )
}

/// Checks an element of an IN list, which can't be rewritten.
pub(super) fn check_element(column: MetadataType, element: ValueRef<'_>) -> Result<(), String> {
    match translate(column, EQUAL, element)? {
        Filter::Unchanged => Ok(()),
        _ => Err(unsupported(
            "use an IN list with NULL or another value that the column can't store",
        )),
    }
}

#[allow(clippy::cast_possible_truncation, reason = "the float is whole")]
fn is_exact_as_float(integer: i64) -> bool {
    integer as f64 as i128 == i128::from(integer)
}

#[allow(clippy::cast_possible_truncation, reason = "the range is checked")]
fn compare_integers(operator: u8, real: f64) -> Filter {
    let is_in_range = (-INTEGERS_END..INTEGERS_END).contains(&real);
    let floor = Constant::Integer(real.floor() as i64);
    match operator {
        _ if is_in_range && real.fract() == 0.0 => Filter::Unchanged,
        GREATER | AT_LEAST if is_in_range => Filter::Replaced(GREATER, floor),
        GREATER | AT_LEAST => Filter::all_rows_if(real < 0.0),
        LESS | AT_MOST if is_in_range => Filter::Replaced(AT_MOST, floor),
        LESS | AT_MOST => Filter::all_rows_if(real > 0.0),
        _ => Filter::all_rows_if(operator == NOT_EQUAL),
    }
}

fn compare_text(operator: u8, text: &[u8]) -> Result<Filter, String> {
    if text.contains(&0) {
        return Err(unsupported("compare with text that contains NUL"));
    }
    let Some((last, start)) = text.split_last() else {
        return Ok(Filter::Unchanged);
    };
    // UTF-8 never contains the byte 0xFF, so no text lies between this and the operand.
    let just_below = || Constant::Text([start, &[last - 1, 0xFF]].concat());
    Ok(match operator {
        AT_LEAST => Filter::Replaced(GREATER, just_below()),
        LESS => Filter::Replaced(AT_MOST, just_below()),
        _ => Filter::Unchanged,
    })
}
