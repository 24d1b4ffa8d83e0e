//! Translates a comparison to a filter with which sqlite-vec selects the rows that a scan would.
//!
//! sqlite-vec casts the operand to the column's type, whereas a scan compares without a conversion,
//! because the columns have no affinity. It also takes a long text for equal to any operand that
//! begins with it, which gives `>=` and `<` the wrong result.

use super::vector_arguments::Constant;
use super::vector_input::{Kind, ValueType};
use super::vector_plan::Operator::{self, AtLeast, AtMost, Greater, Less, NotEqual};
use rusqlite::types::ValueRef;

/// 2 to the power of 63, which is the first number above all integers.
const INTEGERS_END: f64 = 9_223_372_036_854_775_808.0;

/// The filter that sqlite-vec has to apply in place of a comparison.
pub(super) enum Filter {
    Unchanged,
    /// Another operator and operand.
    Replaced(Operator, Constant),
    AllRows,
    NoRows,
    /// sqlite-vec has no such filter.
    Unsupported,
}

impl Filter {
    fn all_rows_if(condition: bool) -> Self {
        match condition {
            true => Self::AllRows,
            false => Self::NoRows,
        }
    }
}

/// Translates the comparison of a column with `operand`.
pub(super) fn translate(
    column: Kind,
    operator: Operator,
    operand: ValueRef<'_>,
) -> Result<Filter, String> {
    use ValueType::{Boolean, Float, Integer, Text};
    let value_type = column.value_type();
    let number = match (value_type, operand) {
        (_, ValueRef::Null) => return Ok(Filter::NoRows),
        (Text, ValueRef::Text(_)) => 0.0,
        (Boolean | Integer | Float, ValueRef::Integer(integer)) => integer as f64,
        (Boolean | Integer | Float, ValueRef::Real(real)) => real,
        // The result of a scan depends on the affinity of the operand, which a table doesn't learn.
        _ => {
            return Err(format!(
                "a vec0 search can't compare a column of type {value_type:?} with a value of type \
                 {}; CAST the value to the column's type",
                operand.data_type()
            ));
        }
    };
    Ok(match (column, operand) {
        (Kind::Distance, _) => compare_distance(operator, number),
        // sqlite-vec leaves this comparison to SQLite.
        (Kind::Partition(..), _) => Filter::Unchanged,
        (Kind::Metadata(_, Text), ValueRef::Text(text)) => compare_text(operator, text),
        (Kind::Metadata(_, Integer), ValueRef::Real(real)) => compare_integers(operator, real),
        (Kind::Metadata(_, Float), ValueRef::Integer(integer)) if !is_exact_as_float(integer) => {
            Filter::Unsupported
        }
        (Kind::Metadata(_, Boolean), _) if operator.is_range() => Filter::Unsupported,
        (Kind::Metadata(_, Boolean), _) if number != 0.0 && number != 1.0 => {
            Filter::all_rows_if(operator == NotEqual)
        }
        (Kind::Metadata(..), _) => Filter::Unchanged,
        _ => Filter::Unsupported,
    })
}

#[allow(clippy::cast_possible_truncation, reason = "the float is whole")]
fn is_exact_as_float(integer: i64) -> bool {
    integer as f64 as i128 == i128::from(integer)
}

/// Returns a filter with `>` or `<=` whose operand is a 32-bit float, as each distance is.
#[allow(clippy::cast_possible_truncation, reason = "the rounding is checked")]
fn compare_distance(operator: Operator, real: f64) -> Filter {
    let nearest = real as f32;
    let is_too_high = match operator {
        AtLeast | Less => f64::from(nearest) >= real,
        _ => f64::from(nearest) > real,
    };
    let bound = match is_too_high {
        true => Constant::Real(nearest.next_down().into()),
        false => Constant::Real(nearest.into()),
    };
    match operator {
        Greater | AtLeast => Filter::Replaced(Greater, bound),
        _ => Filter::Replaced(AtMost, bound),
    }
}

#[allow(clippy::cast_possible_truncation, reason = "the range is checked")]
fn compare_integers(operator: Operator, real: f64) -> Filter {
    let is_in_range = (-INTEGERS_END..INTEGERS_END).contains(&real);
    let floor = Constant::Integer(real.floor() as i64);
    match operator {
        _ if is_in_range && real.fract() == 0.0 => Filter::Unchanged,
        Greater | AtLeast if is_in_range => Filter::Replaced(Greater, floor),
        Greater | AtLeast => Filter::all_rows_if(real < 0.0),
        Less | AtMost if is_in_range => Filter::Replaced(AtMost, floor),
        Less | AtMost => Filter::all_rows_if(real > 0.0),
        _ => Filter::all_rows_if(operator == NotEqual),
    }
}

fn compare_text(operator: Operator, text: &[u8]) -> Filter {
    if text.contains(&0) {
        return Filter::Unsupported;
    }
    let Some((last, start)) = text.split_last() else {
        return Filter::Unchanged;
    };
    // UTF-8 never contains the byte 0xFF, so no text lies between this and the operand.
    let just_below = || Constant::Text([start, &[last - 1, 0xFF]].concat());
    match operator {
        AtLeast => Filter::Replaced(Greater, just_below()),
        Less => Filter::Replaced(AtMost, just_below()),
        _ => Filter::Unchanged,
    }
}
