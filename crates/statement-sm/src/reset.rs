//! Decides which entries the leader flags as reset points.
//!
//! After a flagged entry, every node reopens its apply connection. The connection's history is then
//! the same on all nodes, even after a restart or a snapshot install (safety rule 33: reset
//! points). Checkpoints and snapshots are taken only at reset points, so their frequency also
//! bounds how much a restart replays.

use sqlrep_env::Moment;
use sqlrep_sql::Request;
use std::time::Duration;

/// Limits on the interval between two reset points: number of entries, entry bytes, time, and bytes
/// of page images. Page images stay in memory until a reset point lets a checkpoint write them.
/// Lower limits reopen the connection more often. Higher limits cost replay time and memory.
const ENTRIES_MAX: u32 = 64;
const BYTES_MAX: usize = 4 << 20;
const AGE_MAX: Duration = Duration::from_secs(1);
const IMAGE_BYTES_MAX: u64 = 16 << 20;

/// Returns a request that changes no data, and makes the leader flag its entry as a reset point.
#[must_use]
pub fn reset_request() -> Request {
    Request::reset_point()
}

/// Tracks the entries that the leader has sealed since the last reset point.
#[derive(Debug)]
pub(crate) struct ResetTracker {
    entries: u32,
    bytes: usize,
    /// Total size of the page images at the last reset point. A later checkpoint lowers this
    /// baseline.
    image_bytes: u64,
    since: Moment,
}

impl ResetTracker {
    /// Starts tracking for a new leader. Its first entry is flagged, because only the previous
    /// leader knew how far back the last reset point is.
    pub(crate) fn begin(now: Moment) -> Self {
        Self {
            entries: ENTRIES_MAX - 1,
            ..Self::start(0, now)
        }
    }

    fn start(image_bytes: u64, now: Moment) -> Self {
        Self {
            entries: 0,
            bytes: 0,
            image_bytes,
            since: now,
        }
    }

    /// Flags the next entry if `request`, which is part of that entry, asks for a reset point.
    pub(crate) fn observe(&mut self, request: &Request) {
        if request.is_reset_point() {
            self.entries = ENTRIES_MAX;
        }
    }

    /// Counts an entry of `bytes` bytes and returns whether to flag it. `image_bytes` is the size
    /// of the page images that have accumulated since the durable position.
    pub(crate) fn count(&mut self, bytes: usize, image_bytes: u64, now: Moment) -> bool {
        self.entries += 1;
        self.bytes += bytes;
        self.image_bytes = self.image_bytes.min(image_bytes);
        let flagged = self.entries >= ENTRIES_MAX
            || self.bytes >= BYTES_MAX
            || image_bytes - self.image_bytes >= IMAGE_BYTES_MAX
            || now.since(self.since) >= AGE_MAX;
        if flagged {
            *self = Self::start(image_bytes, now);
        }
        flagged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rule 33: there is a reset point at least every 64 entries, 4 MiB or 1 s.
    #[test]
    fn entry_count_bytes_and_time_each_trigger_a_reset_point() {
        let at = |seconds| Moment(Duration::from_secs(seconds));
        let mut clock = ResetTracker::start(0, at(0));
        let flagged: Vec<u32> = (1..=200).filter(|_| clock.count(1, 0, at(0))).collect();
        assert_eq!(flagged, [64, 128, 192]);
        let mut clock = ResetTracker::start(0, at(0));
        let counted = [BYTES_MAX - 1, 1, 1].map(|bytes| clock.count(bytes, 0, at(0)));
        assert_eq!(counted, [false, true, false]);
        let mut clock = ResetTracker::start(0, at(5));
        assert_eq!(
            [5, 6, 6].map(|seconds| clock.count(1, 0, at(seconds))),
            [false, true, false]
        );
        let mut clock = ResetTracker::begin(at(5));
        assert_eq!(
            [5, 5].map(|seconds| clock.count(1, 0, at(seconds))),
            [true, false]
        );
    }

    #[test]
    fn a_reset_request_flags_only_its_own_entry() {
        let mut tracker = ResetTracker::start(0, Moment::default());
        let other = || Request::execute("SELECT 1");
        let flagged = [other(), reset_request(), other()].map(|request| {
            tracker.observe(&request);
            tracker.count(1, 0, Moment::default())
        });
        assert_eq!(flagged, [false, true, false]);
    }

    /// Rule 11: page images that cannot be checkpointed yet do not accumulate without limit.
    #[test]
    fn page_images_trigger_a_reset_point_and_a_checkpoint_lowers_the_baseline() {
        let mut clock = ResetTracker::start(0, Moment::default());
        let mib = [15, 16, 31, 32, 2, 17, 18, 19];
        let flagged = mib.map(|mib: u64| clock.count(1, mib << 20, Moment::default()));
        assert_eq!(
            flagged,
            [false, true, false, true, false, false, true, false]
        );
    }
}
