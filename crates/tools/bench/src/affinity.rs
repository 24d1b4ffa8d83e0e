//! CPU affinity: runs the nodes and the load generator on separate processors.
//!
//! This isolates the cost that a feature has on the nodes. If the load generator shared their
//! processors, its own work, such as client-side encryption, would be included in that cost.

use std::io;

/// Selects a half of the processors by what runs on it.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    Nodes,
    Load,
}

/// Runs `work` on one half of this thread's processors. Processes that `work` starts inherit the
/// affinity. On a single-processor machine, both halves are that processor.
#[cfg(target_os = "linux")]
pub(crate) fn on_half<T>(half: Half, work: impl FnOnce() -> T) -> io::Result<T> {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
    let all = sched_getaffinity(None)?;
    let numbers: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|at| all.is_set(*at)).collect();
    let middle = numbers.len().div_ceil(2);
    let numbers = match half {
        Half::Nodes => &numbers[..middle],
        Half::Load => &numbers[middle.min(numbers.len() - 1)..],
    };
    let mut own = CpuSet::new();
    numbers.iter().for_each(|number| own.set(*number));
    sched_setaffinity(None, &own)?;
    let done = work();
    sched_setaffinity(None, &all)?;
    Ok(done)
}

/// Runs `work` without setting an affinity, which is only supported on Linux.
#[cfg(not(target_os = "linux"))]
pub(crate) fn on_half<T>(_half: Half, work: impl FnOnce() -> T) -> io::Result<T> {
    Ok(work())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn child_gets_half_of_the_processors_and_affinity_is_restored() {
        let count = || {
            let all = std::thread::available_parallelism();
            all.expect("Linux reports the processor count").get()
        };
        let before = count();
        let stdout = on_half(Half::Nodes, || Command::new("nproc").output())
            .flatten()
            .expect("failed to run nproc");
        let stdout = String::from_utf8(stdout.stdout).expect("nproc prints ASCII");
        assert_eq!(stdout.trim(), before.div_ceil(2).to_string());
        assert_eq!(on_half(Half::Load, count).unwrap(), (before / 2).max(1));
        assert_eq!(count(), before);
    }
}
