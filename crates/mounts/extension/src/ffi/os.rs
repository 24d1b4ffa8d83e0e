//! The system calls that the standard library doesn't provide.

use std::ffi::{c_int, c_short, c_void};
use std::fs::File;
use std::io::{self, Read};
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use super::catching;
use crate::process;

#[repr(C)]
struct PollFd {
    descriptor: c_int,
    events: c_short,
    returned_events: c_short,
}

#[cfg(target_os = "linux")]
type PollCount = std::ffi::c_ulong;
#[cfg(not(target_os = "linux"))]
type PollCount = std::ffi::c_uint;

#[cfg(target_env = "gnu")]
pub(super) type FileOffset = std::ffi::c_long;
#[cfg(not(target_env = "gnu"))]
pub(super) type FileOffset = i64;

const POLLIN: c_short = 1;
const PROT_READ: c_int = 1;
const PROT_READ_WRITE: c_int = 3;
const MAP_SHARED: c_int = 1;
const MAP_PRIVATE: c_int = 2;

/// Linux's `O_RDONLY | O_APPEND`. Programs have no use for this combination, so it identifies the
/// library's own calls to its wrappers of the open functions.
pub(crate) const OWN_OPEN_FLAGS: c_int = 0o2000;

/// The number of bytes that every pipe has room for on Linux.
pub(crate) const PIPE_BYTES: usize = 4096;

unsafe extern "C" {
    fn poll(descriptors: *mut PollFd, count: PollCount, timeout_ms: c_int) -> c_int;
    fn getentropy(buffer: *mut u8, length: usize) -> c_int;
    pub(super) fn close(descriptor: c_int) -> c_int;
    fn write(descriptor: c_int, buffer: *const c_void, length: usize) -> isize;
    fn mmap(
        address: *mut c_void,
        length: usize,
        protection: c_int,
        flags: c_int,
        descriptor: c_int,
        offset: FileOffset,
    ) -> *mut c_void;
    fn munmap(address: *mut c_void, length: usize) -> c_int;
    safe fn pthread_atfork(
        prepare: extern "C" fn(),
        parent: extern "C" fn(),
        child: extern "C" fn(),
    ) -> c_int;
}

/// Returns the device and the inode of whatever file has this descriptor.
pub(crate) fn identity(descriptor: RawFd) -> io::Result<(u64, u64)> {
    // SAFETY: The file is never closed, and its only call fails if the descriptor isn't open.
    let file = ManuallyDrop::new(unsafe { File::from_raw_fd(descriptor) });
    file.metadata().map(|it| (it.dev(), it.ino()))
}

/// Waits until `socket` is readable or closed. Returns false if the deadline passes first.
pub(crate) fn wait_until_readable(socket: RawFd, deadline: Instant) -> io::Result<bool> {
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout_ms = c_int::try_from(left.as_micros().div_ceil(1000)).unwrap_or(c_int::MAX);
        let mut entry = PollFd {
            descriptor: socket,
            events: POLLIN,
            returned_events: 0,
        };
        // SAFETY: The array has one element.
        let ready = unsafe { poll(&raw mut entry, 1, timeout_ms) };
        if ready >= 0 {
            return Ok(ready > 0);
        }
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
}

/// Returns random bytes from the kernel, which differ between a parent and its child.
pub(crate) fn random() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    // SAFETY: The buffer has the given length.
    match unsafe { getentropy(bytes.as_mut_ptr(), bytes.len()) } {
        0 => Ok(bytes),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns up to [`PIPE_BYTES`] of a file, without causing an inotify event.
///
/// The kernel copies the mapped bytes into a pipe. If the file is truncated meanwhile, that call
/// fails, whereas an access by the process would raise `SIGBUS`.
pub(crate) fn read_mapped(file: &File) -> io::Result<Vec<u8>> {
    let bytes = usize::try_from(file.metadata()?.len()).map_or(PIPE_BYTES, |n| n.min(PIPE_BYTES));
    let (mut reader, writer) = io::pipe()?;
    let (anywhere, descriptor) = (std::ptr::null_mut(), file.as_raw_fd());
    // SAFETY: The kernel chooses an unused range of addresses.
    let address = unsafe { mmap(anywhere, bytes, PROT_READ, MAP_PRIVATE, descriptor, 0) };
    if address.addr() == usize::MAX {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: The range is mapped.
    let written = unsafe { write(writer.as_raw_fd(), address, bytes) };
    let written = usize::try_from(written).map_err(|_| io::Error::last_os_error());
    // SAFETY: The range was mapped above, and there is no reference to it.
    unsafe { munmap(address, bytes) };
    let mut contents = vec![0; written?];
    reader.read_exact(&mut contents)?;
    Ok(contents)
}

/// Installs the handlers for `fork()`, once.
pub(super) fn watch_forks() {
    extern "C" fn prepare() {
        catching((), process::before_fork);
    }
    extern "C" fn parent() {
        catching((), process::after_fork_in_parent);
    }
    extern "C" fn child() {
        catching((), || {
            process::after_fork_in_child(|socket| {
                // SAFETY: The socket's owner neither uses nor closes an inherited descriptor.
                unsafe { close(socket) };
            });
        });
    }
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let result = pthread_atfork(prepare, parent, child);
        assert_eq!(result, 0, "failed to install the fork handlers");
    });
}

