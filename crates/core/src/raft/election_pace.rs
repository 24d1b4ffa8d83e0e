//! Gives an election on slow disks the time to finish before the next one starts.
//!
//! An election stores four votes, one after the other: the candidate's, the voter's, and then the
//! result on each of them. That can take longer than any election timeout. A node that has stored a
//! vote therefore neither requests nor grants a pre-vote until the others can have stored theirs,
//! judging by its own disk. On a fast disk, that wait ends long before an election is due. If a
//! majority has fast disks, it needs no slow node to elect a leader.

use sqlrep_env::Lock;
use std::time::Duration;
use tokio::time::Instant;

/// Number of votes that other nodes store before a node hears the result of an election.
const REMAINING_VOTES: u32 = 3;

/// The longest wait, so that one stalled sync doesn't postpone elections by several times as long.
const WAIT_MAX: Duration = Duration::from_secs(6);

#[derive(Default)]
pub(crate) struct ElectionPace {
    unfinished_until: Lock<Option<Instant>>,
}

impl ElectionPace {
    pub(super) fn record_stored_vote(&self, took: Duration) {
        let end = Instant::now() + (REMAINING_VOTES * took).min(WAIT_MAX);
        *self.unfinished_until.lock() = Some(end);
    }

    pub(super) fn allows_pre_vote(&self) -> bool {
        self.unfinished_until
            .lock()
            .is_none_or(|end| end <= Instant::now())
    }
}
