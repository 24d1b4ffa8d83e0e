//! The lines that wait for the logging thread, so that no other thread waits for the log's reader.
//!
//! A full queue drops its oldest lines. The last lines before an exit, which give the reason for
//! that exit, are therefore never the ones that are dropped.

use sqlrep_env::Lock;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, PoisonError};
use std::time::{Duration, Instant};

/// Maximum size of the waiting lines. A single line may be longer.
const BYTES_MAX: usize = 1 << 20;

/// Time for which an exiting process waits for all lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// After that, it keeps only this much of the newest lines, which even a slow reader can take.
const LAST_BYTES: usize = 8 << 10;

/// Time for which it waits for those lines.
const LAST_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Queue {
    backlog: Lock<Backlog>,
    has_lines: Condvar,
    /// The number of the newest line. It changes only while the backlog is locked.
    newest: AtomicU64,
    /// The number of the last line that the logging thread has finished with.
    finished: AtomicU64,
    /// Whether only the newest [`LAST_BYTES`] are still written.
    is_hurried: AtomicBool,
}

#[derive(Default)]
struct Backlog {
    lines: VecDeque<Line>,
    bytes: usize,
    /// Number of dropped lines that haven't been reported.
    dropped: u64,
}

struct Line {
    number: u64,
    text: Vec<u8>,
}

impl Backlog {
    fn pop(&mut self) -> Option<Line> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.text.len();
        Some(line)
    }

    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.lines.len() > 1 {
            self.pop();
            self.count_dropped();
        }
    }

    fn count_dropped(&mut self) {
        self.dropped += 1;
        sqlrep_service::logging::count_dropped_line();
    }
}

impl Queue {
    pub(super) fn push(&self, text: &[u8]) {
        if text.is_empty() {
            return;
        }
        let text = text.to_vec();
        let mut backlog = self.backlog.lock();
        let number = self.newest.fetch_add(1, Ordering::Relaxed) + 1;
        backlog.bytes += text.len();
        backlog.lines.push_back(Line { number, text });
        backlog.shrink_to(BYTES_MAX);
        drop(backlog);
        self.has_lines.notify_one();
    }

    /// Waits for a line, and writes it. If lines were dropped before it, `report` formats a line
    /// with their number.
    pub(super) fn write_next(&self, output: &mut impl Write, report: impl Fn(u64) -> String) {
        let mut backlog = self.backlog.lock();
        if self.is_hurried.load(Ordering::Relaxed) {
            backlog.shrink_to(LAST_BYTES);
        }
        let line = loop {
            if let Some(line) = backlog.pop() {
                break line;
            }
            let woken = self.has_lines.wait(backlog);
            backlog = woken.unwrap_or_else(PoisonError::into_inner);
        };
        let dropped = std::mem::take(&mut backlog.dropped);
        drop(backlog);
        if dropped > 0 && output.write_all(report(dropped).as_bytes()).is_err() {
            self.backlog.lock().dropped += dropped;
        }
        let written = output.write_all(&line.text);
        if written.and_then(|()| output.flush()).is_err() {
            self.backlog.lock().count_dropped();
        }
        self.finished.store(line.number, Ordering::Relaxed);
    }

    /// Waits for a limited time until the present lines are written. A signal handler may call
    /// this, because it neither locks nor allocates.
    pub(super) fn flush_before_exit(&self) {
        let newest = self.newest.load(Ordering::Relaxed);
        if !self.wait_for_line(newest, FLUSH_TIMEOUT) {
            self.is_hurried.store(true, Ordering::Relaxed);
            self.wait_for_line(newest, LAST_TIMEOUT);
        }
    }

    /// Returns whether the line was finished in time.
    #[allow(
        clippy::disallowed_methods,
        reason = "a signal handler can only poll, and no simulation runs this code"
    )]
    fn wait_for_line(&self, number: u64, timeout: Duration) -> bool {
        let began = Instant::now();
        while self.finished.load(Ordering::Relaxed) < number {
            if began.elapsed() >= timeout {
                return false;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        true
    }
}

/// The subscriber writes each line with a single call.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE_BYTES: usize = 1 << 10;

    fn report(count: u64) -> String {
        format!("dropped {count}\n")
    }

    fn with_numbered_lines(count: usize) -> Queue {
        let queue = Queue::default();
        for number in 0..count {
            queue.push(format!("{number:<0$}\n", LINE_BYTES - 1).as_bytes());
        }
        queue
    }

    fn drain(queue: &Queue) -> Vec<String> {
        let mut output = Vec::new();
        while !queue.wait_for_line(queue.newest.load(Ordering::Relaxed), Duration::ZERO) {
            queue.write_next(&mut output, report);
        }
        let output = String::from_utf8(output).unwrap();
        output.lines().map(|line| line.trim().to_owned()).collect()
    }

    /// Returns the log that remains of `count` numbered lines if only `bytes` of them are kept.
    fn newest_of(count: usize, bytes: usize) -> Vec<String> {
        let dropped = count - bytes / LINE_BYTES;
        let mut lines = vec![format!("dropped {dropped}")];
        lines.extend((dropped..count).map(|number| number.to_string()));
        lines
    }

    #[test]
    fn a_full_queue_drops_its_oldest_lines_and_reports_them_once() {
        let queue = with_numbered_lines(3000);
        assert_eq!(drain(&queue), newest_of(3000, BYTES_MAX));
        queue.push(b"later\n");
        assert_eq!(drain(&queue), ["later"]);
    }

    #[test]
    fn a_line_that_exceeds_the_queue_is_kept() {
        let queue = with_numbered_lines(2);
        let long = "x".repeat(2 * BYTES_MAX);
        queue.push(long.as_bytes());
        assert_eq!(drain(&queue), ["dropped 2", &long]);
    }

    #[test]
    fn lines_that_fail_to_be_written_are_reported_later() {
        let queue = with_numbered_lines(3);
        let mut full_disk: &mut [u8] = &mut [];
        queue.write_next(&mut full_disk, report);
        queue.write_next(&mut full_disk, report);
        assert_eq!(drain(&queue), ["dropped 2", "2"]);
    }

    #[test]
    fn an_exit_that_has_waited_too_long_skips_to_the_last_lines() {
        let queue = with_numbered_lines(100);
        queue.flush_before_exit();
        assert_eq!(drain(&queue), newest_of(100, LAST_BYTES));
    }
}