/// Converts an address to a function pointer.
///
/// # Safety
///
/// `F` must be the type of a pointer to the function at `address`.
#[cfg(any(shared_library, test))]
pub(super) unsafe fn function_at<F: Copy>(address: *mut c_void) -> F {
    const { assert!(size_of::<F>() == size_of::<*mut c_void>()) };
    // SAFETY: Guaranteed by the caller.
    unsafe { std::mem::transmute_copy(&address) }
}

/// The start of a file, shared with other processes as atomic words.
pub(crate) struct Mapping(*const [AtomicU64]);

// SAFETY: The memory is accessed only atomically, and any thread may unmap it.
unsafe impl Send for Mapping {}
// SAFETY: As above.
unsafe impl Sync for Mapping {}

impl Mapping {
    pub(crate) fn new(file: &File, bytes: usize) -> io::Result<Self> {
        Self::with_protection(file, bytes, PROT_READ_WRITE)
    }

    fn with_protection(file: &File, bytes: usize, protection: c_int) -> io::Result<Self> {
        if file.metadata()?.len() < bytes as u64 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (anywhere, descriptor) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: The kernel chooses an unused range of addresses.
        let address = unsafe { mmap(anywhere, bytes, protection, MAP_SHARED, descriptor, 0) };
        if address.addr() == usize::MAX {
            return Err(io::Error::last_os_error());
        }
        Ok(Self(std::ptr::slice_from_raw_parts(
            address.cast(),
            bytes / 8,
        )))
    }

    /// Returns the word at a byte offset.
    pub(crate) fn word(&self, offset: usize) -> &AtomicU64 {
        // SAFETY: The memory is aligned and stays mapped until the drop, and the node never
        // truncates the file.
        let words = unsafe { &*self.0 };
        &words[offset / 8]
    }
}

/// A whole file that another process writes.
pub(crate) struct ReadOnlyMapping(Mapping);

impl ReadOnlyMapping {
    pub(crate) fn new(file: &File) -> io::Result<Self> {
        // A smaller processor may implement the load of a word with a write.
        if !cfg!(target_pointer_width = "64") {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let bytes = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        Mapping::with_protection(file, bytes / 8 * 8, PROT_READ).map(Self)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.0.len() * 8
    }

    /// Returns the word at a byte offset. Only relaxed loads are allowed on read-only memory.
    pub(crate) fn word(&self, offset: usize) -> [u8; 8] {
        self.0.word(offset).load(Ordering::Relaxed).to_ne_bytes()
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: The range was mapped by `new`, and no reference to it remains.
        unsafe { munmap(self.0.cast_mut().cast(), self.0.len() * 8) };
    }
}

/// Makes the kernel kill the process of `command` when the thread that starts it ends.
#[cfg(all(not(shared_library), target_os = "linux"))]
pub fn kill_with_parent(command: &mut std::process::Command) {
    use std::os::unix::process::{CommandExt, parent_id};

    const PR_SET_PDEATHSIG: c_int = 1;
    const SIGKILL: std::ffi::c_ulong = 9;
    unsafe extern "C" {
        fn prctl(operation: c_int, ...) -> c_int;
    }
    let parent = std::process::id();
    // SAFETY: The operation takes one integer.
    let arm = move || match unsafe { prctl(PR_SET_PDEATHSIG, SIGKILL) } {
        -1 => Err(io::Error::last_os_error()),
        // The parent may have ended before the call.
        _ if parent_id() != parent => Err(io::ErrorKind::BrokenPipe.into()),
        _ => Ok(()),
    };
    // SAFETY: The closure makes only system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(arm) };
}
