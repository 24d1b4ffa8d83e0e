//! SQLite's math functions (<https://sqlite.org/lang_mathfunc.html>), which the bundled SQLite
//! lacks.
//!
//! Arguments are converted by SQLite's own API, so they behave as in SQLite: numeric text counts as
//! a number, and any other argument or an undefined result gives NULL.
//!
//! The results come from the `libm` crate, which computes the same values on every processor,
//! whereas C libraries differ in the last bit. Results are stored in replicated databases, so the
//! version of `libm` is pinned and a test checks that [`probe`] does not change. A connection can
//! be [switched](crate::Connection::set_host_math) to the host's C library, which stock SQLite
//! uses.
//!
//! This module needs unsafe code because rusqlite does not expose SQLite's numeric conversions.

use rusqlite::{Connection, Error, Result, ffi};
use std::f64::consts::PI;
use std::ffi::{CStr, c_int, c_void};
use std::panic::catch_unwind;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use xxhash_rust::xxh3::Xxh3;

/// The C library functions that SQLite's built-in math functions call.
mod host {
    // SAFETY: these are standard C functions on doubles, and they access no memory of this program.
    unsafe extern "C" {
        pub(super) safe fn acos(x: f64) -> f64;
        pub(super) safe fn acosh(x: f64) -> f64;
        pub(super) safe fn asin(x: f64) -> f64;
        pub(super) safe fn asinh(x: f64) -> f64;
        pub(super) safe fn atan(x: f64) -> f64;
        pub(super) safe fn atan2(y: f64, x: f64) -> f64;
        pub(super) safe fn atanh(x: f64) -> f64;
        pub(super) safe fn cos(x: f64) -> f64;
        pub(super) safe fn cosh(x: f64) -> f64;
        pub(super) safe fn exp(x: f64) -> f64;
        pub(super) safe fn log(x: f64) -> f64;
        pub(super) safe fn log10(x: f64) -> f64;
        pub(super) safe fn log2(x: f64) -> f64;
        pub(super) safe fn pow(x: f64, y: f64) -> f64;
        pub(super) safe fn sin(x: f64) -> f64;
        pub(super) safe fn sinh(x: f64) -> f64;
        pub(super) safe fn tan(x: f64) -> f64;
        pub(super) safe fn tanh(x: f64) -> f64;
    }
}

type One = fn(f64) -> f64;
type Two = fn(f64, f64) -> f64;

/// The implementation of a function.
#[derive(Clone, Copy)]
enum Implementation {
    Pi,
    /// A rounding function. An integer argument is returned unchanged.
    Round(One),
    /// A function whose result is exact or correctly rounded, and thus the same on every host.
    One(One),
    Two(Two),
    /// A function with two implementations: `libm`'s and the C library's.
    EitherOne(One, One),
    EitherTwo(Two, Two),
    /// A logarithm with two implementations. It is undefined for arguments that are not positive.
    Log(One, One),
    /// `log(B, X)`.
    LogOf,
}

struct Function {
    name: &'static CStr,
    arguments: c_int,
    implementation: Implementation,
}

const fn function(
    name: &'static CStr,
    arguments: c_int,
    implementation: Implementation,
) -> Function {
    Function {
        name,
        arguments,
        implementation,
    }
}

