//! Nodes on processors of their own, where the question is what something costs the nodes: a load that shares theirs pays its own part of it
//! there too.

use std::io;

/// Who gets a half of the processors.
#[derive(Clone, Copy)]
pub(crate) enum Half {
    Nodes,
    Load,
}

/// Does `work`, and so starts its processes, on a half of this thread's processors; on all of them where there is one.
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

/// Other systems place it as they like.
#[cfg(not(target_os = "linux"))]
pub(crate) fn on_half<T>(_half: Half, work: impl FnOnce() -> T) -> io::Result<T> {
    Ok(work())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn a_process_gets_half_and_this_thread_keeps_all() {
        let count = || {
            let all = std::thread::available_parallelism();
            all.expect("it is known here").get()
        };
        let before = count();
        let told = on_half(Half::Nodes, || Command::new("nproc").output())
            .flatten()
            .expect("it is part of every Linux");
        let told = String::from_utf8(told.stdout).expect("a number");
        assert_eq!(told.trim(), before.div_ceil(2).to_string());
        assert_eq!(on_half(Half::Load, count).unwrap(), (before / 2).max(1));
        assert_eq!(count(), before);
    }
}
