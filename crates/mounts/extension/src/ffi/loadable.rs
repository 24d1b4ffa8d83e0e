//! The entry points for `sqlite3_load_extension`.

use std::ffi::{CString, c_char, c_int};

use super::api::Api;
use super::types::{Db, ERROR, Pointer, Text};
use super::{catching, os, vfs};

/// Keeps the library loaded after the connection that loaded it is closed.
const OK_LOAD_PERMANENTLY: c_int = 256;

/// The position of `sqlite3_mprintf` in `sqlite3_api_routines`, in every version of SQLite.
const MPRINTF: usize = 69;

/// The entry point that SQLite tries first, so the library works under any file name.
#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C" fn sqlite3_extension_init(
    db: *mut Db,
    message: *mut *mut c_char,
    routines: *const Pointer,
) -> c_int {
    // SAFETY: The arguments are SQLite's own.
    unsafe { sqlite3_sqlrep_init(db, message, routines) }
}

/// The conventional entry point, for drivers that require its name.
#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C" fn sqlite3_sqlrep_init(
    _: *mut Db,
    message: *mut *mut c_char,
    routines: *const Pointer,
) -> c_int {
    if routines.is_null() {
        return ERROR;
    }
    catching(ERROR, || {
        // SAFETY: The table is an array of addresses, and its version has this position.
        let routine = |position| unsafe { routines.wrapping_add(position).read() };
        // SAFETY: The positions are those of the named functions.
        let api = unsafe { Api::resolve(|_, position| routine(position)) };
        let Err(error) = api.and_then(vfs::register) else {
            return OK_LOAD_PERMANENTLY;
        };
        let text = CString::new(error.to_string()).unwrap_or_default();
        type Mprintf = unsafe extern "C" fn(Text, ...) -> *mut c_char;
        // SAFETY: The function has this type.
        let mprintf = unsafe { os::function_at::<Mprintf>(routine(MPRINTF)) };
        if !message.is_null() {
            // SAFETY: The format takes one C string.
            let text = unsafe { mprintf(c"%s".as_ptr(), text.as_ptr()) };
            // SAFETY: The output pointer is valid.
            unsafe { message.write(text) };
        }
        ERROR
    })
}
