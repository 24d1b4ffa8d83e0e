//! Descriptors through which a program can neither read nor write.
//!
//! Linux has the access mode 3 for them. Reads, writes and locks fail with `EBADF`, whichever
//! function the program calls, but it can still examine the file, change its times and close it.

use std::ffi::{CString, c_char, c_int};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

pub(super) const O_ACCMODE: c_int = 0o3;
const O_CLOEXEC: c_int = 0o2_000_000;
const F_GETFD: c_int = 1;
const FD_CLOEXEC: c_int = 1;

unsafe extern "C" {
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn fcntl(descriptor: c_int, command: c_int, ...) -> c_int;
    fn dup3(old: c_int, new: c_int, flags: c_int) -> c_int;
}

fn checked(result: c_int) -> io::Result<c_int> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(result),
    }
}

/// Replaces one of the program's descriptors with a disabled one for the same file.
pub(crate) fn disable(descriptor: RawFd) -> io::Result<()> {
    let path = CString::new(format!("/proc/self/fd/{descriptor}"))?;
    // SAFETY: The path is a C string.
    let disabled = checked(unsafe { open(path.as_ptr(), O_ACCMODE | O_CLOEXEC, 0) })?;
    // SAFETY: The descriptor is new.
    let disabled = unsafe { OwnedFd::from_raw_fd(disabled) };
    // SAFETY: The command has no argument.
    let flags = match checked(unsafe { fcntl(descriptor, F_GETFD) })? & FD_CLOEXEC {
        0 => 0,
        _ => O_CLOEXEC,
    };
    // SAFETY: The program's descriptor stays open, and refers to the same file.
    checked(unsafe { dup3(disabled.as_raw_fd(), descriptor, flags) }).map(drop)
}

#[cfg(any(shared_library, test))]
pub(super) fn is_disabled(descriptor: RawFd) -> bool {
    const F_GETFL: c_int = 3;
    // SAFETY: The command has no argument.
    checked(unsafe { fcntl(descriptor, F_GETFL) }).is_ok_and(|it| it & O_ACCMODE == O_ACCMODE)
}