/// All functions that SQLITE_ENABLE_MATH_FUNCTIONS adds.
static FUNCTIONS: [Function; 30] = [
    function(
        c"acos",
        1,
        Implementation::EitherOne(libm::acos, |x| host::acos(x)),
    ),
    function(
        c"acosh",
        1,
        Implementation::EitherOne(libm::acosh, |x| host::acosh(x)),
    ),
    function(
        c"asin",
        1,
        Implementation::EitherOne(libm::asin, |x| host::asin(x)),
    ),
    function(
        c"asinh",
        1,
        Implementation::EitherOne(libm::asinh, |x| host::asinh(x)),
    ),
    function(
        c"atan",
        1,
        Implementation::EitherOne(libm::atan, |x| host::atan(x)),
    ),
    function(
        c"atan2",
        2,
        Implementation::EitherTwo(libm::atan2, |y, x| host::atan2(y, x)),
    ),
    function(
        c"atanh",
        1,
        Implementation::EitherOne(libm::atanh, |x| host::atanh(x)),
    ),
    function(c"ceil", 1, Implementation::Round(libm::ceil)),
    function(c"ceiling", 1, Implementation::Round(libm::ceil)),
    function(
        c"cos",
        1,
        Implementation::EitherOne(libm::cos, |x| host::cos(x)),
    ),
    function(
        c"cosh",
        1,
        Implementation::EitherOne(libm::cosh, |x| host::cosh(x)),
    ),
    function(c"degrees", 1, Implementation::One(|x| x * (180.0 / PI))),
    function(
        c"exp",
        1,
        Implementation::EitherOne(libm::exp, |x| host::exp(x)),
    ),
    function(c"floor", 1, Implementation::Round(libm::floor)),
    function(c"ln", 1, Implementation::Log(libm::log, |x| host::log(x))),
    function(
        c"log",
        1,
        Implementation::Log(libm::log10, |x| host::log10(x)),
    ),
    function(c"log", 2, Implementation::LogOf),
    function(
        c"log10",
        1,
        Implementation::Log(libm::log10, |x| host::log10(x)),
    ),
    function(
        c"log2",
        1,
        Implementation::Log(libm::log2, |x| host::log2(x)),
    ),
    function(c"mod", 2, Implementation::Two(libm::fmod)),
    function(c"pi", 0, Implementation::Pi),
    function(
        c"pow",
        2,
        Implementation::EitherTwo(libm::pow, |x, y| host::pow(x, y)),
    ),
    function(
        c"power",
        2,
        Implementation::EitherTwo(libm::pow, |x, y| host::pow(x, y)),
    ),
    function(c"radians", 1, Implementation::One(|x| x * (PI / 180.0))),
    function(
        c"sin",
        1,
        Implementation::EitherOne(libm::sin, |x| host::sin(x)),
    ),
    function(
        c"sinh",
        1,
        Implementation::EitherOne(libm::sinh, |x| host::sinh(x)),
    ),
    function(c"sqrt", 1, Implementation::One(libm::sqrt)),
    function(
        c"tan",
        1,
        Implementation::EitherOne(libm::tan, |x| host::tan(x)),
    ),
    function(
        c"tanh",
        1,
        Implementation::EitherOne(libm::tanh, |x| host::tanh(x)),
    ),
    function(c"trunc", 1, Implementation::Round(libm::trunc)),
];

/// An argument as SQLite converts it.
#[derive(Clone, Copy)]
enum Number {
    Integer(i64),
    Real(f64),
    /// A non-numeric value, with the number that SQLite parses from its prefix.
    Other(f64),
}

impl Number {
    fn real(self) -> Option<f64> {
        match self {
            #[allow(clippy::cast_precision_loss, reason = "SQLite rounds in the same way")]
            Self::Integer(integer) => Some(integer as f64),
            Self::Real(real) => Some(real),
            Self::Other(_) => None,
        }
    }

    /// Converts the value to a real number, even if it is not numeric.
    fn to_real_lossy(self) -> f64 {
        match self {
            Self::Other(real) => real,
            number => number.real().unwrap_or_default(),
        }
    }
}

/// The result of a function. Both `None` and NaN become NULL.
#[derive(Clone, Copy)]
enum MathResult {
    Integer(i64),
    Real(f64),
}

impl Implementation {
    fn evaluate(self, arguments: &[Number], host: bool) -> Option<MathResult> {
        let real = |index: usize| arguments.get(index).copied().and_then(Number::real);
        let either = |portable: One, from_host: One| if host { from_host } else { portable };
        let result = match self {
            Self::Pi => PI,
            Self::Round(call) => match *arguments.first()? {
                Number::Integer(integer) => return Some(MathResult::Integer(integer)),
                number => call(number.real()?),
            },
            Self::One(call) => call(real(0)?),
            Self::Two(call) => call(real(0)?, real(1)?),
            Self::EitherOne(portable, from_host) => either(portable, from_host)(real(0)?),
            Self::EitherTwo(portable, from_host) => {
                let call = if host { from_host } else { portable };
                call(real(0)?, real(1)?)
            }
            Self::Log(portable, from_host) => either(portable, from_host)(positive(real(0)?)?),
            Self::LogOf => {
                let log = either(libm::log, |x| host::log(x));
                let base = positive(log(positive(real(0)?)?))?;
                // SQLite checks only the type of the base.
                log(positive(arguments.get(1)?.to_real_lossy())?) / base
            }
        };
        Some(MathResult::Real(result))
    }
}

fn positive(x: f64) -> Option<f64> {
    (x > 0.0).then_some(x)
}

/// The user data of a function that is registered on a connection.
struct Registered {
    implementation: Implementation,
    host: Arc<AtomicBool>,
}

/// Adds the math functions to a connection that this crate did not open, so that the connection can
/// read databases whose indexes and constraints use them.
///
/// # Errors
///
/// Returns SQLite's error, for example if a statement is running on the connection.
pub fn add_math_functions(sqlite: &Connection) -> Result<()> {
    install(sqlite, &Arc::default())
}

