//! A leader that no majority answers makes way: a follower that still hears it votes for nobody else, and the rest may be one vote short for ever.
//!
//! ```text
//!   no majority for [`PATIENCE`] elections ─► no heartbeats for [`SILENT`] ─► heartbeats again, if it still leads ─► …
//! ```
//!
//! Raft has a switch for this that acts as soon as a lease runs out, which happens on a busy machine too: leaders would change for nothing.
//!
//! It doesn't do: stepping down. Who has the newest log may still be the only one that can lead.

use crate::StateMachine;
use crate::cluster::Membership;
use std::sync::Arc;

/// Elections that could have been held meanwhile.
const PATIENCE: u32 = 8;

/// One until the lease of its last followers is over, one until the next of them stands for election, and one for the votes, which are synced.
const SILENT: u32 = 3;

impl<M: StateMachine> Membership<M> {
    pub(super) async fn keep_silence(self: Arc<Self>) {
        let (raft, node) = (&self.raft, self.state.node);
        let election = raft.election_timeout_max();
        let mut missed = 0;
        while raft.elected().await.is_some() {
            self.state.rhythm.next(election).await;
            let is_followed = raft.quorum_age().is_none_or(|age| age < election);
            missed = if is_followed { 0 } else { missed + 1 };
            let Some(term) = raft.leads().filter(|_| missed >= PATIENCE) else {
                continue;
            };
            tracing::warn!(%node, %term, "no majority answers this leader: it is silent for a while, so that others may elect another one");
            raft.beat(false);
            let silent = tokio::time::timeout(SILENT * election, raft.lost(term));
            // Nobody else was elected.
            silent.await.ok();
            raft.beat(true);
            missed = 0;
        }
    }
}
