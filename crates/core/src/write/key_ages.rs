//! Determines which entries have reached the age at which their idempotency keys may expire.
//!
//! Keys have no timestamps. An entry is at least as old as the time since any member applied it, so
//! each member notes its applied position as its monotonic clock advances. The time of day has no
//! effect. If all members restart at once, all keys count as new.
//!
//! Invariant (safety rule 28: key expiry): no age is overestimated. The ages in another
//! member's report count from its arrival.

use crate::LogIndex;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum difference between the ages of two marks after a merge, which bounds their number.
const SPACING: Duration = Duration::from_millis(500);

/// Pairs of an age, and an index before which all entries have that age.
pub(crate) type AgeReport = Vec<(Duration, LogIndex)>;

/// The entries before `next` had at least `age` at `time`.
struct Mark {
    time: Instant,
    age: Duration,
    next: LogIndex,
}

impl Mark {
    fn age_at(&self, now: Instant) -> Duration {
        self.age.saturating_add(now - self.time)
    }
}

pub(crate) struct KeyAges {
    age: Duration,
    /// Oldest first. Only the first can have reached `age` after a call of [`mark`](Self::mark).
    marks: VecDeque<Mark>,
}

impl KeyAges {
    pub(crate) fn new(age: Duration) -> Self {
        let marks = VecDeque::new();
        Self { age, marks }
    }

    /// Notes that the entries before `next` have been applied by now. Returns the index before
    /// which all entries have reached the age.
    pub(crate) fn mark(&mut self, next: LogIndex) -> LogIndex {
        let (time, age) = (Instant::now(), Duration::ZERO);
        // A member that is catching up may have inherited a later position.
        if self.marks.back().is_none_or(|last| last.next < next) {
            self.marks.push_back(Mark { time, age, next });
        }
        let is_old = |mark: &Mark| mark.age_at(time) >= self.age;
        while self.marks.get(1).is_some_and(is_old) {
            self.marks.pop_front();
        }
        let old = self.marks.front().filter(|mark| is_old(mark));
        old.map_or(LogIndex(0), |mark| mark.next)
    }

    pub(crate) fn report(&self) -> AgeReport {
        let now = Instant::now();
        let marks = self.marks.iter();
        marks.map(|mark| (mark.age_at(now), mark.next)).collect()
    }

    /// Adds what another member has reported.
    pub(crate) fn merge(&mut self, mut report: AgeReport) {
        report.extend(self.report());
        report.sort_by_key(|(age, next)| Reverse((*age, *next)));

        // A mark is of use only if it covers more entries than the older ones.
        let time = Instant::now();
        self.marks.clear();
        for (age, next) in report {
            let follows = |last: &Mark| last.next < next && last.age.abs_diff(age) >= SPACING;
            if self.marks.back().is_none_or(follows) {
                self.marks.push_back(Mark { time, age, next });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn entry_is_old_once_the_age_has_passed_since_its_mark() {
        let mut ages = KeyAges::new(10 * SECOND);
        for second in 0..100_u64 {
            let old_before = ages.mark(LogIndex(second + 1));
            assert_eq!(old_before, LogIndex(second.saturating_sub(9)));
            assert!(ages.marks.len() <= 11);
            advance(SECOND).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_neither_change_the_ages_nor_add_marks() {
        let mut ages = KeyAges::new(10 * SECOND);
        for second in 0..100_u64 {
            let mut restarted = KeyAges::new(10 * SECOND);
            restarted.mark(LogIndex(0));
            restarted.merge(ages.report());
            restarted.merge(ages.report());
            ages = restarted;
            let old_before = ages.mark(LogIndex(second + 1));
            assert_eq!(old_before, LogIndex(second.saturating_sub(9)));
            assert!(ages.marks.len() <= 12);
            advance(SECOND).await;
        }
    }
}
