//! CPU time of processes and threads, as reported by the operating system.

use std::time::Duration;

/// Returns the user and system time of all threads of this process, or `None` if it is unavailable.
#[cfg(unix)]
pub(crate) fn used() -> Option<Duration> {
    clock(rustix::time::ClockId::ProcessCPUTime)
}

/// Returns the CPU time of the calling thread.
#[cfg(unix)]
pub(crate) fn used_by_thread() -> Option<Duration> {
    clock(rustix::time::ClockId::ThreadCPUTime)
}

#[cfg(unix)]
fn clock(which: rustix::time::ClockId) -> Option<Duration> {
    let time = rustix::time::clock_gettime(which);
    let nanos = u32::try_from(time.tv_nsec).ok()?;
    Some(Duration::new(u64::try_from(time.tv_sec).ok()?, nanos))
}

/// Returns `None`: CPU time is not measured on this platform.
#[cfg(not(unix))]
pub(crate) fn used() -> Option<Duration> {
    None
}

/// Returns `None`: CPU time is not measured on this platform.
#[cfg(not(unix))]
pub(crate) fn used_by_thread() -> Option<Duration> {
    None
}

/// Returns the CPU time of another process, or `None` if it is unavailable or the process has
/// exited.
#[cfg(target_os = "linux")]
pub(crate) fn used_by(process: u32) -> Option<Duration> {
    let process = nix::unistd::Pid::from_raw(process.try_into().ok()?);
    let clock = nix::time::clock_getcpuclockid(process).ok()?;
    clock.now().ok().map(Duration::from)
}

/// Returns `None`: CPU time is not measured on this platform.
#[cfg(not(target_os = "linux"))]
pub(crate) fn used_by(_process: u32) -> Option<Duration> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_by_process_id_matches_own_clock() {
        let before = used().unwrap();
        let outside = used_by(std::process::id()).unwrap();
        assert!((before..=used().unwrap()).contains(&outside));
        assert_eq!(used_by(u32::MAX), None);
    }
}
