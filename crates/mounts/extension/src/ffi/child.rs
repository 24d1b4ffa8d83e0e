//! The system calls that a supervisor needs for its program, and that have no safe wrapper.
#![allow(
    clippy::missing_errors_doc,
    reason = "the module is internal to sqlrep"
)]

use std::ffi::{c_int, c_ulong};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;

#[cfg(target_env = "musl")]
type Limit = u64;
#[cfg(not(target_env = "musl"))]
type Limit = c_ulong;

const F_SETFL: c_int = 4;
const F_SETOWN: c_int = 8;
const F_SETSIG: c_int = 10;
const O_ASYNC: c_int = 0o20_000;
const PR_CAPBSET_READ: c_int = 23;
const PR_CAPBSET_DROP: c_int = 24;
const PR_SET_NO_NEW_PRIVS: c_int = 38;
const RLIMIT_NOFILE: c_int = 7;
const SIGKILL: c_int = 9;

unsafe extern "C" {
    fn fcntl(descriptor: c_int, command: c_int, ...) -> c_int;
    fn prctl(operation: c_int, ...) -> c_int;
    fn setgid(group: u32) -> c_int;
    fn setgroups(count: usize, groups: *const u32) -> c_int;
    fn setuid(user: u32) -> c_int;
    fn getrlimit(resource: c_int, limits: *mut [Limit; 2]) -> c_int;
    fn setrlimit(resource: c_int, limits: *const [Limit; 2]) -> c_int;
}

pub(super) fn check(result: c_int) -> io::Result<()> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Makes the kernel kill a process group when the returned descriptors are closed, which also
/// happens if this process is killed.
///
/// They are the ends of a pipe. Closing either is an I/O event for the other, whose signal for such
/// events is SIGKILL. The kernel refers to the group itself, so a reuse of its ID is harmless.
pub fn kill_group_on_close(group: i32) -> io::Result<[OwnedFd; 2]> {
    let (reader, writer) = io::pipe()?;
    let ends: [OwnedFd; 2] = [reader.into(), writer.into()];
    for end in &ends {
        for (command, value) in [(F_SETOWN, -group), (F_SETSIG, SIGKILL), (F_SETFL, O_ASYNC)] {
            // SAFETY: The descriptor is open, and each of these commands takes one integer.
            check(unsafe { fcntl(end.as_raw_fd(), command, value) })?;
        }
    }
    Ok(ends)
}

/// Calls `prctl` with one argument. The kernel requires the unused ones to be zero.
pub(super) fn control(operation: c_int, argument: c_ulong) -> c_int {
    const UNUSED: c_ulong = 0;
    // SAFETY: The operations of this module take integers, and access no memory.
    unsafe { prctl(operation, argument, UNUSED, UNUSED, UNUSED) }
}

/// Makes the process of `command` change from root to another user, with no capabilities and no way
/// to gain any. Unlike with [`CommandExt::uid`], it can have supplementary `groups`.
pub fn run_unprivileged(command: &mut Command, user: u32, group: u32, groups: Vec<u32>) {
    let change = move || {
        let mut capability = 0;
        // Reading fails after the last capability that the kernel knows.
        while control(PR_CAPBSET_READ, capability) >= 0 {
            check(control(PR_CAPBSET_DROP, capability))?;
            capability += 1;
        }
        check(control(PR_SET_NO_NEW_PRIVS, 1))?;
        // SAFETY: The pointer is valid for that number of groups.
        check(unsafe { setgroups(groups.len(), groups.as_ptr()) })?;
        // SAFETY: The function takes an integer.
        check(unsafe { setgid(group) })?;
        // SAFETY: The function takes an integer.
        check(unsafe { setuid(user) })
    };
    // SAFETY: The closure makes only system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(change) };
}

/// The soft and the hard limit on open files.
#[derive(Clone, Copy)]
pub struct DescriptorLimits([Limit; 2]);

impl DescriptorLimits {
    /// Returns the limits of this process.
    pub fn current() -> io::Result<Self> {
        let mut limits = [0; 2];
        // SAFETY: The array has the layout of `struct rlimit`.
        check(unsafe { getrlimit(RLIMIT_NOFILE, &raw mut limits) })?;
        Ok(Self(limits))
    }

    /// Gives these limits to the process of `command`.
    pub fn apply_to(self, command: &mut Command) {
        // SAFETY: The array has the layout of `struct rlimit`.
        let apply = move || check(unsafe { setrlimit(RLIMIT_NOFILE, &raw const self.0) });
        // SAFETY: The closure makes only a system call, and neither allocates nor locks.
        unsafe { command.pre_exec(apply) };
    }
}
