//! Decides when the leader's upload loop uploads, and when it checks that it still owns the backup.
//!
//! An *audit* reads the newest file at the destination, to see whether it belongs to this node's
//! history. That costs requests, so an idle leader audits only if it has a reason to.

use sqlrep_backup::Txid;
use sqlrep_env::Moment;
use std::time::Duration;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// Time after an upload for which each check includes an audit, so that it sees a late upload of a
/// former leader. After that, the leader leaves it to the monitor to notice new files.
const AUDIT_AFTER_UPLOAD: Duration = Duration::from_secs(50);

/// What the loop must check before it continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Check {
    Quorum,
    QuorumAndDestination,
}

pub(super) struct UploadSchedule {
    /// Minimum time between two uploads.
    interval: Duration,
    opened_at: Moment,
    uploaded_at: Moment,
    checked_at: Moment,
    /// The newest transaction that the monitor has seen at the destination.
    listed: Txid,
    /// The value of `listed` at the last audit.
    audited: Txid,
}

impl UploadSchedule {
    pub(super) fn new(interval: Duration, now: Moment) -> Self {
        Self {
            interval,
            opened_at: now,
            uploaded_at: Moment::default(),
            checked_at: now,
            listed: Txid(0),
            audited: Txid(0),
        }
    }

    pub(super) fn record_upload(&mut self, now: Moment) {
        self.uploaded_at = now;
    }

    pub(super) fn record_listing(&mut self, newest: Txid) {
        self.listed = self.listed.max(newest);
    }

    pub(super) fn time_until_upload(&self, now: Moment) -> Duration {
        self.interval.saturating_sub(now.since(self.uploaded_at))
    }

    /// Returns the check that is due, and counts it as done. `own` is the newest transaction of
    /// this node's chain.
    pub(super) fn take_check(&mut self, now: Moment, own: Txid) -> Option<Check> {
        if now.since(self.checked_at) < CHECK_INTERVAL {
            return None;
        }
        self.checked_at = now;
        let active_at = self.uploaded_at.max(self.opened_at);
        let is_active = now.since(active_at) < AUDIT_AFTER_UPLOAD;
        // Another writer must have stored it, and no audit has examined it yet.
        let has_unknown_file = self.listed > own && self.listed > self.audited;
        if !is_active && !has_unknown_file {
            return Some(Check::Quorum);
        }
        self.audited = self.listed;
        Some(Check::QuorumAndDestination)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPENED: u64 = 1000;

    /// Returns the time that is `seconds` after the loop has opened the destination.
    fn at(seconds: u64) -> Moment {
        Moment::default().after(Duration::from_secs(OPENED + seconds))
    }

    #[test]
    fn destination_is_audited_after_activity_and_once_for_each_unknown_file() {
        let quorum = Some(Check::Quorum);
        let audit = Some(Check::QuorumAndDestination);
        let mut schedule = UploadSchedule::new(Duration::from_secs(1), at(0));
        // The time, whether the loop uploads, the newest own and listed transactions, and the
        // check.
        for (seconds, uploads, own, listed, expected, why) in [
            (19, false, 5, 5, None, "too early"),
            (20, false, 5, 5, audit, "recently opened"),
            (39, false, 5, 5, None, "recently checked"),
            (49, false, 5, 5, audit, "still recently opened"),
            (69, false, 5, 5, quorum, "idle"),
            (70, true, 6, 5, None, "an upload doesn't hasten the check"),
            (119, false, 6, 6, audit, "recently uploaded"),
            (139, false, 6, 6, quorum, "idle again"),
            (159, false, 6, 8, audit, "an unknown file"),
            (179, false, 6, 8, quorum, "that file has been audited"),
            (180, false, 6, 9, None, "another unknown file"),
            (199, false, 6, 0, audit, "a later listing doesn't hide it"),
        ] {
            if uploads {
                schedule.record_upload(at(seconds));
            }
            schedule.record_listing(Txid(listed));
            let check = schedule.take_check(at(seconds), Txid(own));
            assert_eq!(check, expected, "at {seconds} s: {why}");
        }
    }

    #[test]
    fn only_an_upload_delays_the_next_upload() {
        let mut schedule = UploadSchedule::new(Duration::from_secs(10), at(0));
        assert_eq!(schedule.time_until_upload(at(0)), Duration::ZERO);
        schedule.record_upload(at(1));
        assert_eq!(schedule.time_until_upload(at(4)), Duration::from_secs(7));
        assert_eq!(schedule.time_until_upload(at(12)), Duration::ZERO);
    }
}
