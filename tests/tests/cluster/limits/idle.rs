//! An idle node sleeps on kernel timers.

use crate::harness::cluster::Cluster;
use crate::harness::waiting::until;

/// Number of tasks that wait for a tick of `Ticker`, each of which needs at most one timer.
const PERIODIC_TASKS: usize = 13;

#[test]
fn background_tasks_wait_on_kernel_timers() {
    let mut cluster = Cluster::with_flags(1, &[]);
    cluster.start_all();
    let open = format!("/proc/{}/fd", cluster.nodes[0].pid());
    let is_timer = |file: &std::fs::DirEntry| {
        // A descriptor may be closed while the directory is being listed.
        std::fs::read_link(file.path()).is_ok_and(|to| to.ends_with("anon_inode:[timerfd]"))
    };
    let timers = until("a timer is open", || {
        let files = std::fs::read_dir(&open).unwrap().map(Result::unwrap);
        Some(files.filter(is_timer).count()).filter(|count| *count > 0)
    });
    assert!(timers <= PERIODIC_TASKS, "{timers} timers are open");
}
