//! The clock of leases.

use std::ffi::{c_int, c_long};
use std::time::Duration;

/// Linux's `CLOCK_BOOTTIME`, or macOS's `CLOCK_MONOTONIC`. FreeBSD's clocks of both names stop
/// while the machine is suspended.
const CLOCK: Option<c_int> = if cfg!(target_os = "linux") {
    Some(7)
} else if cfg!(target_os = "macos") {
    Some(6)
} else {
    None
};

unsafe extern "C" {
    fn clock_gettime(clock: c_int, time: *mut [c_long; 2]) -> c_int;
}

/// Returns a monotonic time that, unlike `Instant`, advances while the machine is suspended.
/// Without such a time, every transaction begins with a request.
pub(crate) fn continuous_time() -> Option<Duration> {
    let mut time = [0; 2];
    // SAFETY: The array has the layout of `struct timespec`.
    let result = unsafe { clock_gettime(CLOCK?, &raw mut time) };
    let (seconds, nanoseconds) = (time[0].try_into().ok()?, time[1].try_into().ok()?);
    (result == 0).then(|| Duration::new(seconds, nanoseconds))
}
