//! The genesis entry, which assigns the cluster id and the initial settings. It is the first
//! command that the leader of a new cluster proposes.
//!
//! Every founding member supplies its own candidate id and settings on every start, because any of
//! them may become the first leader, and a leader may fail before it proposes. All nodes use the
//! first genesis entry in the log.
//!
//! Invariant 1: no client request is proposed before the cluster has an id (the proposer waits).

use crate::raft::Raft;
use crate::state::Content;
use crate::{ClusterId, PeerService, StateMachine, Term};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// Interval between attempts. A newly elected leader may reject the first proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The cluster id and settings that a founding member proposes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Genesis {
    /// A random, nonzero cluster id.
    pub cluster: ClusterId,
    /// The cluster settings, opaque to this crate.
    pub settings: Bytes,
}

/// Proposes the genesis entry if this node becomes the leader before the cluster has an id.
pub(super) async fn run_genesis<M: StateMachine>(
    raft: Raft<M>,
    own: Genesis,
    service: Arc<dyn PeerService>,
) {
    tokio::select! {
        biased;
        () = raft.state().wait_for_cluster_id() => {}
        () = propose_until_applied(&raft, &own, &*service) => {}
    }
}

async fn propose_until_applied<M: StateMachine>(
    raft: &Raft<M>,
    own: &Genesis,
    service: &dyn PeerService,
) {
    let state = raft.state();
    while let Some(term) = raft.wait_until_leader().await {
        // Once an entry of this term is applied, so are all earlier entries, including any genesis
        // entry.
        let mut applied = state.applied.subscribe();
        let begun = applied.wait_for(|id| id.is_some_and(|id| id.term == term));
        tokio::select! {
            biased;
            () = raft.wait_for_leadership_loss(term) => continue,
            // This cannot fail, because `state` owns the sender.
            begun = begun => drop(begun),
        }
        if state.metadata.borrow().cluster.0 != 0 {
            return;
        }
        if let Some(settings) = service.genesis_settings(own.settings.clone()) {
            propose(raft, &Genesis { settings, ..*own }, term).await;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Proposes the genesis entry once. The result is ignored, because the caller checks the applied
/// state for a cluster id.
async fn propose<M: StateMachine>(raft: &Raft<M>, own: &Genesis, term: Term) {
    let genesis = Content::Genesis {
        cluster: own.cluster,
        settings: own.settings.clone(),
    };
    if let Some(mut proposal) = raft.propose_own(term, genesis, &[]).await {
        drop(proposal.applied().await);
    }
}
