//! Makes a program's copy of its mount fail, because a marker has none of the data.
//!
//! The preloaded library wraps the C library's open functions, because every way of copying starts
//! with one of them. The call still succeeds, since many programs only create, inspect or
//! [lock](super::locks) the file, but the kernel rejects every read of the descriptor. For a
//! placeholder in a mounted directory the open fails, because the program could go on to delete
//! that.
//!
//! A wrapper can run in a signal handler, after `fork()` or inside an allocator, so it neither
//! allocates nor locks, except as in [`unlinks`](super::unlinks). Cancellation of a thread unwinds
//! through it, so it has no destructors.
//!
//! The node notices the copies that bypass the wrappers, but can't tell which program made them.

use std::ffi::{CStr, c_int, c_uint};
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::ptr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};

use super::descriptors::{O_ACCMODE, O_WRONLY, borrow};
use super::types::{Pointer, Text};
use super::unlinks::{AT_FDCWD, EPERM, Place, forbids_open};
use super::{IS_IN_EXTENSION, catching, os, preload};
use crate::{removal, scratch, warnings};

const STANDARD_ERROR: c_int = 2;
const O_RDWR: c_int = 0o2;
const O_APPEND: c_int = 0o2000;
const O_CREAT: c_int = 0o100;
const O_EXCL: c_int = 0o200;
const O_TRUNC: c_int = 0o1000;
const O_NOFOLLOW: c_int = match cfg!(any(
    target_arch = "arm",
    target_arch = "aarch64",
    target_arch = "powerpc64"
)) {
    true => 0o100_000,
    false => 0o400_000,
};

/// The flags with which SQLite opens a database by default. A copy has no use for them.
const SQLITE_FLAGS: c_int = O_RDWR | O_CREAT | O_NOFOLLOW;

const BYPASS_WARNING: &str = ": the program's SQLite opened this marker without libsqlrep; use \
                              `sqlrep mount`, or load the library in $SQLREP_LIBRARY as an \
                              extension\n";

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Whether the program is SQLite's shell, which opens each database to determine its type.
static IS_SHELL: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
    fn fileno(stream: Pointer) -> c_int;
    fn dup2(old: c_int, new: c_int) -> c_int;
    fn fclose(stream: Pointer) -> c_int;
    safe fn pthread_setcancelstate(state: c_int, previous: &mut c_int) -> c_int;
}

/// Runs a wrapper's own work in a separate stack frame, which cancellation never unwinds.
///
/// glibc cancels a thread with the unwinder of `libgcc_s`, and a portable library contains another
/// unwinder. A frame with any cleanup code would pass the state of one to the other, and crash.
#[inline(never)]
pub(super) fn without_cancellation<T>(action: impl FnOnce() -> T) -> T {
    const PTHREAD_CANCEL_DISABLE: c_int = 1;
    let mut previous = 0;
    pthread_setcancelstate(PTHREAD_CANCEL_DISABLE, &mut previous);
    let result = action();
    pthread_setcancelstate(previous, &mut 0);
    result
}

/// A read of a file in /proc or /sys can have effects. Their sizes are multiples of a page.
fn has_marker_size(file: &File) -> bool {
    let fits = |bytes: u64| bytes < MARKER_BYTES_MAX as u64 && !bytes.is_multiple_of(4096);
    (file.metadata()).is_ok_and(|metadata| metadata.is_file() && fits(metadata.len()))
}

fn is_marker(file: &File) -> bool {
    let mut start = [0; 32];
    file.read_at(&mut start, 0).is_ok() && Marker::is_marker(&start)
}

