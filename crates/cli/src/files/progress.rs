//! Progress output for long transfers. On a terminal, one line is updated in place. Otherwise, a
//! new line is printed periodically.

use crate::terminal;
use sqlrep_env::{Clock, Moment, SystemClock};
use std::io::{self, IsTerminal};
use std::time::Duration;

/// A transfer that finishes within this time prints no progress.
const QUIET: Duration = Duration::from_secs(1);

/// The interval between updates on a terminal, and the interval otherwise.
const INTERVALS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

pub(super) struct Progress {
    what: &'static str,
    bytes: u64,
    /// The total size in bytes, if it is known.
    of: Option<u64>,
    clock: SystemClock,
    next: Moment,
    interval: Duration,
    moves: bool,
    told: bool,
}

impl Progress {
    pub(super) fn of(what: &'static str, of: Option<u64>) -> Self {
        let (moves, clock) = (io::stderr().is_terminal(), SystemClock::start());
        Self {
            what,
            bytes: 0,
            of,
            next: clock.now().after(QUIET),
            clock,
            interval: if moves { INTERVALS.0 } else { INTERVALS.1 },
            moves,
            told: false,
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let now = self.clock.now();
        if now >= self.next {
            self.next = now.after(self.interval);
            self.told = true;
            let end = if self.moves { "\r" } else { "\n" };
            terminal::note(&format!("{}{end}", line(self.what, self.bytes, self.of)));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.moves && self.told {
            terminal::note(&format!("{}\n", line(self.what, self.bytes, self.of)));
        }
    }
}

fn line(what: &str, bytes: u64, of: Option<u64>) -> String {
    let mib = bytes >> 20;
    match of {
        Some(of) if of > 0 => {
            let percent = bytes.saturating_mul(100) / of;
            format!("{percent:3} %  {mib} of {} MiB {what}", of >> 20)
        }
        _ => format!("{mib} MiB {what}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_shows_a_percentage_if_the_total_is_known() {
        let of = |bytes, of| line("sent", bytes, of);
        assert_eq!(of(5 << 20, Some(20 << 20)), " 25 %  5 of 20 MiB sent");
        assert_eq!(of(5 << 20, None), "5 MiB sent");
        assert_eq!(of(0, Some(0)), "0 MiB sent");
    }
}
