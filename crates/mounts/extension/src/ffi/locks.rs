//! Keeps locks working on a descriptor of a marker that has been made unreadable.
//!
//! The kernel grants `flock` only on a descriptor that can read or write, and a read lock of
//! `fcntl` only on one that can read. The wrappers take such a lock through a *companion*: a
//! readable descriptor of the same file that the program never sees, and that is closed with the
//! program's. A duplicate or another program that inherits the descriptor has no companion, and
//! gets `EBADF` instead of a lock that would end too early.
//!
//! A lock of `flock` must last until the last duplicate is closed, which a companion can't follow.
//! A descriptor that was opened for reading is write-only, and needs none. One that was opened for
//! writing too becomes read-only when it is locked: a program opens the source of a copy only for
//! reading, whereas a write would destroy the marker.
//!
//! The rules for wrappers in [`copies`](super::copies) apply. For any other descriptor, a wrapper
//! only looks at the table.

use std::ffi::c_int;
use std::ops::RangeInclusive;
use std::os::fd::IntoRawFd;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI32};

use super::copies::without_cancellation;
use super::preload::real_function;
use super::types::Pointer;
use super::{descriptors, os};

/// The commands of `fcntl` that test or change a lock: the classic ones, their 64-bit variants,
/// and those for locks of an open file description.
const LOCK_COMMANDS: [RangeInclusive<c_int>; 3] = [5..=7, 12..=14, 36..=38];

/// A descriptor with a higher number gets no companion.
const DESCRIPTORS_MAX: usize = 1 << 16;

const ORDINARY: c_int = 0;
const WITHOUT_COMPANION: c_int = -1;

/// For each descriptor, one of the constants above or its companion plus 1.
///
/// An entry is only a hint, and is verified before it is used. Not every close passes through a
/// wrapper, and one that does leaves the entry, because a child of `vfork()` shares this memory.
static TABLE: [AtomicI32; DESCRIPTORS_MAX] = [const { AtomicI32::new(ORDINARY) }; DESCRIPTORS_MAX];

/// Whether the table has ever had an entry.
static HAS_REGISTERED: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    fn fileno(stream: Pointer) -> c_int;
}

fn entry(descriptor: c_int) -> Option<&'static AtomicI32> {
    TABLE.get(usize::try_from(descriptor).ok()?)
}

/// Records that a new descriptor has been made unreadable.
pub(crate) fn register(descriptor: c_int) {
    if let Some(entry) = entry(descriptor) {
        entry.store(WITHOUT_COMPANION, Relaxed);
        HAS_REGISTERED.store(true, Relaxed);
    }
}

fn is_registered(descriptor: c_int) -> bool {
    entry(descriptor).is_some_and(|entry| entry.load(Relaxed) != ORDINARY)
}

fn companion_in(value: c_int, descriptor: c_int) -> Option<c_int> {
    Some(value - 1).filter(|it| *it >= 0 && descriptors::is_companion(*it, descriptor))
}

/// Returns the companion of a registered descriptor, and opens it if necessary.
fn find_companion(descriptor: c_int) -> Option<c_int> {
    let entry = entry(descriptor)?;
    if !descriptors::is_unreadable(descriptor) {
        entry.store(ORDINARY, Relaxed);
        return None;
    }
    let value = entry.load(Relaxed);
    if let Some(companion) = companion_in(value, descriptor) {
        return Some(companion);
    }
    let companion = descriptors::open_companion(descriptor).ok()?.into_raw_fd();
    match entry.compare_exchange(value, companion + 1, Relaxed, Relaxed) {
        Ok(_) => Some(companion),
        // Another thread was faster. Closing this descriptor would drop that thread's lock.
        Err(value) => companion_in(value, descriptor),
    }
}

/// Returns the descriptor through which `fcntl` locks.
fn for_fcntl(descriptor: c_int) -> c_int {
    if !is_registered(descriptor) {
        return descriptor;
    }
    without_cancellation(|| find_companion(descriptor).unwrap_or(descriptor))
}

/// Returns the descriptor through which `flock` locks.
fn for_flock(descriptor: c_int) -> c_int {
    if !is_registered(descriptor) {
        return descriptor;
    }
    without_cancellation(|| {
        if descriptors::is_write_only(descriptor) {
            return descriptor;
        }
        if descriptors::has_no_access(descriptor) {
            close_companion(descriptor);
            // After a failure, the kernel rejects the lock.
            drop(descriptors::make_read_only(descriptor));
            return descriptor;
        }
        find_companion(descriptor).unwrap_or(descriptor)
    })
}

fn close_companion(descriptor: c_int) {
    let value = entry(descriptor).map_or(ORDINARY, |entry| entry.load(Relaxed));
    if value > 0 {
        without_cancellation(|| {
            let companion = companion_in(value, descriptor);
            if let Some(companion) = companion.filter(|_| descriptors::is_unreadable(descriptor)) {
                // SAFETY: The companion belongs to this module.
                unsafe { os::close(companion) };
            }
        });
    }
}

#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C-unwind" fn flock(descriptor: c_int, operation: c_int) -> c_int {
    let real = real_function!(flock as unsafe extern "C-unwind" fn(c_int, c_int) -> c_int);
    // SAFETY: The call has no pointer.
    unsafe { real(for_flock(descriptor), operation) }
}

/// Defines a wrapper of `fcntl`. Linux passes its variadic argument like a fixed one.
macro_rules! fcntl_wrapper {
    ($name:ident) => {
        #[cfg_attr(shared_library, unsafe(no_mangle))]
        unsafe extern "C-unwind" fn $name(file: c_int, command: c_int, argument: usize) -> c_int {
            type Real = unsafe extern "C-unwind" fn(c_int, c_int, ...) -> c_int;
            let real = real_function!($name as Real);
            let file = match LOCK_COMMANDS.iter().any(|range| range.contains(&command)) {
                true => for_fcntl(file),
                false => file,
            };
            // SAFETY: The argument is the application's own.
            unsafe { real(file, command, argument) }
        }
    };
}
fcntl_wrapper!(fcntl);
#[cfg(target_env = "gnu")]
fcntl_wrapper!(fcntl64);

#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C-unwind" fn close(descriptor: c_int) -> c_int {
    let real = real_function!(close as unsafe extern "C-unwind" fn(c_int) -> c_int);
    close_companion(descriptor);
    // SAFETY: The descriptor is the caller's own.
    unsafe { real(descriptor) }
}

#[cfg_attr(shared_library, unsafe(no_mangle))]
unsafe extern "C-unwind" fn fclose(stream: Pointer) -> c_int {
    let real = real_function!(fclose as unsafe extern "C-unwind" fn(Pointer) -> c_int);
    if HAS_REGISTERED.load(Relaxed) && !stream.is_null() {
        // SAFETY: The stream is the caller's own.
        close_companion(without_cancellation(|| unsafe { fileno(stream) }));
    }
    // SAFETY: As above.
    unsafe { real(stream) }
}
