//! Registers the VFS with the system's SQLite when that initializes itself.
//!
//! A program that calls SQLite through `dlopen` and `dlsym` bypasses the wrappers of the open
//! functions. Wrapping those two would change their results, which depend on their caller. But
//! SQLite 3.37 to 3.50 reads the variable `SQLITE_TMPDIR` just after it has registered its own VFS,
//! and by then the program has made its calls of `sqlite3_config`. Most later versions don't, and
//! need `SQLREP_LIBRARY_EAGER`.

use std::ffi::{CStr, c_void};
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};

use super::types::Text;
use super::{IS_IN_EXTENSION, catching, os, preload};

static REAL: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());

unsafe extern "C" {
    fn secure_getenv(name: Text) -> Text;
}

#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C" fn getenv(name: Text) -> Text {
    // SAFETY: The name is a C string.
    if unsafe { CStr::from_ptr(name) } == c"SQLITE_TMPDIR" && !IS_IN_EXTENSION.get() {
        catching((), preload::register_with_calling_system_sqlite);
    }
    let real = match REAL.load(Relaxed) {
        // An allocator reads its variables before any constructor, when a lookup could deadlock.
        address if address.is_null() => secure_getenv,
        // SAFETY: The function has the same type as its wrapper.
        address => unsafe { os::function_at::<unsafe extern "C" fn(Text) -> Text>(address) },
    };
    // SAFETY: The argument is the application's own.
    unsafe { real(name) }
}

extern "C" fn resolve() {
    // SAFETY: The name is a C string.
    REAL.store(
        unsafe { preload::next_function(c"getenv".as_ptr()) },
        Relaxed,
    );
}

#[cfg_attr(shared_library, used, unsafe(link_section = ".init_array"))]
static CONSTRUCTOR: extern "C" fn() = resolve;
