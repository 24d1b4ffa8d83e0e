//! Prints a warning at the first write to a file of the VFS below.
//!
//! Until then, the file has a copy of its table of methods in which two entries are replaced.

use std::ffi::c_int;
use std::ptr;

use super::catching;
use super::types::{File, IoMethods, Pointer};
use crate::warnings;

#[repr(C)]
struct Watch {
    methods: IoMethods,
    /// The methods of versions 2 and 3.
    later_methods: [Pointer; 6],
    original: *const IoMethods,
    warning: String,
}

/// # Safety
///
/// `file` must be open, and not in use.
pub(super) unsafe fn watch(file: *mut File, warning: String) {
    // SAFETY: Guaranteed by the caller.
    let file = unsafe { &mut *file };
    let original = file.methods;
    // SAFETY: Every version of the table starts with these fields.
    let methods = unsafe { original.read() };
    let count = match methods.version {
        ..=1 => 0,
        2 => 4,
        3.. => 6,
    };
    let mut later_methods = [ptr::null_mut(); 6];
    let later = original.wrapping_add(1).cast::<Pointer>();
    // SAFETY: The table's version has this many further methods.
    unsafe { later.copy_to(later_methods.as_mut_ptr(), count) };
    let watch = Watch {
        methods: IoMethods {
            version: methods.version.min(3),
            close,
            write,
            ..methods
        },
        later_methods,
        original,
        warning,
    };
    file.methods = Box::into_raw(Box::new(watch)).cast();
}

/// Gives the file its own methods again, and returns them with the warning.
///
/// # Safety
///
/// `file` must be watched.
unsafe fn restore(file: *mut File) -> (IoMethods, String) {
    // SAFETY: Guaranteed by the caller.
    let file = unsafe { &mut *file };
    // SAFETY: `watch` has allocated the table, and SQLite looks it up again for each call.
    let watch = unsafe { Box::from_raw(file.methods.cast::<Watch>().cast_mut()) };
    file.methods = watch.original;
    // SAFETY: The table is valid while the file is open.
    (unsafe { watch.original.read() }, watch.warning)
}

unsafe extern "C" fn close(file: *mut File) -> c_int {
    // SAFETY: Only a watched file has this method.
    let (methods, _) = unsafe { restore(file) };
    // SAFETY: The argument is SQLite's own.
    unsafe { (methods.close)(file) }
}

unsafe extern "C" fn write(file: *mut File, bytes: *const u8, length: c_int, offset: i64) -> c_int {
    // SAFETY: Only a watched file has this method.
    let (methods, warning) = unsafe { restore(file) };
    catching(false, || warnings::print_once(&warning));
    // SAFETY: The arguments are SQLite's own.
    unsafe { (methods.write)(file, bytes, length, offset) }
}