/// Makes the descriptor of a marker refer to a private copy, whose reads the node doesn't report.
fn redirect_to_copy(file: &File) -> io::Result<()> {
    let contents = os::read_mapped(file)?;
    if !Marker::is_marker(&contents) || contents.len() == os::PIPE_BYTES {
        return Ok(());
    }
    let copy = scratch::create_file()?;
    copy.write_all_at(&contents, 0)?;
    // SAFETY: Both descriptors are open, and the program has yet to receive the second one.
    match unsafe { dup2(copy.as_raw_fd(), file.as_raw_fd()) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

fn warn_of_bypass(path: Place<'_>) {
    if IS_ENABLED.load(Relaxed) && !IS_IN_EXTENSION.get() {
        let parts = [
            b"libsqlrep: warning: ",
            path.bytes(),
            BYPASS_WARNING.as_bytes(),
        ];
        // There is nowhere to report a failure to write a log message.
        drop(borrow(STANDARD_ERROR).write_vectored(&parts.map(IoSlice::new)));
    }
}

/// Disables a new descriptor of a marker or a placeholder. Returns whether the call must fail
/// instead.
fn restrict(descriptor: c_int, place: Place<'_>, flags: c_int) -> bool {
    let is_new = flags & O_TRUNC != 0 || flags & (O_CREAT | O_EXCL) == O_CREAT | O_EXCL;
    let is_own = flags & (O_ACCMODE | O_APPEND | O_CREAT) == os::OWN_OPEN_FLAGS;
    if descriptor < 0 || is_new || is_own {
        return false;
    }
    let file = borrow(descriptor);
    if !has_marker_size(&file) {
        return false;
    }
    let access = flags & O_ACCMODE;
    let is_shell = IS_SHELL.load(Relaxed);
    if flags & (SQLITE_FLAGS | O_APPEND) == SQLITE_FLAGS {
        // A SQLite that bypasses the library rejects the file itself, with a known message.
        if !is_shell && is_marker(&file) {
            warn_of_bypass(place);
        }
        return false;
    }
    if flags & O_CREAT != 0 || access == O_WRONLY {
        // Many programs only ensure in this way that their database exists, even in the mode `a+`.
        return forbids_open(place, |path| {
            match removal::disable_if_marker(path, descriptor)? || access == 0 {
                true => Ok(()),
                false => removal::disable_if_database(path, descriptor),
            }
        });
    }
    // The shell copies a file only in SQL functions such as `readfile()`, and may allocate there.
    if is_shell && access == 0 && preload::is_outside_system_sqlite() {
        // After a failure, the shell reads the marker itself, and the node logs a warning.
        drop(redirect_to_copy(&file));
        return false;
    }
    is_marker(&file) && forbids_open(place, |path| removal::prevent_copy(path, descriptor))
}

/// Like [`restrict`], but preserves `errno`.
fn must_fail(descriptor: c_int, place: Place<'_>, flags: c_int) -> bool {
    // SAFETY: The pointer is valid in this thread.
    let errno = unsafe { __errno_location().read() };
    let fails = restrict(descriptor, place, flags);
    // SAFETY: As above.
    unsafe { __errno_location().write(errno) };
    fails
}

/// The result of an open function.
trait Opened {
    const FAILED: Self;

    /// Returns the descriptor, which is negative after a failure.
    fn descriptor(&self) -> c_int;

    /// # Safety
    ///
    /// The file must be open, and must not be used afterwards.
    unsafe fn close(self);
}

impl Opened for c_int {
    const FAILED: Self = -1;

    fn descriptor(&self) -> c_int {
        *self
    }

    unsafe fn close(self) {
        // SAFETY: Guaranteed by the caller.
        unsafe { os::close(self) };
    }
}

impl Opened for Pointer {
    const FAILED: Self = ptr::null_mut();

    fn descriptor(&self) -> c_int {
        match self.is_null() {
            true => -1,
            // SAFETY: The wrappers pass only a stream that they have just opened.
            false => unsafe { fileno(*self) },
        }
    }

    unsafe fn close(self) {
        // SAFETY: Guaranteed by the caller.
        unsafe { fclose(self) };
    }
}

/// Returns the flags of `open` that matter in a mode of `fopen`.
///
/// # Safety
///
/// `mode` must be a C string.
unsafe fn flags_of(mode: Text) -> c_int {
    // SAFETY: Guaranteed by the caller.
    let mode = unsafe { CStr::from_ptr(mode) }.to_bytes();
    match (mode.first(), mode.contains(&b'+')) {
        (Some(b'w'), _) => O_CREAT | O_TRUNC,
        (Some(b'a'), true) => O_RDWR | O_CREAT,
        (Some(b'a'), false) => O_WRONLY | O_CREAT,
        (_, true) => O_RDWR,
        (_, false) => 0,
    }
}

/// Checks an open that can itself do harm in a mounted directory. Returns whether it must fail.
fn is_forbidden_in_advance<'a>(place: impl Fn() -> Place<'a>, flags: c_int) -> bool {
    if flags & O_TRUNC != 0 {
        return forbids_open(place(), removal::require_overwritable);
    }
    flags & (SQLITE_FLAGS | O_EXCL | O_APPEND) == SQLITE_FLAGS
        && forbids_open(place(), |path| {
            removal::warn_of_bypass(path);
            Ok(())
        })
}

/// Defines wrappers, each with the type of the real function, and the directory, path and flags of
/// the call.
macro_rules! wrappers {
    ($($(#[$attribute:meta])* $name:ident),+: $signature:tt) => {
        $($(#[$attribute])* wrappers!(@one $name $signature);)+
    };
    (@one $name:ident {
        ($($argument:ident: $type:ty),*) -> $result:ty, $real:ty,
        ($at:expr, $path:ident, $flags:expr)
    }) => {
        #[cfg_attr(shared_library, unsafe(no_mangle))]
        unsafe extern "C-unwind" fn $name($($argument: $type),*) -> $result {
            let real = preload::real_function!($name as $real);
            // SAFETY: The path is the application's C string.
            let place = || unsafe { Place::new($at, $path) };
            let flags: c_int = $flags;
            if without_cancellation(|| is_forbidden_in_advance(place, flags)) {
                return Opened::FAILED;
            }
            // SAFETY: The arguments are the application's own.
            let result = unsafe { real($($argument),*) };
            if !without_cancellation(|| must_fail(result.descriptor(), place(), flags)) {
                return result;
            }
            // SAFETY: The program has yet to receive the file.
            unsafe { Opened::close(result) };
            // SAFETY: The pointer is valid in this thread.
            unsafe { __errno_location().write(EPERM) };
            Opened::FAILED
        }
    };
}

// Linux passes a variadic integer like a fixed one, and `mode` is ignored unless it was passed.
wrappers!(open, #[cfg(target_env = "gnu")] open64: {
    (path: Text, flags: c_int, mode: c_uint) -> c_int,
    unsafe extern "C-unwind" fn(Text, c_int, ...) -> c_int,
    (AT_FDCWD, path, flags)
});
wrappers!(openat, #[cfg(target_env = "gnu")] openat64: {
    (directory: c_int, path: Text, flags: c_int, mode: c_uint) -> c_int,
    unsafe extern "C-unwind" fn(c_int, Text, c_int, ...) -> c_int,
    (directory, path, flags)
});
wrappers!(fopen, #[cfg(target_env = "gnu")] fopen64: {
    (path: Text, mode: Text) -> Pointer,
    unsafe extern "C-unwind" fn(Text, Text) -> Pointer,
    // SAFETY: The mode is the application's C string.
    (AT_FDCWD, path, unsafe { flags_of(mode) })
});
wrappers!(freopen, #[cfg(target_env = "gnu")] freopen64: {
    (path: Text, mode: Text, stream: Pointer) -> Pointer,
    unsafe extern "C-unwind" fn(Text, Text, Pointer) -> Pointer,
    // SAFETY: The mode is the application's C string.
    (AT_FDCWD, path, unsafe { flags_of(mode) })
});
// Programs that are compiled with `_FORTIFY_SOURCE`, such as tar, call these variants.
#[cfg(target_env = "gnu")]
wrappers!(__open_2, __open64_2: {
    (path: Text, flags: c_int) -> c_int,
    unsafe extern "C-unwind" fn(Text, c_int) -> c_int,
    (AT_FDCWD, path, flags)
});
#[cfg(target_env = "gnu")]
wrappers!(__openat_2, __openat64_2: {
    (directory: c_int, path: Text, flags: c_int) -> c_int,
    unsafe extern "C-unwind" fn(c_int, Text, c_int) -> c_int,
    (directory, path, flags)
});

extern "C" fn enable() {
    catching((), || {
        let program = std::env::current_exe().unwrap_or_default();
        // sqlrep knows what a marker is.
        let is_enabled = warnings::are_enabled() && !program.ends_with("sqlrep");
        IS_ENABLED.store(is_enabled, Relaxed);
        IS_SHELL.store(crate::client::is_shell(), Relaxed);
        if is_enabled {
            preload::load_libzip_before_php();
        }
    });
}

#[cfg_attr(shared_library, used, unsafe(link_section = ".init_array"))]
static CONSTRUCTOR: extern "C" fn() = enable;
