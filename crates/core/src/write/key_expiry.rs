//! Proposes the expiry of old idempotency keys, while this node is the leader.
//!
//! Keys have no timestamps. A key is at least as old as the time since this process applied its
//! entry, so every member notes its applied position as its monotonic clock advances. A new leader
//! therefore already knows the ages, and the time of day has no effect. After a restart, all keys
//! count as new.

use crate::state::Content;
use crate::write::Writes;
use crate::{LogIndex, PeerService, StateMachine};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Interval at which the applied position is noted, and the table is checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// The entries that had been applied at one moment.
struct Mark {
    time: Instant,
    next: LogIndex,
}

/// Determines which entries have reached an age.
struct Ages {
    age: Duration,
    /// The marks that are younger than `age`, oldest first. There is at most one per interval.
    young: VecDeque<Mark>,
    /// All earlier entries have reached `age`.
    old_before: LogIndex,
}

impl Ages {
    fn new(age: Duration) -> Self {
        Self {
            age,
            young: VecDeque::new(),
            old_before: LogIndex(0),
        }
    }

    /// Notes that the entries before `next` have been applied by now.
    fn mark(&mut self, next: LogIndex) {
        let time = Instant::now();
        self.young.push_back(Mark { time, next });
        while let Some(mark) = self.young.pop_front_if(|mark| time - mark.time >= self.age) {
            self.old_before = mark.next;
        }
    }
}

impl<M: StateMachine> Writes<M> {
    /// Keeps the table of client keys from staying full, if the cluster's settings permit that.
    pub(crate) async fn run_key_expiry(self: Arc<Self>, service: Arc<dyn PeerService>) {
        let mut ages = Ages::new(Duration::from_millis(self.state.settings.key_age_ms));
        loop {
            self.state.ticker.next(INTERVAL).await;
            ages.mark(LogIndex(self.state.next_index()));
            while self.expire_keys(&*service, ages.old_before).await {}
        }
    }

    /// Proposes one step of expiry if it is due. Returns whether the step has been applied.
    async fn expire_keys(&self, service: &dyn PeerService, before: LogIndex) -> bool {
        let state = &self.state;
        let Some(term) = self.raft.leader_term().filter(|_| state.can_lead()) else {
            return false;
        };
        // Until then, this node may not know the current settings.
        if state.applied.borrow().is_none_or(|id| id.term != term) {
            return false;
        }
        let Some(expiry) = state.keys.borrow().due_expiry(state.key_limits, before) else {
            return false;
        };
        let settings = state.metadata.borrow().settings.clone();
        if !service.expires_keys_by_age(&settings) {
            return false;
        }
        let proposed = self.propose_in(term, Content::ExpireKeys(expiry), &[]);
        match proposed.await {
            // A node that is being repaired skips entries, and would propose the step forever.
            Ok(at) => *state.applied.borrow() >= Some(at),
            Err(error) => {
                tracing::debug!(node = %state.node, %error, "failed to expire keys; retrying");
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entry_is_old_once_the_age_has_passed_since_its_mark() {
        let mut ages = Ages::new(10 * INTERVAL);
        for second in 0..100_u64 {
            ages.mark(LogIndex(second + 1));
            assert_eq!(ages.old_before, LogIndex(second.saturating_sub(9)));
            assert!(ages.young.len() <= 10);
            tokio::time::advance(INTERVAL).await;
        }
    }
}
