//! Asks the kernel whether any process has a file open for writing.
//!
//! SQLite's locks don't tell. An idle connection has none unless it is in WAL mode, and with the
//! journal mode MEMORY or OFF, it goes on writing to a file that has been renamed.

use std::fs::File;
use std::io::{self, ErrorKind};

/// Like [`has_writer`], but returns false if this process isn't allowed or able to know. The caller
/// must also notice a write in another way.
///
/// # Errors
///
/// Fails if the lease can't be ended, or the file system can't be identified.
pub fn has_known_writer(file: &File) -> io::Result<bool> {
    match has_writer(file) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(false),
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(false),
        known => known,
    }
}

/// Returns whether `file`, which must be read-only, is open for writing elsewhere. The result is
/// false unless the file system is local and has leases.
///
/// # Errors
///
/// Fails with `PermissionDenied` unless the process owns the file or has `CAP_LEASE`. Also fails if
/// the lease can't be ended, or the file system can't be identified.
#[cfg(target_os = "linux")]
pub fn has_writer(file: &File) -> io::Result<bool> {
    use libc::{EACCES, EAGAIN, F_RDLCK, F_SETLEASE, F_UNLCK, SIGURG, c_int};
    use std::os::fd::AsRawFd;

    /// The `libc` crate lacks this constant.
    const F_SETSIG: c_int = 10;

    let control = |command: c_int, argument: c_int| {
        // SAFETY: The descriptor is open, and these commands take an integer.
        match unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    };
    // An open during the lease sends a signal, and the default one would end the process.
    match control(F_SETSIG, SIGURG).and_then(|()| control(F_SETLEASE, F_RDLCK)) {
        Ok(()) => control(F_SETLEASE, F_UNLCK).map(|()| false),
        Err(error) if error.raw_os_error() == Some(EAGAIN) => Ok(!is_remote(file)?),
        Err(error) if error.raw_os_error() == Some(EACCES) => Err(error),
        // The file system or a sandbox has no leases.
        Err(_) => Ok(false),
    }
}

/// Fails, because only Linux can tell.
///
/// # Errors
///
/// Always fails with `Unsupported`.
#[cfg(not(target_os = "linux"))]
pub fn has_writer(_: &File) -> io::Result<bool> {
    Err(ErrorKind::Unsupported.into())
}

/// Returns whether the file system also refuses a lease that its server hasn't delegated.
#[cfg(target_os = "linux")]
fn is_remote(file: &File) -> io::Result<bool> {
    use std::os::fd::AsRawFd;

    /// NFS, CIFS and SMB 2.
    const REMOTE: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

    let mut system = std::mem::MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: The descriptor is open, and the buffer has the type that the call fills.
    if unsafe { libc::fstatfs(file.as_raw_fd(), system.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: The call has succeeded.
    let kind = i128::from(unsafe { system.assume_init() }.f_type) & i128::from(u32::MAX);
    Ok(REMOTE.map(i128::from).contains(&kind))
}
