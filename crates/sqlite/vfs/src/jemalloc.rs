//! Configures jemalloc in a program that links it with unprefixed symbols, as `sqlrep` does.
//!
//! jemalloc's Rust bindings offer no safe way to change these settings.

use std::ffi::{CString, c_char, c_int, c_uint, c_void};
use std::time::Duration;
use std::{io, ptr};

unsafe extern "C" {
    fn mallctl(
        name: *const c_char,
        old: *mut c_void,
        old_length: *mut usize,
        new: *mut c_void,
        new_length: usize,
    ) -> c_int;
}

/// Makes jemalloc return freed pages to the operating system within `time`. By default it keeps
/// them for ten seconds, in which the short-lived buffers of large transactions add up.
///
/// The function is inline so that only its caller needs to link jemalloc.
///
/// # Errors
///
/// Fails if jemalloc rejects a setting.
#[inline]
pub fn release_freed_pages(time: Duration) -> io::Result<()> {
    let check = |code| match code {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    };
    let set_decay = |name: String| -> io::Result<c_int> {
        let name = CString::new(name)?;
        let mut milliseconds = isize::try_from(time.as_millis()).map_err(io::Error::other)?;
        let (new, length) = ((&raw mut milliseconds).cast(), size_of::<isize>());
        // SAFETY: The name is a C string, and `new` points to the `ssize_t` of a decay time.
        Ok(unsafe { mallctl(name.as_ptr(), ptr::null_mut(), ptr::null_mut(), new, length) })
    };
    check(set_decay("arenas.dirty_decay_ms".to_owned())?)?;
    let (mut arenas, mut length): (c_uint, usize) = (0, size_of::<c_uint>());
    let (name, old) = (c"arenas.narenas".as_ptr(), (&raw mut arenas).cast());
    // SAFETY: The name is a C string, and `old` points to `length` bytes for an `unsigned`.
    check(unsafe { mallctl(name, old, &raw mut length, ptr::null_mut(), 0) })?;
    for arena in 0..arenas {
        match set_decay(format!("arena.{arena}.dirty_decay_ms"))? {
            // The arena doesn't exist yet, and will get the new default.
            libc::EFAULT => {}
            code => check(code)?,
        }
    }
    Ok(())
}
