//! Takes away what a program can do with one of its descriptors.
//!
//! The kernel then fails the calls with `EBADF`, whichever function the program uses. It can still
//! examine the file, change its times and close it.

use std::ffi::{CString, c_char, c_int};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::os::OWN_OPEN_FLAGS;

pub(super) const O_ACCMODE: c_int = 0o3;
pub(super) const O_WRONLY: c_int = 0o1;
const O_NONBLOCK: c_int = 0o4000;
const O_CLOEXEC: c_int = 0o2_000_000;
const W_OK: c_int = 2;
const F_GETFD: c_int = 1;
const F_GETFL: c_int = 3;
const FD_CLOEXEC: c_int = 1;

unsafe extern "C" {
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn access(path: *const c_char, mode: c_int) -> c_int;
    fn fcntl(descriptor: c_int, command: c_int, ...) -> c_int;
    fn dup3(old: c_int, new: c_int, flags: c_int) -> c_int;
}

fn checked(result: c_int) -> io::Result<c_int> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(result),
    }
}

fn query(descriptor: RawFd, command: c_int) -> io::Result<c_int> {
    // SAFETY: The callers' commands ignore the argument, which the library's wrapper declares.
    checked(unsafe { fcntl(descriptor, command, 0_usize) })
}

/// Returns whether the file's permissions forbid writing. An open would tell that too, but closing
/// it would drop the program's locks.
pub(crate) fn is_write_protected(path: &Path) -> bool {
    let denies = |path: CString| {
        // SAFETY: The path is a C string.
        let result = checked(unsafe { access(path.as_ptr(), W_OK) });
        result.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    };
    CString::new(path.as_os_str().as_bytes()).is_ok_and(denies)
}

/// Replaces a descriptor with one for the same file that allows none of its reads and writes.
/// `is_same` is asked at the last moment, because another thread may close the descriptor.
pub(crate) fn disable(descriptor: RawFd, is_same: impl FnOnce() -> bool) -> io::Result<()> {
    // Linux has the mode 3 for neither reading nor writing, but `flock` needs one of them.
    let mode = match query(descriptor, F_GETFL)? & O_ACCMODE {
        O_WRONLY => OWN_OPEN_FLAGS,
        _ => O_ACCMODE,
    };
    reopen(descriptor, mode, is_same)
}

/// Returns the flag `O_CLOEXEC` of a descriptor.
fn exec_flag(descriptor: RawFd) -> io::Result<c_int> {
    match query(descriptor, F_GETFD)? & FD_CLOEXEC {
        0 => Ok(0),
        _ => Ok(O_CLOEXEC),
    }
}

fn open_again(descriptor: RawFd, flags: c_int) -> io::Result<OwnedFd> {
    let path = CString::new(format!("/proc/self/fd/{descriptor}"))?;
    // SAFETY: The path is a C string.
    let new = checked(unsafe { open(path.as_ptr(), flags | O_NONBLOCK, 0) })?;
    // SAFETY: The descriptor is new.
    Ok(unsafe { OwnedFd::from_raw_fd(new) })
}

fn reopen(descriptor: RawFd, mode: c_int, is_same: impl FnOnce() -> bool) -> io::Result<()> {
    let flags = exec_flag(descriptor)?;
    let disabled = open_again(descriptor, mode | O_CLOEXEC)?;
    if is_same() {
        // SAFETY: The program's descriptor stays open, and refers to the same file.
        checked(unsafe { dup3(disabled.as_raw_fd(), descriptor, flags) })?;
    }
    Ok(())
}

#[cfg(any(shared_library, test))]
pub(crate) use preloaded::*;

/// The part that only the wrappers of the C library need.
#[cfg(any(shared_library, test))]
mod preloaded {
    use std::ffi::c_int;
    use std::fs::File;
    use std::io;
    use std::mem::ManuallyDrop;
    use std::os::fd::{FromRawFd, OwnedFd, RawFd};
    use std::os::unix::fs::MetadataExt;

    use super::{F_GETFL, O_ACCMODE, O_NONBLOCK, O_WRONLY, OWN_OPEN_FLAGS};
    use super::{exec_flag, open_again, query, reopen};

    const O_PATH: c_int = 0o10_000_000;

    /// Returns a file that doesn't close its descriptor, which must not be negative.
    pub(crate) fn borrow(descriptor: RawFd) -> ManuallyDrop<File> {
        // SAFETY: The file never closes the descriptor.
        ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) })
    }

    /// Replaces a new descriptor with one for the same file that allows none of its reads and
    /// writes. It has the opposite mode if there is one, with which `flock` needs no help.
    pub(crate) fn disable_new(descriptor: RawFd) -> io::Result<()> {
        let mode = match query(descriptor, F_GETFL)? & O_ACCMODE {
            O_WRONLY => return make_read_only(descriptor),
            0 => O_WRONLY,
            _ => O_ACCMODE,
        };
        // Both modes need the permission to write.
        reopen(descriptor, mode, || true).or_else(|_| reopen(descriptor, O_PATH, || true))?;
        crate::ffi::locks::register(descriptor);
        Ok(())
    }

    /// Replaces a descriptor with one that can only read the same file.
    pub(crate) fn make_read_only(descriptor: RawFd) -> io::Result<()> {
        reopen(descriptor, OWN_OPEN_FLAGS, || true)
    }

    fn has_flags(descriptor: RawFd, test: impl FnOnce(c_int) -> bool) -> bool {
        query(descriptor, F_GETFL).is_ok_and(test)
    }

    pub(crate) fn forbids_writes(descriptor: RawFd) -> bool {
        has_flags(descriptor, |flags| {
            matches!(flags & O_ACCMODE, 0 | O_ACCMODE)
        })
    }

    pub(crate) fn has_no_access(descriptor: RawFd) -> bool {
        has_flags(descriptor, |flags| flags & O_ACCMODE == O_ACCMODE)
    }

    pub(crate) fn is_write_only(descriptor: RawFd) -> bool {
        has_flags(descriptor, |flags| flags & O_ACCMODE == O_WRONLY)
    }

    /// Returns whether the descriptor has the flags with which [`disable_new`] prevents reads.
    pub(crate) fn is_unreadable(descriptor: RawFd) -> bool {
        has_flags(descriptor, |flags| {
            flags & O_PATH != 0
                || flags & O_NONBLOCK != 0 && matches!(flags & O_ACCMODE, O_WRONLY | O_ACCMODE)
        })
    }

    /// Opens the descriptor's file for reading. `exec` closes both descriptors or neither.
    pub(crate) fn open_companion(descriptor: RawFd) -> io::Result<OwnedFd> {
        open_again(descriptor, OWN_OPEN_FLAGS | exec_flag(descriptor)?)
    }

    pub(crate) fn is_companion(companion: RawFd, descriptor: RawFd) -> bool {
        let file = |descriptor| {
            let found = borrow(descriptor).metadata().ok()?;
            Some((found.dev(), found.ino()))
        };
        has_flags(companion, |flags| {
            flags & (O_ACCMODE | OWN_OPEN_FLAGS) == OWN_OPEN_FLAGS
        }) && file(companion).is_some_and(|it| Some(it) == file(descriptor))
    }
}
