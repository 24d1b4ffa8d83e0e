//! Application-defined scalar SQL functions and loadable extensions, registered on every connection
//! of a node.
//!
//! In page mode only the leader executes writes ([`Writer::lead`](crate::Writer::lead)), so these
//! functions may be nondeterministic: they can keep state, generate random numbers or read a clock.
//! They are not declared deterministic, so SQLite does not allow them in indexes or generated
//! columns. Statements, triggers, views, defaults and CHECK constraints may call them, regardless
//! of who created the schema object.
//!
//! An error or a panic in a function fails the calling statement and has no other effect.
//!
//! Aggregates, collations and virtual tables require a loadable extension. A running function
//! cannot be interrupted.

use crate::guard::{OUTSIDE_FUNCTIONS, RESERVED};
use crate::panics::panic_text;
use crate::{SqlFailure, Value, classify_error};
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ffi};
use sqlrep_vfs::Library;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

/// Maximum number of function arguments in this build of SQLite.
const ARGUMENTS_MAX: u8 = 127;

/// Maximum length of a function name in bytes (<https://sqlite.org/c3ref/create_function.html>).
const NAME_BYTES_MAX: usize = 255;

type Call = dyn Fn(&[ValueRef<'_>]) -> Result<Value, String> + Send + Sync;

#[derive(Clone)]
struct Function {
    name: String,
    /// Number of arguments. `None` accepts any number.
    arguments: Option<u8>,
    call: Arc<Call>,
}

/// A set of application-defined functions and loadable extensions, empty by default. As in SQLite,
/// a function is identified by its name and its number of arguments.
#[derive(Clone, Default)]
pub struct Functions {
    scalars: Vec<Function>,
    libraries: Vec<Arc<Library>>,
}

impl Functions {
    /// Whether the set contains no functions and no extensions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.scalars.is_empty() && self.libraries.is_empty()
    }

    /// Adds a scalar function. If `arguments` is `None`, the function accepts any number of
    /// arguments. `call` may run concurrently on several threads. If it returns an error, the
    /// statement fails with that message.
    pub fn add(
        &mut self,
        name: impl Into<String>,
        arguments: Option<u8>,
        call: impl Fn(&[Value]) -> Result<Value, String> + Send + Sync + 'static,
    ) {
        self.add_borrowing(name, arguments, move |values| {
            call(&Vec::from_iter(values.iter().copied().map(Value::from)))
        });
    }

    /// Like [`add`](Self::add), but passes the arguments as SQLite has them, including TEXT that
    /// isn't valid UTF-8.
    pub fn add_borrowing(
        &mut self,
        name: impl Into<String>,
        arguments: Option<u8>,
        call: impl Fn(&[ValueRef<'_>]) -> Result<Value, String> + Send + Sync + 'static,
    ) {
        self.scalars.push(Function {
            name: name.into(),
            arguments,
            call: Arc::new(call),
        });
    }

    /// Adds a loadable extension. Extensions are loaded in the order in which they were added, and
    /// before the scalar functions are registered.
    pub fn add_library(&mut self, library: Library) {
        self.libraries.push(Arc::new(library));
    }

    pub(crate) fn has_libraries(&self) -> bool {
        !self.libraries.is_empty()
    }

    /// Returns the name of the first scalar function, or `None` if there is none.
    #[must_use]
    pub fn first(&self) -> Option<&str> {
        self.scalars.first().map(|one| one.name.as_str())
    }

    /// Checks that SQLite would accept every function, that no name is built in or reserved, and
    /// that no function is defined twice.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Function`] for the first invalid function.
    pub fn check(&self) -> Result<(), SqlFailure> {
        let own = built_in().map_err(|error| {
            let (code, message) = classify_error::code_and_message(error);
            SqlFailure::Sqlite { code, message }
        })?;
        for (index, one) in self.scalars.iter().enumerate() {
            let twice = self.scalars[..index].iter().any(|other| other.is(one));
            if let Some(reason) = one.validation_error(&own, twice) {
                let name = one.name.clone();
                return Err(SqlFailure::Function { name, reason });
            }
        }
        Ok(())
    }

    /// Loads all extensions into a connection, and registers all functions with it.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Sqlite`] if SQLite rejects a function, and [`SqlFailure::Connection`] if an
    /// extension fails to initialize.
    pub fn install(&self, sqlite: &Connection) -> Result<(), SqlFailure> {
        for library in &self.libraries {
            let operation = "set up a connection";
            let loaded = library.load_into(sqlite);
            loaded.map_err(|source| SqlFailure::Connection { operation, source })?;
        }
        // SQLite prefers an exact number of arguments, so a built-in extension would hide a
        // function that accepts any number.
        let variadic = self.scalars.iter().filter(|one| one.arguments.is_none());
        let overrides = variadic.filter_map(|one| {
            let arguments = Some(sqlrep_vfs::built_in_argument_count(&one.name)?);
            Some(Function {
                arguments,
                ..one.clone()
            })
        });
        for one in overrides.collect::<Vec<_>>().iter().chain(&self.scalars) {
            one.install(sqlite).map_err(|error| {
                let (code, message) = classify_error::code_and_message(error);
                SqlFailure::Sqlite { code, message }
            })?;
        }
        Ok(())
    }
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.scalars.iter().map(|one| (&one.name, one.arguments));
        f.debug_list()
            .entries(named)
            .entries(&self.libraries)
            .finish()
    }
}

impl Function {
    fn is(&self, other: &Self) -> bool {
        self.name.eq_ignore_ascii_case(&other.name) && self.arguments == other.arguments
    }

    fn validation_error(&self, built_in: &[String], twice: bool) -> Option<String> {
        let lower = self.name.to_ascii_lowercase();
        if lower.is_empty() || lower.len() > NAME_BYTES_MAX || lower.contains('\0') {
            return Some(format!(
                "the name must be 1 to {NAME_BYTES_MAX} bytes long and contain no NUL character"
            ));
        }
        if self.arguments.is_some_and(|count| count > ARGUMENTS_MAX) {
            return Some(format!(
                "a function can take at most {ARGUMENTS_MAX} arguments"
            ));
        }
        if lower.starts_with(RESERVED) {
            return Some(format!(
                "names that begin with {RESERVED} are reserved for the server"
            ));
        }
        let taken = OUTSIDE_FUNCTIONS.contains(&lower.as_str()) || built_in.contains(&lower);
        if taken {
            return Some(
                "SQLite has a built-in function with this name; choose another name".to_owned(),
            );
        }
        twice.then(|| "it is defined twice with the same number of arguments".to_owned())
    }

    fn install(&self, sqlite: &Connection) -> rusqlite::Result<()> {
        // INNOCUOUS lets triggers and views call the function even if `trusted_schema` is off.
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
        let own = self.clone();
        let arguments = self.arguments.map_or(-1, i32::from);
        sqlite.create_scalar_function(self.name.as_str(), arguments, flags, move |context| {
            own.invoke(context)
        })
    }

    fn invoke(&self, context: &Context<'_>) -> rusqlite::Result<Value> {
        let argument = |index| sqlrep_vfs::read_value(|| context.get_raw(index));
        let arguments = (0..context.len()).map(argument);
        let arguments: Vec<ValueRef<'_>> = arguments.collect::<rusqlite::Result<_>>()?;
        // After a panic, the function is responsible for the consistency of its own state.
        let result = catch_unwind(AssertUnwindSafe(|| (self.call)(&arguments)));
        result
            .unwrap_or_else(|panic| {
                let (name, text) = (&self.name, panic_text(&*panic));
                Err(format!("the function {name} panicked: {text}"))
            })
            .map_err(|text| {
                rusqlite::Error::SqliteFailure(ffi::Error::new(ffi::SQLITE_ERROR), Some(text))
            })
    }
}

/// Returns the names of SQLite's built-in functions, in lower case.
fn built_in() -> rusqlite::Result<Vec<String>> {
    let sqlite = Connection::open_in_memory()?;
    sqlrep_vfs::add_math_functions(&sqlite)?;
    let mut names = sqlite.prepare("SELECT DISTINCT lower(name) FROM pragma_function_list")?;
    let names = names.query_map([], |row| row.get(0))?;
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str, arguments: Option<u8>) -> Functions {
        let mut functions = Functions::default();
        functions.add(name, arguments, |_| Ok(Value::Null));
        functions
    }

    #[test]
    fn invalid_functions_are_rejected_by_name() {
        named("mine", Some(127)).check().unwrap();
        let mut both = named("mine", None);
        both.add("mine", Some(2), |_| Ok(Value::Null));
        both.check().unwrap();
        both.add("MINE", Some(2), |_| Ok(Value::Null));
        assert!(both.check().unwrap_err().to_string().contains("twice"));
        for (name, arguments, text) in [
            ("", None, "1 to 255 bytes"),
            ("a\0b", None, "1 to 255 bytes"),
            ("mine", Some(128), "at most 127"),
            ("Sqlrep_mine", None, "server"),
            ("Lower", Some(9), "SQLite has"),
            ("sqrt", Some(1), "SQLite has"),
            ("random", Some(0), "SQLite has"),
            ("readfile", Some(1), "SQLite has"),
        ] {
            let error = named(name, arguments).check().unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
            assert!(error.contains(&format!("{name:?}")), "{error}");
        }
        assert_eq!(named("mine", None).first(), Some("mine"));
        assert_eq!(Functions::default().first(), None);
    }
}
