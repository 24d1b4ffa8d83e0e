//! The `vec_*()` functions. They check their arguments and call sqlite-vec.
//!
//! Three functions sum products of floats. A C compiler fuses the multiplication and the addition
//! on some processors, which changes the rounding, so these sums are computed here. The results are
//! those of sqlite-vec on x86-64, except that every computed NaN has the same bits.

use super::vector_input::check_vector;
use super::{library, sql_error};
use crate::meter::read_value;
use rusqlite::functions::{Context, FunctionFlags, SubType};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Result};
use std::ffi::c_uint;

// The subtypes with which sqlite-vec marks the type of a value.
const JSON: c_uint = 74;
const FLOAT32: c_uint = 223;
const BIT: c_uint = 224;
const INT8: c_uint = 225;

/// The quiet NaN without a sign. Processors differ in the NaN that an operation produces.
const NAN_BITS: u32 = 0x7fc0_0000;

/// What a function returns.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    /// A value without a subtype.
    Plain,
    Subtype(c_uint),
    /// Elements of the first argument.
    Copied,
    /// A new vector with the type of the first argument.
    Computed,
}

/// The name, the number of arguments and the output of each function.
const FUNCTIONS: [(&str, u8, Output); 18] = [
    ("vec_add", 2, Output::Computed),
    ("vec_bit", 1, Output::Subtype(BIT)),
    ("vec_debug", 0, Output::Plain),
    ("vec_distance_cosine", 2, Output::Plain),
    ("vec_distance_hamming", 2, Output::Plain),
    ("vec_distance_l1", 2, Output::Plain),
    ("vec_distance_l2", 2, Output::Plain),
    ("vec_f32", 1, Output::Subtype(FLOAT32)),
    ("vec_int8", 1, Output::Subtype(INT8)),
    ("vec_length", 1, Output::Plain),
    ("vec_normalize", 1, Output::Computed),
    ("vec_quantize_binary", 1, Output::Subtype(BIT)),
    ("vec_quantize_int8", 2, Output::Subtype(INT8)),
    ("vec_slice", 3, Output::Copied),
    ("vec_sub", 2, Output::Computed),
    ("vec_to_json", 1, Output::Subtype(JSON)),
    ("vec_type", 1, Output::Plain),
    ("vec_version", 0, Output::Plain),
];

struct Argument<'a> {
    value: ValueRef<'a>,
    /// The type that the value has if it is a vector.
    element: c_uint,
}

pub(super) fn argument_count(name: &str) -> Option<u8> {
    let found = FUNCTIONS
        .iter()
        .find(|(own, ..)| own.eq_ignore_ascii_case(name));
    found.map(|(_, count, _)| *count)
}

pub(super) fn install(sqlite: &Connection, deterministic: bool) -> Result<()> {
    for (name, count, output) in FUNCTIONS {
        let mut flags = FunctionFlags::SQLITE_UTF8
            | FunctionFlags::SQLITE_DETERMINISTIC
            | FunctionFlags::SQLITE_INNOCUOUS
            | FunctionFlags::SQLITE_SUBTYPE;
        flags.set(
            FunctionFlags::SQLITE_RESULT_SUBTYPE,
            output != Output::Plain,
        );
        let is_rejected = deterministic && name == "vec_debug";
        sqlite.create_scalar_function(
            name,
            count.into(),
            flags,
            move |context| match is_rejected {
                true => Err(sql_error(
                    "the function vec_debug isn't allowed in a request that writes: its result \
                     differs between nodes",
                )),
                false => call(name, output, context),
            },
        )?;
    }
    Ok(())
}

