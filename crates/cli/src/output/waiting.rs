//! Shows at a terminal that an operation of unknown length is still running.

use crate::output::readable::format_seconds;
use crate::output::terminal;
use std::io::{self, IsTerminal};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

/// Runs `work`, and shows `activity` with the elapsed time once that exceeds a second.
pub(crate) fn show<T>(activity: &str, work: impl FnOnce() -> T) -> T {
    if !io::stderr().is_terminal() {
        return work();
    }
    let tick =
        |seconds| terminal::transient_note(&format!("{activity}: {}", format_seconds(seconds)));
    let result = with_ticks(Duration::from_secs(1), tick, work);
    terminal::clear_transient_note();
    result
}

fn with_ticks<T>(interval: Duration, tick: impl Fn(u64) + Send, work: impl FnOnce() -> T) -> T {
    std::thread::scope(|scope| {
        // Dropping the sender ends the thread, also if `work` panics.
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            let is_running =
                |_: &u64| ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout);
            (1..).take_while(is_running).for_each(tick);
        });
        work()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_last_only_as_long_as_the_work() {
        let (sender, ticks) = channel();
        let tick = |count| sender.send(count).unwrap();
        with_ticks(Duration::from_secs(3600), tick, || ());
        assert!(ticks.try_recv().is_err());
        let second = with_ticks(Duration::from_millis(1), tick, || ticks.iter().nth(1));
        assert_eq!(second, Some(2));
    }
}
