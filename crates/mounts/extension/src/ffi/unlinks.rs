//! Wrappers of the C functions that delete, rename, link and truncate the files of mounts.
//!
//! A wrapper can run in a signal handler or after `fork()`. It therefore neither allocates nor
//! locks, unless the file or its directory is mounted, or the call follows a symbolic link.

use std::ffi::{CStr, CString, OsStr, c_int, c_uint};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use sqlrep_pages_wire::directory::MARKER;

use super::os::FileOffset;
use super::preload::real_function;
use super::types::Text;
use super::{IS_IN_EXTENSION, catching, descriptors};
use crate::error::{Error, Result};
use crate::{markers, removal, warnings};

pub(super) const AT_FDCWD: c_int = -100;
const RENAME_NOREPLACE: c_uint = 1;
const PATH_BYTES_MAX: usize = 4096;
pub(super) const EPERM: c_int = 1;
const EIO: c_int = 5;

unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
    fn faccessat(directory: c_int, path: Text, mode: c_int, flags: c_int) -> c_int;
    fn readlinkat(directory: c_int, path: Text, buffer: *mut u8, bytes: usize) -> isize;
}

/// A path, and the descriptor of the directory that it is relative to.
#[derive(Clone, Copy)]
pub(super) struct Place<'a>(c_int, &'a [u8]);

impl Place<'_> {
    /// # Safety
    ///
    /// `path` must be null, or a C string that outlives the result.
    pub(super) unsafe fn new(directory: c_int, path: Text) -> Self {
        // SAFETY: Guaranteed by the caller.
        let path = (!path.is_null()).then(|| unsafe { CStr::from_ptr(path) });
        Self(directory, path.map_or(&[], CStr::to_bytes))
    }

    pub(super) fn bytes(&self) -> &[u8] {
        self.1
    }

    fn split(&self) -> (&[u8], &[u8]) {
        let slash = self.1.iter().rposition(|byte| *byte == b'/');
        self.1.split_at(slash.map_or(0, |at| at + 1))
    }

    /// Returns whether the file exists whose path consists of `parts`.
    fn exists(self, parts: &[&[u8]]) -> bool {
        let (mut marker, mut length) = ([0_u8; PATH_BYTES_MAX], 0);
        for part in parts {
            if length + part.len() >= PATH_BYTES_MAX {
                return false;
            }
            marker[length..][..part.len()].copy_from_slice(part);
            length += part.len();
        }
        // SAFETY: The buffer ends with a zero byte.
        unsafe { faccessat(self.0, marker.as_ptr().cast(), 0, 0) == 0 }
    }

    fn may_be_mounted(self) -> bool {
        let (directory, name) = self.split();
        !name.is_empty()
            && (name.ends_with(b"-sqlrep")
                || self.exists(&[directory, MARKER.as_bytes()])
                || self.exists(&[directory, b".", name, b"-sqlrep"])
                || (markers::is_listed_name(OsStr::from_bytes(name)) && self.is_symbolic_link()))
    }

    fn is_symbolic_link(self) -> bool {
        // SAFETY: A path that isn't empty is a C string, and the buffer has one byte.
        !self.1.is_empty() && unsafe { readlinkat(self.0, self.1.as_ptr().cast(), &mut 0, 1) } > 0
    }

    /// Like [`resolve`](Self::resolve), but follows a symbolic link.
    fn target(self) -> PathBuf {
        let path = self.resolve();
        path.canonicalize().unwrap_or(path)
    }

    /// Returns the path with a canonical directory, if that directory exists.
    fn resolve(self) -> PathBuf {
        let base = match self.0 {
            AT_FDCWD => PathBuf::from("."),
            descriptor => format!("/proc/self/fd/{descriptor}").into(),
        };
        let (directory, name) = self.split();
        let directory = base.join(OsStr::from_bytes(directory));
        let directory = directory.canonicalize().unwrap_or(directory);
        directory.join(OsStr::from_bytes(name))
    }
}

/// Runs `change` if `place` or another path of the call may belong to a mount. Returns
/// the wrapper's result, or `None` if the C library must handle the call.
fn intercept(
    place: Place<'_>,
    has_other: impl FnOnce() -> bool,
    change: impl FnOnce() -> Result<bool>,
) -> Option<c_int> {
    // SAFETY: The pointer is valid in this thread.
    let before = unsafe { __errno_location().read() };
    let is_concerned = (place.may_be_mounted() || has_other())
        && !IS_IN_EXTENSION.get()
        // A node removes placeholders itself.
        && !std::env::current_exe().is_ok_and(|program| program.ends_with("sqlrep"));
    let panicked = || Err(Error::Unavailable("internal error".into()));
    let (result, errno) = match is_concerned.then(|| catching(panicked(), change)) {
        None | Some(Ok(false)) => (None, before),
        Some(Ok(true)) => (Some(0), before),
        Some(Err(error)) => {
            let path = Path::new(OsStr::from_bytes(place.1)).display();
            catching((), || warnings::print(&format!("{path}: {error}")));
            let is_rejected = matches!(error, Error::Rejected(_));
            (Some(-1), if is_rejected { EPERM } else { EIO })
        }
    };
    // SAFETY: As above.
    unsafe { __errno_location().write(errno) };
    result
}

