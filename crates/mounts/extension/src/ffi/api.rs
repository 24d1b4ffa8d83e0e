//! The functions of SQLite that the extension calls. A process can contain several copies of
//! SQLite, so each registered VFS has its own table.

use std::ffi::{CStr, CString, c_char, c_int};
use std::path::Path;

use super::types::{
    self, Db, Pointer, ProfileCallback, RowCallback, SetProgressHandler, Text, Vfs,
};
use crate::error::{Error, Result};
use crate::warnings;

/// The oldest supported version of SQLite, which added `sqlite3_txn_state`.
const VERSION_MIN: c_int = 3_034_000;

/// The version of SQLite that added `sqlite3_db_name`.
#[cfg(any(shared_library, test))]
const DB_NAME_VERSION: c_int = 3_039_000;

#[derive(Clone, Copy)]
pub(super) struct Api {
    pub version: c_int,
    pub get_autocommit: unsafe extern "C" fn(*mut Db) -> c_int,
    pub mprintf: unsafe extern "C" fn(Text, ...) -> *mut c_char,
    pub vfs_find: unsafe extern "C" fn(Text) -> *mut Vfs,
    pub vfs_register: unsafe extern "C" fn(*mut Vfs, c_int) -> c_int,
    pub log: unsafe extern "C" fn(c_int, Text, ...),
    pub db_filename: unsafe extern "C" fn(*mut Db, Text) -> Text,
    pub uri_boolean: unsafe extern "C" fn(Text, Text, c_int) -> c_int,
    pub txn_state: unsafe extern "C" fn(*mut Db, Text) -> c_int,
    pub exec: unsafe extern "C" fn(*mut Db, Text, RowCallback, Pointer, Pointer) -> c_int,
    pub file_control: unsafe extern "C" fn(*mut Db, Text, c_int, Pointer) -> c_int,
    pub next_stmt: unsafe extern "C" fn(*mut Db, Pointer) -> Pointer,
    pub sql: unsafe extern "C" fn(Pointer) -> Text,
    pub stmt_busy: unsafe extern "C" fn(Pointer) -> c_int,
    pub data_count: unsafe extern "C" fn(Pointer) -> c_int,
    pub stmt_readonly: unsafe extern "C" fn(Pointer) -> c_int,
    pub changes: unsafe extern "C" fn(*mut Db) -> c_int,
    pub open: unsafe extern "C" fn(Text, *mut *mut Db, c_int, Text) -> c_int,
    pub close: unsafe extern "C" fn(*mut Db) -> c_int,
    pub prepare: unsafe extern "C" fn(*mut Db, Text, c_int, *mut Pointer, *mut Text) -> c_int,
    pub step: unsafe extern "C" fn(Pointer) -> c_int,
    pub reset: unsafe extern "C" fn(Pointer) -> c_int,
    pub finalize: unsafe extern "C" fn(Pointer) -> c_int,
    pub errmsg: unsafe extern "C" fn(*mut Db) -> Text,
    pub msize: unsafe extern "C" fn(Pointer) -> u64,
    /// It is absent if SQLite was built without it.
    pub progress_handler: Option<SetProgressHandler>,
    pub db_name: Option<unsafe extern "C" fn(*mut Db, c_int) -> Text>,
    /// It is absent if SQLite was built without its deprecated functions.
    pub profile: Option<unsafe extern "C" fn(*mut Db, Option<ProfileCallback>, Pointer) -> Pointer>,
}

pub(super) fn check_version(version: c_int) -> Result<()> {
    if version >= VERSION_MIN {
        return Ok(());
    }
    Err(Error::Rejected(format!(
        "libsqlrep requires SQLite 3.34 or later, but the program uses 3.{}",
        version / 1000 % 1000
    )))
}

fn c_string(text: &str) -> CString {
    CString::new(text.replace('\0', " ")).unwrap_or_default()
}

