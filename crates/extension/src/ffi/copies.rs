//! Warns when a program opens a marker as an ordinary file, as it does to copy its database.
//!
//! The preloaded library wraps the C library's open functions, because every way of copying starts
//! with one of them. The call still succeeds, since some programs only inspect the file.
//!
//! A wrapper can run in a signal handler, after `fork()` or inside an allocator, so it neither
//! allocates nor locks. Cancellation of a thread unwinds through it, so it has no destructors.
//!
//! The kernel offers no substitute. inotify doesn't say who read a file, and the library and the
//! node read the marker too. fanotify needs privileges, and a seccomp filter disables setuid.

use std::ffi::{CStr, c_int, c_uint};
use std::fs::File;
use std::io::{IoSlice, Write};
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd;
use std::os::unix::fs::FileExt;
use std::ptr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicPtr};

use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};

use super::types::{Pointer, Text};
use super::{IS_IN_EXTENSION, catching, os, preload};
use crate::warnings;

const STANDARD_ERROR: c_int = 2;
const O_CREAT: c_int = 0o100;

const WARNING: &str = ": the program opened this marker as an ordinary file, but a copy of a \
                       marker contains no data; use `sqlrep backup` or SQLite's backup API to \
                       copy the database\n";

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Whether the program is SQLite's shell, which opens each database to determine its type.
static IS_SHELL: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
    fn fileno(stream: Pointer) -> c_int;
}

fn is_marker(file: &File) -> bool {
    // A read of a file in /proc or /sys can have effects. Their sizes are multiples of a page.
    let has_marker_size =
        |bytes: u64| bytes < MARKER_BYTES_MAX as u64 && !bytes.is_multiple_of(4096);
    let mut start = [0; 32];
    (file.metadata()).is_ok_and(|metadata| metadata.is_file() && has_marker_size(metadata.len()))
        && file.read_at(&mut start, 0).is_ok()
        && Marker::is_marker(&start)
}

fn borrow(descriptor: c_int) -> ManuallyDrop<File> {
    // SAFETY: The descriptor isn't negative, and the file never closes it.
    ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) })
}

/// # Safety
///
/// `path` must be a C string if the descriptor isn't negative.
unsafe fn check(descriptor: c_int, path: Text) {
    if descriptor < 0 || !IS_ENABLED.load(Relaxed) {
        return;
    }
    // SAFETY: The pointer is valid in this thread.
    let errno = unsafe { __errno_location().read() };
    // The shell copies a file only in SQL functions such as `readfile()`, and may allocate there.
    let is_type_check = || IS_SHELL.load(Relaxed) && preload::is_outside_system_sqlite();
    if is_marker(&borrow(descriptor)) && !IS_IN_EXTENSION.get() && !is_type_check() {
        // SAFETY: Guaranteed by the caller.
        let path = unsafe { CStr::from_ptr(path) }.to_bytes();
        let parts = [b"libsqlrep: warning: ", path, WARNING.as_bytes()].map(IoSlice::new);
        // There is nowhere to report a failure to write a log message.
        drop(borrow(STANDARD_ERROR).write_vectored(&parts));
    }
    // SAFETY: As above.
    unsafe { __errno_location().write(errno) };
}

/// Returns the descriptor to check. No program creates the source of a copy, but many programs
/// ensure in that way that their database exists.
fn unless_creating(descriptor: c_int, flags: c_int) -> c_int {
    if flags & O_CREAT == 0 { descriptor } else { -1 }
}

fn descriptor_of(stream: Pointer) -> c_int {
    match stream.is_null() {
        true => -1,
        // SAFETY: The wrappers pass only a stream that they have just opened.
        false => unsafe { fileno(stream) },
    }
}