/// Returns whether the file that `place` leads to fails `check`, and sets `errno` if so.
pub(super) fn forbids_open(place: Place<'_>, check: impl FnOnce(&Path) -> Result<()>) -> bool {
    let check = || check(&place.target()).map(|()| false);
    intercept(place, || place.is_symbolic_link(), check).is_some()
}

fn on_link(from: Place<'_>) -> Option<c_int> {
    let check = || removal::require_copyable(&from.resolve()).map(|()| false);
    intercept(from, || false, check)
}

fn on_truncate(place: Place<'_>) -> Option<c_int> {
    forbids_open(place, removal::require_overwritable).then_some(-1)
}

/// The call would fail anyway, but the program must be kept from deleting the database next.
fn on_ftruncate(descriptor: c_int) -> Option<c_int> {
    let path =
        descriptors::forbids_writes(descriptor).then(|| format!("/proc/self/fd/{descriptor}"));
    on_truncate(Place(AT_FDCWD, CString::new(path?).ok()?.as_bytes()))
}

fn on_unlink(place: Place<'_>) -> Option<c_int> {
    intercept(place, || false, || removal::delete(&place.resolve()))
}

fn on_rename(from: Place<'_>, to: Place<'_>, flags: c_uint) -> Option<c_int> {
    if from.1.is_empty() || to.1.is_empty() {
        return None;
    }
    let has_other = || to.may_be_mounted() || from.exists(&[from.1, b"/", MARKER.as_bytes()]);
    intercept(from, has_other, || {
        let (from, to) = (from.resolve(), to.resolve());
        if flags > RENAME_NOREPLACE {
            removal::protect_marker(&from)?;
            removal::protect_marker(&to)?;
            removal::require_ordinary(&from)?;
            return removal::require_ordinary(&to).map(|()| false);
        }
        removal::rename(&from, &to, flags == 0)
    })
}

/// Defines a wrapper that calls the real function unless `$handled` has a result.
macro_rules! wrapper {
    ($(#[$attribute:meta])* $name:ident($($argument:ident: $type:ty),*) => $handled:expr) => {
        $(#[$attribute])*
        #[cfg_attr(shared_library, unsafe(no_mangle))]
        unsafe extern "C" fn $name($($argument: $type),*) -> c_int {
            // SAFETY: The paths are the application's C strings.
            #[allow(unused_unsafe, reason = "some calls have no path")]
            if let Some(result) = unsafe { $handled } {
                return result;
            }
            let real = real_function!($name as unsafe extern "C" fn($($type),*) -> c_int);
            // SAFETY: The arguments are the application's own.
            unsafe { real($($argument),*) }
        }
    };
}

wrapper!(unlink(path: Text) => on_unlink(Place::new(AT_FDCWD, path)));
wrapper!(remove(path: Text) => on_unlink(Place::new(AT_FDCWD, path)));
wrapper!(unlinkat(at: c_int, path: Text, flags: c_int) =>
    (flags == 0).then(|| on_unlink(Place::new(at, path))).flatten());
wrapper!(truncate(path: Text, bytes: FileOffset) => on_truncate(Place::new(AT_FDCWD, path)));
wrapper!(#[cfg(target_env = "gnu")]
    truncate64(path: Text, bytes: i64) => on_truncate(Place::new(AT_FDCWD, path)));
wrapper!(ftruncate(descriptor: c_int, bytes: FileOffset) => on_ftruncate(descriptor));
wrapper!(#[cfg(target_env = "gnu")]
    ftruncate64(descriptor: c_int, bytes: i64) => on_ftruncate(descriptor));
wrapper!(link(from: Text, to: Text) => on_link(Place::new(AT_FDCWD, from)));
wrapper!(linkat(from_at: c_int, from: Text, to_at: c_int, to: Text, flags: c_int) =>
    on_link(Place::new(from_at, from)));
wrapper!(rename(from: Text, to: Text) =>
    on_rename(Place::new(AT_FDCWD, from), Place::new(AT_FDCWD, to), 0));
wrapper!(renameat(from_at: c_int, from: Text, to_at: c_int, to: Text) =>
    on_rename(Place::new(from_at, from), Place::new(to_at, to), 0));
wrapper!(#[cfg(target_env = "gnu")]
    renameat2(from_at: c_int, from: Text, to_at: c_int, to: Text, flags: c_uint) =>
    on_rename(Place::new(from_at, from), Place::new(to_at, to), flags));
