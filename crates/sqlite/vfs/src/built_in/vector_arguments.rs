//! The values that SQLite passes to the methods of a virtual table, and the failures of those
//! methods.

use rusqlite::Connection;
use rusqlite::ffi::{self, sqlite3_value};
use rusqlite::types::ValueRef;
use std::ffi::{CString, c_char, c_int};
use std::{ptr, slice};

/// The reason why a method failed.
pub(super) enum Failure {
    /// sqlite-vec returned this code, and may have left a message in its table.
    Library(c_int),
    /// A guard rejected the call. The message is replicated state, and must never be reworded.
    Rejected(String),
}

impl From<rusqlite::Error> for Failure {
    /// Converts the failure of a guard's own query.
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_error().map(|error| error.extended_code.get()) {
            None | Some(ffi::SQLITE_ERROR) => Self::Rejected(error.to_string()),
            Some(code) => Self::Library(code),
        }
    }
}

/// Copies `text` to memory that SQLite frees. Returns null if that fails.
pub(super) fn sqlite_string(text: String) -> *mut c_char {
    let text = CString::new(text).unwrap_or_default();
    // SAFETY: the format takes one NUL-terminated string.
    unsafe { ffi::sqlite3_mprintf(c"%s".as_ptr(), text.as_ptr()) }
}

/// # Safety
///
/// `first` points to `count` elements that outlive `'a`, unless `count` is zero.
pub(super) unsafe fn array<'a, T>(first: *const T, count: c_int) -> &'a [T] {
    match usize::try_from(count) {
        // SAFETY: the caller guarantees it.
        Ok(count @ 1..) => unsafe { slice::from_raw_parts(first, count) },
        _ => &[],
    }
}

/// An argument of the running method.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub(super) struct Argument(*mut sqlite3_value);

impl Argument {
    pub(super) fn kind(self) -> c_int {
        // SAFETY: the value is valid while the method runs.
        unsafe { ffi::sqlite3_value_type(self.0) }
    }

    /// Applies numeric affinity, and returns the value if it equals an integer.
    #[allow(clippy::cast_precision_loss, reason = "a whole real converts exactly")]
    pub(super) fn to_integer(self) -> Option<i64> {
        // SAFETY: the value is valid while the method runs.
        let kind = unsafe { ffi::sqlite3_value_numeric_type(self.0) };
        let integer = self.integer();
        let is_whole = kind == ffi::SQLITE_FLOAT && self.real() == integer as f64;
        (kind == ffi::SQLITE_INTEGER || is_whole).then_some(integer)
    }

    /// Casts the value to an integer.
    pub(super) fn integer(self) -> i64 {
        // SAFETY: the value is valid while the method runs.
        unsafe { ffi::sqlite3_value_int64(self.0) }
    }

    fn real(self) -> f64 {
        // SAFETY: the value is valid while the method runs.
        unsafe { ffi::sqlite3_value_double(self.0) }
    }

    /// Passes the value to `check`, whose error rejects the call.
    pub(super) fn check<T>(
        self,
        check: impl FnOnce(ValueRef<'_>) -> Result<T, String>,
    ) -> Result<T, Failure> {
        check(self.value()?).map_err(Failure::Rejected)
    }

    pub(super) fn value(&self) -> Result<ValueRef<'_>, Failure> {
        Ok(match self.kind() {
            ffi::SQLITE_INTEGER => ValueRef::Integer(self.integer()),
            ffi::SQLITE_FLOAT => ValueRef::Real(self.real()),
            ffi::SQLITE_TEXT => ValueRef::Text(self.bytes()?),
            ffi::SQLITE_BLOB => ValueRef::Blob(self.bytes()?),
            _ => ValueRef::Null,
        })
    }