/// Defines wrappers, each with the type of the real function and a way to get the descriptor.
macro_rules! wrappers {
    ($($(#[$attribute:meta])* $name:ident),+: $signature:tt) => {
        $($(#[$attribute])* wrappers!(@one $name $signature);)+
    };
    (@one $name:ident {
        ($($argument:ident: $type:ty),*) -> $result:ty, $real:ty, $path:ident, $descriptor:expr
    }) => {
        #[cfg_attr(shared_library, unsafe(no_mangle))]
        unsafe extern "C-unwind" fn $name($($argument: $type),*) -> $result {
            static REAL: AtomicPtr<std::ffi::c_void> = AtomicPtr::new(ptr::null_mut());
            #[cfg_attr(shared_library, used, unsafe(link_section = ".init_array"))]
            static CONSTRUCTOR: extern "C" fn() = resolve;
            extern "C" fn resolve() {
                let name = concat!(stringify!($name), "\0");
                // SAFETY: The name is a C string.
                REAL.store(unsafe { preload::next_function(name.as_ptr().cast()) }, Relaxed);
            }
            // The constructor of another library can run first.
            if REAL.load(Relaxed).is_null() {
                resolve();
            }
            // SAFETY: The C library has this function, with this type.
            let real = unsafe { os::function_at::<$real>(REAL.load(Relaxed)) };
            // SAFETY: The arguments are the application's own.
            let result = unsafe { real($($argument),*) };
            let descriptor = ($descriptor)(result);
            // SAFETY: The real function has accepted the path if there is a descriptor.
            unsafe { check(descriptor, $path) };
            result
        }
    };
}

// Linux passes a variadic integer like a fixed one, and `mode` is ignored unless it was passed.
wrappers!(open, #[cfg(target_env = "gnu")] open64: {
    (path: Text, flags: c_int, mode: c_uint) -> c_int,
    unsafe extern "C-unwind" fn(Text, c_int, ...) -> c_int,
    path, |result| unless_creating(result, flags)
});
wrappers!(openat, #[cfg(target_env = "gnu")] openat64: {
    (directory: c_int, path: Text, flags: c_int, mode: c_uint) -> c_int,
    unsafe extern "C-unwind" fn(c_int, Text, c_int, ...) -> c_int,
    path, |result| unless_creating(result, flags)
});
wrappers!(fopen, #[cfg(target_env = "gnu")] fopen64: {
    (path: Text, mode: Text) -> Pointer,
    unsafe extern "C-unwind" fn(Text, Text) -> Pointer,
    path, descriptor_of
});
// Programs that are compiled with `_FORTIFY_SOURCE`, such as tar, call these variants.
#[cfg(target_env = "gnu")]
wrappers!(__open_2, __open64_2: {
    (path: Text, flags: c_int) -> c_int,
    unsafe extern "C-unwind" fn(Text, c_int) -> c_int,
    path, std::convert::identity
});
#[cfg(target_env = "gnu")]
wrappers!(__openat_2, __openat64_2: {
    (directory: c_int, path: Text, flags: c_int) -> c_int,
    unsafe extern "C-unwind" fn(c_int, Text, c_int) -> c_int,
    path, std::convert::identity
});

extern "C" fn enable() {
    catching((), || {
        let program = std::env::current_exe().unwrap_or_default();
        // sqlrep knows what a marker is.
        let is_enabled = warnings::are_enabled() && !program.ends_with("sqlrep");
        IS_ENABLED.store(is_enabled, Relaxed);
        IS_SHELL.store(program.ends_with("sqlite3"), Relaxed);
        if is_enabled {
            preload::load_libzip_before_php();
        }
        if is_enabled && preload::is_go_program() {
            warnings::print(&format!(
                "warning: {} is a Go program, whose file copies can't be detected; a copy of a \
                 mount's file contains no data, so use `sqlrep backup` or SQLite's backup API",
                program.display()
            ));
        }
    });
}

#[cfg_attr(shared_library, used, unsafe(link_section = ".init_array"))]
static CONSTRUCTOR: extern "C" fn() = enable;
