//! Notices the first write to a file of the VFS below.
//!
//! Until then, the file has a copy of its table of methods in which two entries are replaced. A VFS
//! above, such as PROJ's, may copy that table again, so the table doesn't identify the watch.

use std::ffi::c_int;
use std::ptr;

use super::catching;
use super::types::{self, File, IoMethods, Pointer};
use crate::neighbors::Neighbor;
use crate::process;

#[repr(C)]
struct Watch {
    methods: IoMethods,
    /// The methods of versions 2 and 3.
    later_methods: [Pointer; 6],
    original: *const IoMethods,
    neighbor: Neighbor,
}

/// # Safety
///
/// `file` must be open, and not in use.
pub(super) unsafe fn watch(file: *mut File, neighbor: Neighbor) {
    let address = file.addr();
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
        neighbor,
    };
    let watch = Box::into_raw(Box::new(watch));
    file.methods = watch.cast();
    (process::lock().watches).insert(address, watch.expose_provenance());
}

/// Returns the watch of a file, which stays valid until [`end`].
fn watch_of(file: *mut File) -> Option<*mut Watch> {
    let address = catching(None, || process::lock().watches.get(&file.addr()).copied());
    address.map(ptr::with_exposed_provenance_mut)
}

/// Gives the file its own methods again.
///
/// # Safety
///
/// `watch` must be the watch of `file`, and no copy of its table may be used afterwards.
unsafe fn end(file: *mut File, watch: *mut Watch) {
    catching(None, || process::lock().watches.remove(&file.addr()));
    // SAFETY: `watch` has allocated the table, and SQLite looks it up again for each call.
    let methods = unsafe { Box::from_raw(watch) }.original;
    // SAFETY: Guaranteed by the caller.
    unsafe { file.write(File { methods }) };
}

unsafe extern "C" fn close(file: *mut File) -> c_int {
    let Some(watch) = watch_of(file) else {
        return types::IOERR;
    };
    // SAFETY: The watch is valid.
    let original = unsafe { (*watch).original };
    // SAFETY: The table is valid while the file is open.
    let close = unsafe { (*original).close };
    // SAFETY: This is the last call on the file.
    unsafe { end(file, watch) };
    // SAFETY: The argument is SQLite's own.
    unsafe { close(file) }
}

unsafe extern "C" fn write(file: *mut File, bytes: *const u8, length: c_int, offset: i64) -> c_int {
    let Some(watch) = watch_of(file) else {
        return types::IOERR_WRITE;
    };
    // SAFETY: The watch is valid.
    let Watch {
        original, neighbor, ..
    } = unsafe { &*watch };
    catching((), || neighbor.on_write());
    // SAFETY: The table is valid while the file is open.
    let write = unsafe { (**original).write };
    // SAFETY: The file is open.
    if unsafe { (*file).methods } == watch.cast_const().cast() {
        // SAFETY: The file has the watch's own table, not a copy.
        unsafe { end(file, watch) };
    }
    // SAFETY: The arguments are SQLite's own.
    unsafe { write(file, bytes, length, offset) }
}
