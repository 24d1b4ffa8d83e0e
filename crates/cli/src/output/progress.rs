//! Progress output for long transfers. On a terminal, one line is updated in place. Otherwise, a
//! new line is printed periodically.

use crate::output::terminal;
use sqlrep_env::{Clock, Moment, SystemClock};
use std::io::{self, IsTerminal};
use std::time::Duration;

/// A transfer that finishes within this time prints no progress.
const QUIET: Duration = Duration::from_secs(1);

/// The update intervals for a terminal and for other output.
const INTERVALS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

pub(crate) struct Progress {
    verb: &'static str,
    bytes: u64,
    /// The total size in bytes, if it is known.
    total: Option<u64>,
    line: fn(&str, u64, Option<u64>) -> String,
    clock: SystemClock,
    next: Moment,
    interval: Duration,
    is_terminal: bool,
    has_printed: bool,
}

impl Progress {
    pub(crate) fn new(verb: &'static str, total: Option<u64>) -> Self {
        let (is_terminal, clock) = (io::stderr().is_terminal(), SystemClock::start());
        Self {
            verb,
            bytes: 0,
            total,
            line,
            next: clock.now().after(QUIET),
            clock,
            interval: if is_terminal {
                INTERVALS.0
            } else {
                INTERVALS.1
            },
            is_terminal,
            has_printed: false,
        }
    }

    /// Counts databases instead of bytes.
    pub(crate) fn of_databases(total: usize) -> Self {
        let mut progress = Self::new("databases", Some(total as u64));
        progress.line = |noun, done, total| format!("{done} of {} {noun}", total.unwrap_or(done));
        progress
    }

    pub(crate) fn add(&mut self, bytes: usize) {
        self.advance_to(self.bytes + bytes as u64);
    }

    pub(crate) fn advance_to(&mut self, bytes: u64) {
        self.bytes = bytes;
        let now = self.clock.now();
        if now >= self.next {
            self.next = now.after(self.interval);
            self.has_printed = true;
            let line = (self.line)(self.verb, self.bytes, self.total);
            match self.is_terminal {
                true => terminal::transient_note(&line),
                false => terminal::note(&format!("{line}\n")),
            }
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal && self.has_printed {
            terminal::note(&format!(
                "{}\n",
                (self.line)(self.verb, self.bytes, self.total)
            ));
        }
    }
}

fn line(verb: &str, bytes: u64, total: Option<u64>) -> String {
    let mib = bytes >> 20;
    match total {
        Some(total) if total > 0 => {
            let percent = bytes.saturating_mul(100) / total;
            format!("{percent:3} %  {mib} of {} MiB {verb}", total >> 20)
        }
        _ => format!("{mib} MiB {verb}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_a_percentage_if_the_total_is_known() {
        let total = |bytes, total| line("sent", bytes, total);
        assert_eq!(total(5 << 20, Some(20 << 20)), " 25 %  5 of 20 MiB sent");
        assert_eq!(total(5 << 20, None), "5 MiB sent");
        assert_eq!(total(0, Some(0)), "0 MiB sent");
    }
}