    /// Returns the bytes of a text or a BLOB.
    fn bytes(&self) -> Result<&[u8], Failure> {
        let first = match self.kind() {
            // SAFETY: the value is valid, and keeps its type.
            ffi::SQLITE_TEXT => unsafe { ffi::sqlite3_value_text(self.0) },
            // SAFETY: as above.
            _ => unsafe { ffi::sqlite3_value_blob(self.0) }.cast(),
        };
        // SAFETY: as above.
        let count = unsafe { ffi::sqlite3_value_bytes(self.0) };
        if first.is_null() && count > 0 {
            return Err(Failure::Library(ffi::SQLITE_NOMEM));
        }
        // SAFETY: SQLite returned this many bytes, and the value doesn't change during a check.
        Ok(unsafe { array(first, count) })
    }

    /// Visits the elements of an IN list that the plan receives as a whole.
    pub(super) fn for_each_in_list(
        self,
        mut visit: impl FnMut(Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut element = ptr::null_mut();
        // SAFETY: the value is valid. SQLite returns an error if it isn't such a list.
        let mut code = unsafe { ffi::sqlite3_vtab_in_first(self.0, &raw mut element) };
        while code == ffi::SQLITE_OK {
            visit(Self(element))?;
            // SAFETY: as above.
            code = unsafe { ffi::sqlite3_vtab_in_next(self.0, &raw mut element) };
        }
        match code {
            ffi::SQLITE_DONE => Ok(()),
            code => Err(Failure::Library(code)),
        }
    }
}

/// The value of an argument that a guard supplies.
#[derive(Clone)]
pub(super) enum Constant {
    Integer(i64),
    Real(f64),
    /// Text, which needn't be valid UTF-8.
    Text(Vec<u8>),
}

/// An argument that a guard supplies.
pub(super) struct OwnedArgument(*mut sqlite3_value);

impl OwnedArgument {
    /// Creates a value. SQLite has no function for that, so this copies the result of a query.
    pub(super) fn new(sqlite: &Connection, constant: &Constant) -> Result<Self, Failure> {
        // SAFETY: the handle is only used below, while `sqlite` is borrowed.
        let connection = unsafe { sqlite.handle() };
        let expect = |expected, code| match code == expected {
            true => Ok(()),
            false => Err(Failure::Library(code)),
        };
        let sql = c"SELECT ?".as_ptr();
        let mut query = ptr::null_mut();
        // SAFETY: the connection is open, and the text is NUL-terminated.
        let prepared = unsafe {
            ffi::sqlite3_prepare_v2(connection, sql, -1, &raw mut query, ptr::null_mut())
        };
        expect(ffi::SQLITE_OK, prepared)?;
        let bound = match constant {
            // SAFETY: the statement is valid, and has one parameter.
            Constant::Integer(integer) => unsafe { ffi::sqlite3_bind_int64(query, 1, *integer) },
            // SAFETY: as above.
            Constant::Real(real) => unsafe { ffi::sqlite3_bind_double(query, 1, *real) },
            Constant::Text(text) => {
                let count = c_int::try_from(text.len()).unwrap_or(c_int::MAX);
                // SAFETY: as above. The text outlives the statement.
                unsafe { ffi::sqlite3_bind_text(query, 1, text.as_ptr().cast(), count, None) }
            }
        };
        let copy = expect(ffi::SQLITE_OK, bound).and_then(|()| {
            // SAFETY: the statement is valid.
            expect(ffi::SQLITE_ROW, unsafe { ffi::sqlite3_step(query) })?;
            // SAFETY: the statement has a row with one column.
            let value = unsafe { ffi::sqlite3_column_value(query, 0) };
            // SAFETY: the value is valid until the statement is finalized.
            let copy = unsafe { ffi::sqlite3_value_dup(value) };
            match copy.is_null() {
                true => Err(Failure::Library(ffi::SQLITE_NOMEM)),
                false => Ok(Self(copy)),
            }
        });
        // SAFETY: the statement isn't used afterwards.
        unsafe { ffi::sqlite3_finalize(query) };
        copy
    }

    /// Returns the argument, which is valid until `self` is dropped.
    pub(super) fn argument(&self) -> Argument {
        Argument(self.0)
    }
}

impl Drop for OwnedArgument {
    fn drop(&mut self) {
        // SAFETY: the value came from `sqlite3_value_dup`, and isn't used afterwards.
        unsafe { ffi::sqlite3_value_free(self.0) };
    }
}
