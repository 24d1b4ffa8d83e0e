//! Waits for the logging thread of a running `sqlrep`, whose log may otherwise lack a line about an
//! event that the test has already seen.

use super::waiting::until;

pub(crate) fn wait_for_log(pid: u32) {
    if is_logging(pid) {
        until("the process has written its log", || {
            (!is_logging(pid)).then_some(())
        });
    }
}

fn is_logging(pid: u32) -> bool {
    // The process and its threads can exit at any time.
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"));
    threads.into_iter().flatten().flatten().any(|thread| {
        let status = std::fs::read_to_string(thread.path().join("stat"));
        status.is_ok_and(|it| it.contains(" (log) R ") || it.contains(" (log) D "))
    })
}
