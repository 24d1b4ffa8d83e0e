//! CPU time of processes, as the machine accounts for it.

use std::time::Duration;

/// User and system time of all threads of this process so far; none where the machine doesn't tell.
#[cfg(unix)]
pub(crate) fn used() -> Option<Duration> {
    clock(rustix::time::ClockId::ProcessCPUTime)
}

/// CPU time of the calling thread.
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

/// None: this machine isn't asked.
#[cfg(not(unix))]
pub(crate) fn used() -> Option<Duration> {
    None
}

/// None: this machine isn't asked.
#[cfg(not(unix))]
pub(crate) fn used_by_thread() -> Option<Duration> {
    None
}

/// The same of another process; none where the machine doesn't tell or the process is gone.
#[cfg(target_os = "linux")]
pub(crate) fn used_by(process: u32) -> Option<Duration> {
    let process = nix::unistd::Pid::from_raw(process.try_into().ok()?);
    let clock = nix::time::clock_getcpuclockid(process).ok()?;
    clock.now().ok().map(Duration::from)
}

/// None: this machine isn't asked.
#[cfg(not(target_os = "linux"))]
pub(crate) fn used_by(_process: u32) -> Option<Duration> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_seen_alike_from_both_sides() {
        let before = used().unwrap();
        let outside = used_by(std::process::id()).unwrap();
        assert!((before..=used().unwrap()).contains(&outside));
        assert_eq!(used_by(u32::MAX), None);
    }
}