/// Registers all functions on a connection. Each call reads `host` to select the implementation.
pub(crate) fn install(sqlite: &Connection, host: &Arc<AtomicBool>) -> Result<()> {
    FUNCTIONS
        .iter()
        .try_for_each(|function| register(sqlite, function, host.clone()))
}

fn register(sqlite: &Connection, function: &Function, host: Arc<AtomicBool>) -> Result<()> {
    // Like SQLite's own, the functions may be used in indexes, generated columns and constraints.
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS;
    let implementation = function.implementation;
    let registered = Box::into_raw(Box::new(Registered {
        implementation,
        host,
    }));
    // SAFETY: the handle is only used for the call below, while `sqlite` is borrowed.
    let handle = unsafe { sqlite.handle() };
    // SAFETY: the connection is open and the name is NUL-terminated. SQLite calls `x_destroy` on
    // `registered` exactly once, even if registration fails.
    let code = unsafe {
        ffi::sqlite3_create_function_v2(
            handle,
            function.name.as_ptr(),
            function.arguments,
            flags,
            registered.cast::<c_void>(),
            Some(x_function),
            None,
            None,
            Some(x_destroy),
        )
    };
    match code {
        ffi::SQLITE_OK => Ok(()),
        code => Err(Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}

/// # Safety
///
/// `registered` must be the pointer that [`register`] passed to SQLite, and the function must be
/// called only once.
unsafe extern "C" fn x_destroy(registered: *mut c_void) {
    // SAFETY: the pointer came from `Box::into_raw`, and SQLite no longer uses it.
    drop(unsafe { Box::from_raw(registered.cast::<Registered>()) });
}

/// # Safety
///
/// Only SQLite may call this, for a function that [`register`] registered, with `count` arguments.
unsafe extern "C" fn x_function(
    context: *mut ffi::sqlite3_context,
    count: c_int,
    arguments: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: `context` belongs to the current call.
    let registered = unsafe { ffi::sqlite3_user_data(context) }.cast::<Registered>();
    // SAFETY: the user data lives as long as the function is registered, and is only accessed
    // through shared references.
    let registered = unsafe { &*registered };
    let mut numbers = [Number::Other(0.0); 2];
    let count = usize::try_from(count).unwrap_or(0).min(numbers.len());
    if count > 0 {
        // SAFETY: SQLite passes at least `count` values.
        let values = unsafe { slice::from_raw_parts(arguments, count) };
        for (number, value) in numbers.iter_mut().zip(values) {
            // SAFETY: `value` is an argument of the current call.
            *number = unsafe { number_of(*value) };
        }
    }
    let host = registered.host.load(Ordering::Relaxed);
    let result = catch_unwind(|| registered.implementation.evaluate(&numbers[..count], host));
    match result {
        // A function that sets no result returns NULL.
        Ok(None) => {}
        Ok(Some(MathResult::Integer(integer))) => {
            // SAFETY: `context` belongs to the current call.
            unsafe { ffi::sqlite3_result_int64(context, integer) };
        }
        Ok(Some(MathResult::Real(real))) => {
            // SAFETY: `context` belongs to the current call.
            unsafe { ffi::sqlite3_result_double(context, real) };
        }
        Err(_) => {
            // SAFETY: `context` belongs to the current call.
            unsafe { ffi::sqlite3_result_error_code(context, ffi::SQLITE_INTERNAL) };
        }
    }
}

/// # Safety
///
/// `value` must be an argument of the current function call from SQLite.
unsafe fn number_of(value: *mut ffi::sqlite3_value) -> Number {
    // SAFETY: the caller guarantees that `value` is an argument of the current call.
    match unsafe { ffi::sqlite3_value_numeric_type(value) } {
        // SAFETY: `value` is an argument of the current call.
        ffi::SQLITE_INTEGER => Number::Integer(unsafe { ffi::sqlite3_value_int64(value) }),
        // SAFETY: `value` is an argument of the current call.
        ffi::SQLITE_FLOAT => Number::Real(unsafe { ffi::sqlite3_value_double(value) }),
        // SAFETY: `value` is an argument of the current call.
        _ => Number::Other(unsafe { ffi::sqlite3_value_double(value) }),
    }
}

/// Returns a hash of the functions' results for sample inputs. Nodes compare it to detect differing
/// implementations.
pub(crate) fn probe() -> u64 {
    const NUMBERS: [f64; 12] = [
        1e-300, 1e-9, 0.1, 0.5, 0.7, 0.999, 1.1, 2.5, 10.0, 123.456, 7e5, 3e200,
    ];
    let mut hash = Xxh3::new();
    for function in &FUNCTIONS {
        for x in NUMBERS {
            for y in [x, -x, 0.3, 3.0] {
                let arguments = [Number::Real(y), Number::Real(x)];
                let real = match function.implementation.evaluate(&arguments, false) {
                    // The bit pattern of a NaN depends on the processor.
                    Some(MathResult::Real(real)) if !real.is_nan() => real,
                    _ => 0.0,
                };
                hash.update(&real.to_bits().to_le_bytes());
            }
        }
    }
    hash.digest()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusqlite::types::Value;

    fn sqlite(host: bool) -> Connection {
        let sqlite = Connection::open_in_memory().unwrap();
        install(&sqlite, &Arc::new(AtomicBool::new(host))).unwrap();
        sqlite
    }

    #[track_caller]
    fn assert_result(sql: &str, wanted: impl Into<Value>) {
        let wanted = wanted.into();
        for host in [false, true] {
            let result = sqlite(host).query_row(&format!("SELECT {sql}"), [], |row| row.get(0));
            assert_eq!(result, Ok(wanted.clone()), "{sql}");
        }
    }

    /// The expected values are those of SQLite built with SQLITE_ENABLE_MATH_FUNCTIONS.
    #[test]
    fn arguments_are_converted_as_in_sqlite() {
        assert_result("ceil(5)", 5);
        assert_result("ceil('5')", 5);
        assert_result("ceiling(4.2)", 5.0);
        assert_result("floor(-4.2)", -5.0);
        assert_result("trunc(-4.9)", -4.0);
        assert_result("trunc('-4.9 ')", -4.0);
        assert_result("floor(9223372036854775807)", i64::MAX);
        for sql in [
            "ceil('5x')",
            "ceil(x'35')",
            "ceil(NULL)",
            "sqrt(-1)",
            "sqrt('a')",
            "sqrt(x'34')",
            "ln(0)",
            "log(-1)",
            "log2(0.0)",
            "log10('')",
            "log(1, 5)",
            "log(0.5, 5)",
            "log('2x', 8)",
            "log(2, 'x')",
            "log(2, NULL)",
            "log(NULL, 2)",
            "acos(2)",
            "acosh(0)",
            "atanh(2)",
            "mod(5, 0)",
            "mod(NULL, 1)",
            "pow(-8, 1.0 / 3)",
            "pow(2, NULL)",
            "atan2('x', 1)",
        ] {
            assert_result(sql, Value::Null);
        }
        assert_result("sqrt('16')", 4.0);
        assert_result("log(2, '8x')", 3.0);
        assert_result("log(100)", 2.0);
        assert_result("log10(1000)", 3.0);
        assert_result("log2(8)", 3.0);
        assert_result("ln(1)", 0.0);
        assert_result("mod(-7.5, 2)", -1.5);
        assert_result("mod(7, 4)", 3.0);
        assert_result("pow(2, 10)", 1024.0);
        assert_result("power(0, 0)", 1.0);
        assert_result("pow(10, 400)", f64::INFINITY);
        assert_result("exp(0)", 1.0);
        assert_result("pi()", PI);
        assert_result("degrees(pi())", 180.0);
        assert_result("radians(180)", PI);
        assert_result("atan2(0, -1)", PI);
        assert_result(
            "cos(0) + sin(0) + tan(0) + cosh(0) + sinh(0) + tanh(0)",
            2.0,
        );
        assert_result(
            "acos(1) + asin(0) + atan(0) + acosh(1) + asinh(0) + atanh(0)",
            0.0,
        );
    }

    #[test]
    fn schemas_can_use_math_functions() {
        let sqlite = sqlite(false);
        sqlite
            .execute_batch(
                "PRAGMA trusted_schema=OFF;
                 CREATE TABLE t (x CHECK (sqrt(x) < 4), root AS (sqrt(x)) STORED, half GENERATED ALWAYS AS (floor(x / 2.0)));
                 CREATE INDEX i ON t (pow(x, 2));
                 INSERT INTO t (x) VALUES (4), (9);",
            )
            .unwrap();
        let rejected = sqlite.execute("INSERT INTO t (x) VALUES (25)", []);
        assert!(rejected.unwrap_err().to_string().contains("CHECK"));
        let sql = "SELECT root || ' ' || half FROM t INDEXED BY i WHERE pow(x, 2) = 81";
        let row: String = sqlite.query_row(sql, [], |row| row.get(0)).unwrap();
        assert_eq!(row, "3.0 4.0");
    }

    /// The results are stored in replicated databases. A `libm` with different results requires a
    /// new format version, as the switch from the C library's functions did.
    #[test]
    fn results_are_stable() {
        assert_eq!(probe(), 10_390_706_356_128_680_032);
    }
}
