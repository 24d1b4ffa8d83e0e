//! The actions of signals that a supervisor and its program need, and that Rust's runtime hides.

use super::child::{check, control};
use std::ffi::{c_int, c_void};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};

const PR_SET_DUMPABLE: c_int = 4;
const SIGKILL: c_int = 9;
const SIGPIPE: c_int = 13;
const SIG_DFL: usize = 0;
const SIG_IGN: usize = 1;
const SIG_ERR: usize = usize::MAX;

/// Room for a `struct sigaction`, whose first field is the handler.
type Action = [usize; 64];

unsafe extern "C" {
    fn raise(signal: c_int) -> c_int;
    fn sigaction(signal: c_int, new: *const c_void, old: *mut Action) -> c_int;
    fn signal(signal: c_int, handler: usize) -> usize;
}

static WAS_SIGPIPE_IGNORED: AtomicBool = AtomicBool::new(false);

/// Rust's runtime ignores SIGPIPE before `main`, so the inherited action must be read earlier.
#[used]
#[unsafe(link_section = ".init_array")]
static AT_START: extern "C" fn() = record_sigpipe;

extern "C" fn record_sigpipe() {
    let mut action: Action = [0; _];
    // SAFETY: The array is larger than the struct, and a null pointer leaves the action unchanged.
    let result = unsafe { sigaction(SIGPIPE, ptr::null(), &raw mut action) };
    WAS_SIGPIPE_IGNORED.store(result == 0 && action[0] == SIG_IGN, Ordering::Relaxed);
}

fn set_action(number: c_int, action: usize) -> io::Result<()> {
    // SAFETY: The callers pass `SIG_DFL` or `SIG_IGN`, so no code becomes a handler.
    match unsafe { signal(number, action) } {
        SIG_ERR => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Makes the process of `command` ignore SIGPIPE if this process was started that way, as systemd's
/// services are. [`Command`] always restores the default action, which ends the process.
pub fn inherit_sigpipe(command: &mut Command) {
    if WAS_SIGPIPE_IGNORED.load(Ordering::Relaxed) {
        let ignore = || set_action(SIGPIPE, SIG_IGN);
        // SAFETY: The closure makes only a system call, and neither allocates nor locks.
        unsafe { command.pre_exec(ignore) };
    }
}

/// Ends this process by a signal, without a core dump. Returns if the process survives it.
///
/// # Errors
///
/// Fails if `number` isn't a signal.
pub fn end_by_signal(number: i32) -> io::Result<()> {
    check(control(PR_SET_DUMPABLE, 0))?;
    if number != SIGKILL {
        set_action(number, SIG_DFL)?;
    }
    // SAFETY: The function takes an integer.
    check(unsafe { raise(number) })
}
