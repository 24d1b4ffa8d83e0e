//! The memory use of processes, as the operating system reports it.

/// Returns the resident set size of a process in bytes, or `None` if it is unavailable, for example
/// because the process has exited.
#[must_use]
#[cfg(target_os = "linux")]
pub fn resident_of(process: u32) -> Option<u64> {
    line(
        &std::fs::read_to_string(format!("/proc/{process}/status")).ok()?,
        "VmRSS:",
    )
}

/// Returns `None`, because this is only implemented on Linux.
#[must_use]
#[cfg(not(target_os = "linux"))]
pub fn resident_of(_process: u32) -> Option<u64> {
    None
}

/// Returns the peak resident set size of a process in bytes, or `None` if it is unavailable.
#[must_use]
#[cfg(target_os = "linux")]
pub fn most_resident_of(process: u32) -> Option<u64> {
    line(
        &std::fs::read_to_string(format!("/proc/{process}/status")).ok()?,
        "VmHWM:",
    )
}

/// Returns `None`, because this is only implemented on Linux.
#[must_use]
#[cfg(not(target_os = "linux"))]
pub fn most_resident_of(_process: u32) -> Option<u64> {
    None
}

/// Parses a line such as `VmRSS:  1234 kB` into bytes.
#[cfg(target_os = "linux")]
fn line(status: &str, name: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kib.checked_mul(1024)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn touched_memory_counts_as_resident() {
        let own = std::process::id();
        let before = resident_of(own).unwrap();
        let touched = vec![7_u8; 64 << 20];
        let after = resident_of(own).unwrap();
        assert!(
            after >= before + (32 << 20),
            "{before} {after} {}",
            touched[9]
        );
        assert!(most_resident_of(own).unwrap() >= after);
        assert_eq!(resident_of(u32::MAX), None);
        assert_eq!(line("VmRSS: x kB", "VmRSS:"), None);
    }
}
