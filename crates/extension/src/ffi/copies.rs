//! Warns when a program opens a marker as an ordinary file, as it does to copy its database.
//!
//! The preloaded library wraps the C library's open functions, because every way of copying starts
//! with one of them. The call still succeeds, since some programs only inspect the file. For a
//! placeholder in a mounted directory it fails, because the program could go on to delete that.
//!
//! A wrapper can run in a signal handler, after `fork()` or inside an allocator, so it neither
//! allocates nor locks, except as in [`unlinks`](super::unlinks). Cancellation of a thread unwinds
//! through it, so it has no destructors.
//!
//! The node notices the copies that bypass the wrappers, but can't tell which program made them.

use std::ffi::{CStr, c_int, c_uint};
use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd};
use std::os::unix::fs::FileExt;
use std::ptr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use sqlrep_pages_wire::{MARKER_BYTES_MAX, Marker};

use super::descriptors::{O_ACCMODE, O_WRONLY};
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

const WARNING: &str = ": the program opened this marker as an ordinary file, but a copy of a \
                       marker contains no data; use `sqlrep backup` (with --database for a named \
                       database) or SQLite's backup API to copy the database\n";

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
fn without_cancellation<T>(action: impl FnOnce() -> T) -> T {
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

fn borrow(descriptor: c_int) -> ManuallyDrop<File> {
    // SAFETY: The descriptor isn't negative, and the file never closes it.
    ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) })
}

/// Warns if the descriptor is a marker. Returns whether the call must fail instead.
///
/// # Safety
///
/// `path` must be a C string if the descriptor isn't negative.
unsafe fn check(
    (descriptor, warning): (c_int, &str),
    path: Text,
    is_forbidden: impl FnOnce() -> bool,
) -> bool {
    let (is_enabled, is_shell) = (IS_ENABLED.load(Relaxed), IS_SHELL.load(Relaxed));
    if descriptor < 0 {
        return false;
    }
    // SAFETY: The pointer is valid in this thread.
    let errno = unsafe { __errno_location().read() };
    let file = borrow(descriptor);
    let may_be_marker = has_marker_size(&file);
    // The shell copies a file only in SQL functions such as `readfile()`, and may allocate there.
    if may_be_marker && is_shell && preload::is_outside_system_sqlite() {
        // After a failure, the shell reads the marker itself, and the node logs a warning.
        drop(redirect_to_copy(&file));
    } else if may_be_marker && is_marker(&file) && !IS_IN_EXTENSION.get() {
        if is_forbidden() {
            return true;
        }
        // SAFETY: Guaranteed by the caller.
        let path = unsafe { CStr::from_ptr(path) }.to_bytes();
        let parts = [b"libsqlrep: warning: ", path, warning.as_bytes()].map(IoSlice::new);
        // There is nowhere to report a failure to write a log message.
        drop(is_enabled.then(|| borrow(STANDARD_ERROR).write_vectored(&parts)));
    }
    // SAFETY: As above.
    unsafe { __errno_location().write(errno) };
    false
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

/// Returns the descriptor to check, and the warning if it is a marker. Many programs ensure with
/// `O_CREAT` that their database exists, even in the mode `a+`, so only the node can tell whether
/// such a descriptor is read.
fn unless_exempt(descriptor: c_int, flags: c_int) -> (c_int, &'static str) {
    if flags & SQLITE_FLAGS == SQLITE_FLAGS && !IS_SHELL.load(Relaxed) {
        return (descriptor, BYPASS_WARNING);
    }
    match flags & O_CREAT != 0 || flags & (O_ACCMODE | O_APPEND) == os::OWN_OPEN_FLAGS {
        true => (-1, WARNING),
        false => (descriptor, WARNING),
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

/// Disables a writable descriptor of a marker or placeholder that [`check`] lets pass. Returns
/// whether the call must fail instead. A SQLite that bypasses the library rejects the file itself.
fn cannot_be_disabled<'a>(descriptor: c_int, place: impl Fn() -> Place<'a>, flags: c_int) -> bool {
    descriptor >= 0
        && flags & (O_EXCL | O_TRUNC) == 0
        && flags & O_ACCMODE != 0
        && flags & (SQLITE_FLAGS | O_APPEND) != SQLITE_FLAGS
        && has_marker_size(&borrow(descriptor))
        && forbids_open(place(), |path| {
            removal::make_marker_read_only(path, descriptor)?;
            match flags & O_ACCMODE == O_WRONLY || flags & O_CREAT != 0 {
                true => removal::disable_if_database(path, descriptor),
                false => Ok(()),
            }
        })
}

/// Defines wrappers, each with the type of the real function, the directory, path and flags of the
/// call, and a way to choose the warning.
macro_rules! wrappers {
    ($($(#[$attribute:meta])* $name:ident),+: $signature:tt) => {
        $($(#[$attribute])* wrappers!(@one $name $signature);)+
    };
    (@one $name:ident {
        ($($argument:ident: $type:ty),*) -> $result:ty, $real:ty,
        ($at:expr, $path:ident, $flags:expr), $warning:expr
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
            let descriptor = result.descriptor();
            let is_forbidden =
                || flags & O_CREAT == 0 && forbids_open(place(), removal::require_ordinary);
            let must_fail = || cannot_be_disabled(descriptor, place, flags)
                || flags & O_ACCMODE != O_WRONLY
                    // SAFETY: The real function has accepted the path if there is a descriptor.
                    && unsafe { check(($warning)(descriptor), $path, is_forbidden) };
            if !without_cancellation(must_fail) {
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
    (AT_FDCWD, path, flags), |result| unless_exempt(result, flags)
});
wrappers!(openat, #[cfg(target_env = "gnu")] openat64: {
    (directory: c_int, path: Text, flags: c_int, mode: c_uint) -> c_int,
    unsafe extern "C-unwind" fn(c_int, Text, c_int, ...) -> c_int,
    (directory, path, flags), |result| unless_exempt(result, flags)
});
wrappers!(fopen, #[cfg(target_env = "gnu")] fopen64: {
    (path: Text, mode: Text) -> Pointer,
    unsafe extern "C-unwind" fn(Text, Text) -> Pointer,
    // SAFETY: The mode is the application's C string.
    (AT_FDCWD, path, unsafe { flags_of(mode) }), |result| (result, WARNING)
});
// Programs that are compiled with `_FORTIFY_SOURCE`, such as tar, call these variants.
#[cfg(target_env = "gnu")]
wrappers!(__open_2, __open64_2: {
    (path: Text, flags: c_int) -> c_int,
    unsafe extern "C-unwind" fn(Text, c_int) -> c_int,
    (AT_FDCWD, path, flags), |result| (result, WARNING)
});
#[cfg(target_env = "gnu")]
wrappers!(__openat_2, __openat64_2: {
    (directory: c_int, path: Text, flags: c_int) -> c_int,
    unsafe extern "C-unwind" fn(c_int, Text, c_int) -> c_int,
    (directory, path, flags), |result| (result, WARNING)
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
