//! The built-in extensions: the REGEXP operator, and vector search by sqlite-vec.
//!
//! They are added to each connection separately, so that an embedding application's own connections
//! are unaffected. Their results and error messages are replicated state in statement mode.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `regexp` | the REGEXP operator |
//! | `library` | access to sqlite-vec's code |
//! | `vector_input` | rejecting input that sqlite-vec would handle differently on each node |
//! | `vector_functions` | the `vec_*()` functions |
//! | `vector_tables` | the `vec0` and `vec_each` modules |
//! | `vector_arguments` | the arguments and failures of those modules' methods |
//! | `vector_plan` | choosing the conditions that a search applies |
//! | `vector_program` | rejecting a filter that SQLite would apply after a search |
//! | `bytecode` | listing the programs of the running statements |
//! | `vector_search` | running a search |
//! | `vector_filters` | comparing metadata in sqlite-vec as a scan does |
//! | `vector_query` | running a search whose filters sqlite-vec can't apply |

mod bytecode;
mod library;
mod regexp;
#[cfg(test)]
mod tests;
mod vector_arguments;
mod vector_filters;
mod vector_functions;
mod vector_input;
mod vector_plan;
mod vector_program;
mod vector_query;
mod vector_search;
mod vector_tables;

use library::sql_error;
pub use library::with_bound_value;
use rusqlite::{Connection, Result};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

/// The names of the built-in extensions.
pub const BUILT_IN_EXTENSIONS: [&str; 2] = ["regexp", "sqlite-vec"];

/// The part of the built-in extensions that a connection has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BuiltIns {
    /// Nothing, for log entries that predate the extensions.
    None,
    /// Everything whose result is the same on every node. The rest fails with an error.
    Deterministic,
    /// Everything.
    All,
    /// Like `Deterministic`, with REGEXP as in version 7 of the execution rules.
    DeterministicV7,
    /// Like `Deterministic`, but a table can store NaN, as in versions 8 and 9 of the rules.
    DeterministicV8,
}

/// Adds the math functions, REGEXP and sqlite-vec to a connection that this crate did not open.
/// Call this before the connection reads the schema.
///
/// # Errors
///
/// Returns SQLite's error, for example if a statement is running on the connection.
pub fn add_built_in_extensions(sqlite: &Connection) -> Result<()> {
    crate::add_math_functions(sqlite)?;
    install(sqlite, BuiltIns::All, &Arc::default())
}

/// Returns the number of arguments of the function `name`, if a built-in extension defines it.
#[must_use]
pub fn built_in_argument_count(name: &str) -> Option<u8> {
    match name.eq_ignore_ascii_case(regexp::NAME) {
        true => Some(2),
        false => vector_functions::argument_count(name),
    }
}

/// Registers the extensions. `partial_write` is set when a failed statement leaves part of a row.
pub(crate) fn install(
    sqlite: &Connection,
    built_ins: BuiltIns,
    partial_write: &Arc<AtomicBool>,
) -> Result<()> {
    if built_ins == BuiltIns::None {
        return Ok(());
    }
    let deterministic = built_ins != BuiltIns::All;
    let version = match built_ins {
        BuiltIns::DeterministicV7 => regexp::Version::V7,
        _ => regexp::Version::V8,
    };
    regexp::install(sqlite, version)?;
    vector_functions::install(sqlite, deterministic)?;
    let stores_nan = matches!(
        built_ins,
        BuiltIns::DeterministicV7 | BuiltIns::DeterministicV8
    );
    vector_tables::install(sqlite, deterministic, stores_nan, partial_write)
}

/// Samples what depends on the build: the Unicode version (digits from versions 16 and 17),
/// sqlite-vec's version and SIMD options, and the C library's rounding of decimal numbers.
const PROBE: &str = r"
    SELECT concat_ws(' ', char(0x10D40) REGEXP '\d', char(0x11DE0) REGEXP '\d', vec_version(),
        vec_debug() REGEXP 'avx|neon',
        hex(vec_f32('[0.1, 1.00000005960464488641292746251565, 1e-45]')))";

/// The result of [`PROBE`] in a default build.
const PROBE_EXPECTED: &str = "1 0 v0.1.9 0 CDCCCC3D0000803F01000000";

/// Returns sample results of the extensions if they differ from those of a default build.
pub(crate) fn deviation() -> Option<&'static str> {
    static FOUND: OnceLock<String> = OnceLock::new();
    let probe = || {
        let sqlite = Connection::open_in_memory()?;
        add_built_in_extensions(&sqlite)?;
        sqlite.query_row(PROBE, [], |row| row.get(0))
    };
    let found = FOUND.get_or_init(|| probe().unwrap_or_else(|error| error.to_string()));
    (found != PROBE_EXPECTED).then_some(found)
}
