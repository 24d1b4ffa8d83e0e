//! Progress logging for the replay at startup, which covers the entries between the applied
//! position and the end of the log.
//!
//! Raft delivers these entries like any others: some immediately, and the rest once it knows that
//! they are committed. The replay is therefore complete when the entry that was last in the log at
//! startup has been applied.

use crate::{EntryId, LogIndex};
use sqlrep_env::Moment;
use std::time::Duration;

/// Interval between progress messages. The first entry is always logged.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks the progress of the replay.
pub(crate) struct Replay {
    /// The last index of the log at startup, or `None` if there is nothing left to replay.
    upto: Option<LogIndex>,
    /// The first replayed entry and the time at which it started.
    began: Option<(EntryId, Moment)>,
    logged: Moment,
    /// Number of entries replayed so far.
    entries: u64,
}

/// The progress to log before an entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub upto: LogIndex,
    pub entries: u64,
}

/// The summary to log after the last entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub from: EntryId,
    pub entries: u64,
    pub took: Duration,
}

impl Replay {
    /// Creates a tracker for a log that ends with `last` and a state at `applied`.
    pub(crate) fn new(last: Option<EntryId>, applied: Option<EntryId>) -> Self {
        let upto = last.filter(|_| last > applied).map(|id| id.index);
        Self {
            upto,
            began: None,
            logged: Moment::default(),
            entries: 0,
        }
    }

    /// Called before `entry` is applied. Returns the progress if it is time to log it.
    pub(crate) fn before_entry(
        &mut self,
        entry: EntryId,
        now: impl FnOnce() -> Moment,
    ) -> Option<Progress> {
        let upto = self.upto.filter(|upto| entry.index <= *upto)?;
        let now = now();
        let first = self.began.is_none();
        self.began = self.began.or(Some((entry, now)));
        if !first && now.since(self.logged) < LOG_INTERVAL {
            return None;
        }
        self.logged = now;
        let entries = self.entries;
        Some(Progress { upto, entries })
    }

    /// Called after `entry` is applied. Returns the summary if the replay is complete. A snapshot
    /// may have skipped past the last entry.
    pub(crate) fn after_entry(
        &mut self,
        entry: EntryId,
        now: impl FnOnce() -> Moment,
    ) -> Option<Summary> {
        let upto = self.upto?;
        self.entries += u64::from(entry.index <= upto);
        if entry.index < upto {
            return None;
        }
        self.upto = None;
        let (from, began) = self.began?;
        Some(Summary {
            from,
            entries: self.entries,
            took: now().since(began),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Term;

    fn id(index: u64) -> EntryId {
        EntryId {
            term: Term(1),
            index: LogIndex(index),
        }
    }

    fn at(ms: u64) -> impl Fn() -> Moment {
        move || Moment(Duration::from_millis(ms))
    }

    #[test]
    fn progress_is_reported_at_the_start_each_second_and_at_the_end() {
        let mut replay = Replay::new(Some(id(5)), Some(id(1)));
        let logged = |entries| {
            let upto = LogIndex(5);
            Some(Progress { upto, entries })
        };
        assert_eq!(replay.before_entry(id(2), at(100)), logged(0));
        assert_eq!(replay.after_entry(id(2), at(200)), None);
        assert_eq!(replay.before_entry(id(3), at(900)), None);
        assert_eq!(replay.after_entry(id(3), at(1000)), None);
        assert_eq!(replay.before_entry(id(4), at(1100)), logged(2));
        assert_eq!(replay.after_entry(id(4), at(1200)), None);
        assert_eq!(replay.before_entry(id(5), at(1300)), None);
        let over = Summary {
            from: id(2),
            entries: 4,
            took: Duration::from_millis(1300),
        };
        assert_eq!(replay.after_entry(id(5), at(1400)), Some(over));
        assert_eq!(replay.before_entry(id(6), at(9000)), None);
        assert_eq!(replay.after_entry(id(6), at(9000)), None);
    }

    #[test]
    fn nothing_is_reported_without_a_replay() {
        for (last, applied) in [(None, None), (Some(id(3)), Some(id(3)))] {
            let mut replay = Replay::new(last, applied);
            assert_eq!(replay.before_entry(id(4), at(1)), None);
            assert_eq!(replay.after_entry(id(4), at(1)), None);
        }
    }

    #[test]
    fn snapshot_may_skip_past_the_end_of_the_replay() {
        let mut replay = Replay::new(Some(id(5)), None);
        replay.before_entry(id(0), at(0)).unwrap();
        replay.after_entry(id(0), at(0));
        assert_eq!(replay.before_entry(id(9), at(1)), None);
        assert_eq!(replay.after_entry(id(9), at(1)).unwrap().entries, 1);
    }
}