fn call(name: &str, output: Output, context: &Context<'_>) -> Result<(Value, SubType)> {
    let arguments = (0..context.len()).map(|index| Argument::read(context, index));
    let arguments: Vec<Argument<'_>> = arguments.collect::<Result<_>>()?;
    let mut value = match sum_products(name, &arguments) {
        Some(value) => value,
        None => call_library(name, &arguments)?,
    };
    let subtype = match output {
        Output::Plain => None,
        Output::Subtype(subtype) => Some(subtype),
        Output::Copied | Output::Computed => arguments.first().map(|first| first.element),
    };
    if let (Output::Computed, Some(FLOAT32), Value::Blob(bytes)) = (output, subtype, &mut value) {
        for element in bytes.as_chunks_mut().0 {
            if f32::from_ne_bytes(*element).is_nan() {
                *element = NAN_BITS.to_ne_bytes();
            }
        }
    }
    Ok((value, subtype))
}

fn call_library(name: &str, arguments: &[Argument<'_>]) -> Result<Value> {
    // A parameter has no subtype, so a constructor restores it.
    let parameters = arguments.iter().map(|argument| match argument.element {
        BIT => "vec_bit(?)",
        INT8 => "vec_int8(?)",
        _ => "?",
    });
    let parameters = parameters.collect::<Vec<_>>().join(",");
    let values: Vec<ValueRef<'_>> = arguments.iter().map(|argument| argument.value).collect();
    library::evaluate(&format!("SELECT {name}({parameters})"), &values)
}

/// Computes the functions that sum products of floats. Returns `None` for other functions, for
/// other types of vectors, and for invalid arguments, which sqlite-vec reports.
#[allow(
    clippy::cast_possible_truncation,
    reason = "distances are 32-bit floats"
)]
fn sum_products(name: &str, arguments: &[Argument<'_>]) -> Option<Value> {
    let dot = |a: &[f32], b: &[f32]| a.iter().zip(b).fold(0.0, |sum, (a, b)| sum + a * b);
    let pair = || {
        let (a, b) = (arguments.first()?.floats()?, arguments.get(1)?.floats()?);
        (a.len() == b.len()).then_some((a, b))
    };
    match name {
        "vec_distance_l2" => {
            let (mut a, b) = pair()?;
            a.iter_mut().zip(b).for_each(|(a, b)| *a -= b);
            Some(Value::Real(f32::sqrt(dot(&a, &a)).into()))
        }
        "vec_distance_cosine" => {
            let (a, b) = pair()?;
            let norms = f64::from(dot(&a, &a)).sqrt() * f64::from(dot(&b, &b)).sqrt();
            let distance = 1.0 - f64::from(dot(&a, &b)) / norms;
            Some(Value::Real((distance as f32).into()))
        }
        "vec_normalize" => {
            let a = arguments.first()?.floats()?;
            let norm = f32::sqrt(dot(&a, &a));
            let bytes = a.iter().flat_map(|a| (a / norm).to_ne_bytes());
            Some(Value::Blob(bytes.collect()))
        }
        _ => None,
    }
}

impl<'a> Argument<'a> {
    fn read(context: &'a Context<'_>, index: usize) -> Result<Self> {
        let value = read_value(|| context.get_raw(index))?;
        check_vector(value).map_err(sql_error)?;
        let element = match context.get_subtype(index) {
            subtype @ (BIT | INT8) => subtype,
            _ => FLOAT32,
        };
        Ok(Self { value, element })
    }

    /// Returns the elements if the argument is a valid vector of floats.
    fn floats(&self) -> Option<Vec<f32>> {
        let parsed: Vec<u8>;
        let bytes = match (self.element, self.value) {
            (FLOAT32, ValueRef::Blob(bytes)) => bytes,
            (FLOAT32, text @ ValueRef::Text(_)) => {
                parsed = library::evaluate("SELECT vec_f32(?)", &[text]).ok()?;
                &parsed
            }
            _ => return None,
        };
        match bytes.as_chunks() {
            (elements @ [_, ..], []) => {
                Some(elements.iter().copied().map(f32::from_ne_bytes).collect())
            }
            _ => None,
        }
    }
}