impl Api {
    /// Builds the table from `find`, which receives a function's name and its position in
    /// `sqlite3_api_routines`. It is never asked for a function that is newer than SQLite.
    ///
    /// # Safety
    ///
    /// `find` must return null or the address of that function, always from the same SQLite.
    #[cfg(any(shared_library, test))]
    pub(super) unsafe fn resolve(find: impl Fn(&CStr, usize) -> Pointer) -> Result<Self> {
        macro_rules! function {
            ($name:literal, $position:literal) => {{
                let address = find($name, $position);
                if address.is_null() {
                    let message = format!("the program's SQLite lacks {:?}", $name);
                    return Err(Error::Rejected(message));
                }
                // SAFETY: The address is that of the named function, whose type the field has.
                unsafe { super::os::function_at(address) }
            }};
        }
        let version: extern "C" fn() -> c_int = function!(c"sqlite3_libversion_number", 67);
        let version = version();
        check_version(version)?;
        Ok(Self {
            version,
            get_autocommit: function!(c"sqlite3_get_autocommit", 60),
            mprintf: function!(c"sqlite3_mprintf", 69),
            vfs_find: function!(c"sqlite3_vfs_find", 141),
            vfs_register: function!(c"sqlite3_vfs_register", 142),
            log: function!(c"sqlite3_log", 167),
            db_filename: function!(c"sqlite3_db_filename", 180),
            uri_boolean: function!(c"sqlite3_uri_boolean", 187),
            txn_state: function!(c"sqlite3_txn_state", 252),
            exec: function!(c"sqlite3_exec", 55),
            file_control: function!(c"sqlite3_file_control", 127),
            next_stmt: function!(c"sqlite3_next_stmt", 152),
            sql: function!(c"sqlite3_sql", 153),
            stmt_busy: function!(c"sqlite3_stmt_busy", 184),
            data_count: function!(c"sqlite3_data_count", 48),
            stmt_readonly: function!(c"sqlite3_stmt_readonly", 185),
            changes: function!(c"sqlite3_changes", 15),
            open: function!(c"sqlite3_open_v2", 135),
            close: function!(c"sqlite3_close", 16),
            prepare: function!(c"sqlite3_prepare_v2", 116),
            step: function!(c"sqlite3_step", 94),
            reset: function!(c"sqlite3_reset", 77),
            finalize: function!(c"sqlite3_finalize", 57),
            errmsg: function!(c"sqlite3_errmsg", 53),
            msize: function!(c"sqlite3_msize", 198),
            progress_handler: match find(c"sqlite3_progress_handler", 75).is_null() {
                true => None,
                false => Some(function!(c"sqlite3_progress_handler", 75)),
            },
            db_name: match version {
                DB_NAME_VERSION.. => Some(function!(c"sqlite3_db_name", 264)),
                _ => None,
            },
            profile: match find(c"sqlite3_profile", 74).is_null() {
                true => None,
                false => Some(function!(c"sqlite3_profile", 74)),
            },
        })
    }

    /// Returns the names of a connection's databases. Before SQLite 3.39, only `main` is known.
    ///
    /// # Safety
    ///
    /// The connection must be open, and this thread must stay inside one of its calls.
    pub(super) unsafe fn schemas(&self, db: *mut Db) -> impl Iterator<Item = Text> {
        let names = (0..).map(move |index| match (index, self.db_name) {
            (0, _) => c"main".as_ptr(),
            // SAFETY: Guaranteed by the caller.
            (_, Some(db_name)) => unsafe { db_name(db, index) },
            (_, None) => std::ptr::null(),
        });
        names.take_while(|name| !name.is_null())
    }

    /// Copies `text` to memory that SQLite frees.
    pub(super) fn allocate(&self, text: &str) -> *mut c_char {
        let text = c_string(text);
        // SAFETY: The format takes one C string.
        unsafe { (self.mprintf)(c"%s".as_ptr(), text.as_ptr()) }
    }

    /// Logs an error, because SQLite's own message for it is only "disk I/O error".
    pub(super) fn log_error(&self, code: c_int, path: &Path, error: &Error) {
        let message = format!("{}: {error}", path.display());
        warnings::print(&message);
        self.write_log(code, &message);
    }

    /// Logs a warning, once in each process.
    pub(super) fn log_warning(&self, path: &Path, warning: &str) {
        let message = format!("{}: {warning}", path.display());
        if warnings::print_once(&message) {
            self.write_log(types::WARNING, &message);
        }
    }

    fn write_log(&self, code: c_int, message: &str) {
        let message = c_string(message);
        // SAFETY: The format takes one C string.
        unsafe { (self.log)(code, c"libsqlrep: %s".as_ptr(), message.as_ptr()) };
    }

    /// Returns whether the boolean URI parameter `parameter` is set.
    ///
    /// # Safety
    ///
    /// `name` must be the name that SQLite passed to `xOpen` for a main database.
    pub(super) unsafe fn has_parameter(&self, name: Text, parameter: &CStr) -> bool {
        // SAFETY: Guaranteed by the caller.
        unsafe { (self.uri_boolean)(name, parameter.as_ptr(), 0) != 0 }
    }
}
