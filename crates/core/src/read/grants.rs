//! The leader's side of read leases (safety rule 48: read leases).

use crate::raft::{HOLDER_DELAY_MAX, Raft};
use crate::read::rounds::Rounds;
use crate::{EntryId, NodeId, StateMachine};

/// Decides on requests for a lease.
pub(crate) struct Grants<M: StateMachine> {
    raft: Raft<M>,
    confirmations: Rounds,
}

impl<M: StateMachine> Grants<M> {
    pub(super) const fn new(raft: Raft<M>, confirmations: Rounds) -> Self {
        Self {
            raft,
            confirmations,
        }
    }

    /// Grants a lease to `holder`, which may be this node. Returns the entry that its reads must
    /// wait for, or `None` if it gets no lease.
    pub(crate) async fn grant(&self, holder: NodeId) -> Option<EntryId> {
        let (raft, shared) = (&self.raft, &self.raft.shared);
        let arrived = shared.state.lease_clock.now();
        let term = raft.leader_term()?;
        if !shared.gate.may_grant(holder, term) || !raft.members().peers.contains_key(&holder) {
            return None;
        }
        // The round renews the promises of a quorum, whatever the interval of heartbeats is.
        let round = self.confirmations.join();
        // This entry also covers whatever the holder's previous process has acknowledged.
        let last = (shared.state.log.state().last).filter(|_| holder != raft.node());
        if !self.is_about_to_have(holder, last).await {
            return None;
        }
        let index = round.await.ok().filter(|index| index.term == term)?;
        let is_member = raft.members().peers.contains_key(&holder);
        if !is_member || !shared.vote_guard.promise(term) {
            return None;
        }
        last.max(Some(shared.gate.grant(holder, index, arrived)?))
    }

    /// Returns whether `holder` acknowledges `entry` soon. A holder that lags would delay writes.
    async fn is_about_to_have(&self, holder: NodeId, entry: Option<EntryId>) -> bool {
        let mut progress = self.raft.progress();
        let has_entry = || self.raft.follower(holder).matched >= entry;
        let wait = async { while !has_entry() && progress.next().await {} };
        tokio::time::timeout(HOLDER_DELAY_MAX, wait).await.is_ok()
    }
}
