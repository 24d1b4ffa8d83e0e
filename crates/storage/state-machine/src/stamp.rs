//! Timestamps of log entries, which determine the current time in SQL.
//!
//! Applying an entry never reads a clock. The leader timestamps the entry once, and `'now'`
//! evaluates to that timestamp on every node. Clients do not see time run backwards when leadership
//! moves to a node with a slower clock, unless the previous timestamp is so far ahead that a clock
//! must have been wrong (safety rule 39: timestamps).

use sqlrep_env::UnixMillis;

/// Maximum number of milliseconds by which the previous timestamp may be ahead of the leader's
/// clock. If it is further ahead, the new entry takes its timestamp from the clock.
const AHEAD_MS_MAX: u64 = 10_000;

/// A timestamp, and whether it is earlier than the previous timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// The timestamp.
    pub(crate) at: UnixMillis,
    /// Whether the previous timestamp was implausibly far ahead, which warrants a warning.
    pub(crate) went_back: bool,
}

/// Returns the timestamp for a new entry, given the leader's `clock` and the `last` timestamp.
pub(crate) fn stamp(clock: UnixMillis, last: UnixMillis) -> Stamp {
    if last.0 > clock.0.saturating_add(AHEAD_MS_MAX) {
        Stamp {
            at: clock,
            went_back: true,
        }
    } else {
        Stamp {
            at: clock.max(last),
            went_back: false,
        }
    }
}

/// Returns the timestamp that the leader assigns to a new entry, and logs a warning if it is
/// earlier than `last`.
#[must_use]
pub fn leader_stamp(clock: UnixMillis, last: UnixMillis) -> UnixMillis {
    let Stamp { at, went_back } = stamp(clock, last);
    if went_back {
        let (last, now) = (last.0, at.0);
        tracing::warn!(
            last,
            now,
            "the previous timestamp is far ahead of this node's clock; moving timestamps \
             backwards"
        );
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compute(clock: u64, last: u64) -> (u64, bool) {
        let stamp = stamp(UnixMillis(clock), UnixMillis(last));
        (stamp.at.0, stamp.went_back)
    }

    /// Rule 39: timestamps never decrease, unless the previous one is more than 10 s ahead of the
    /// leader's clock.
    #[test]
    fn time_goes_backwards_only_after_an_implausible_timestamp() {
        assert_eq!(compute(100_000, 0), (100_000, false));
        assert_eq!(compute(100_000, 105_000), (105_000, false));
        assert_eq!(compute(100_000, 110_000), (110_000, false));
        assert_eq!(compute(100_000, 110_001), (100_000, true));
        assert_eq!(compute(u64::MAX, 5), (u64::MAX, false));
    }
}
