//! Obtains the index that a linearizable or strong read must wait for: a read index confirmed by a
//! majority, or the index of a barrier entry.
//!
//! ```text
//!   on the leader ───── a local round: read index or barrier entry
//!   on another node ─── a round that requests the index from the leader
//! ```

use crate::peers::{PeerError, PeerRequest, PeerResponse, Peers};
use crate::raft::{ProposalError, Raft, StepDown, Tasks};
use crate::read::rounds::{Rounds, rounds};
use crate::{EntryId, ReadError, StateMachine};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for a read-index or barrier request to the leader. The round is then retried, possibly
/// with a new leader.
const ROUND_MAX: Duration = Duration::from_secs(2);

/// The kind of index that a read needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IndexKind {
    ReadIndex,
    Barrier,
}

/// The rounds for one kind of index.
pub(super) struct Index {
    /// Rounds that this node runs as the leader, for local and forwarded reads.
    pub local: Rounds,
    /// Rounds that request the index from the leader.
    pub remote: Rounds,
}

/// Executes rounds for one kind of index.
struct RoundExecutor<M: StateMachine> {
    raft: Raft<M>,
    peers: Arc<Peers<M>>,
    step_down: StepDown,
    kind: IndexKind,
}

impl Index {
    /// Spawns the tasks that run the rounds.
    pub(super) fn start<M: StateMachine>(
        kind: IndexKind,
        raft: &Raft<M>,
        peers: &Arc<Peers<M>>,
        step_down: &StepDown,
        tasks: &Tasks,
    ) -> Self {
        let waiting_max = raft.state().settings.reads_waiting_max;
        let executor = Arc::new(RoundExecutor {
            raft: raft.clone(),
            peers: peers.clone(),
            step_down: step_down.clone(),
            kind,
        });
        let (local, run_local) = rounds(waiting_max);
        let (remote, run_remote) = rounds(waiting_max);
        let leads = executor.clone();
        tasks.spawn(run_local.run(move || leads.clone().lead()));
        tasks.spawn(run_remote.run(move || executor.clone().request_from_leader()));
        Self { local, remote }
    }

    pub(super) fn begun(&self) -> u64 {
        self.local.begun() + self.remote.begun()
    }
}

impl<M: StateMachine> RoundExecutor<M> {
    /// Runs one round as the leader.
    async fn lead(self: Arc<Self>) -> Result<EntryId, ReadError> {
        match self.kind {
            IndexKind::ReadIndex => self.raft.read_index().await,
            IndexKind::Barrier => Box::pin(self.barrier()).await,
        }
    }

    /// Runs one round that requests the index from the leader. Reads that arrive later wait for the
    /// next round (safety rule 43: shared read indexes).
    async fn request_from_leader(self: Arc<Self>) -> Result<EntryId, ReadError> {
        let leader = self.raft.view().leader;
        let Some(node) = leader.filter(|leader| *leader != self.raft.node()) else {
            return Err(ReadError::NotLeader { leader });
        };
        let request = match self.kind {
            IndexKind::ReadIndex => PeerRequest::ReadIndex,
            IndexKind::Barrier => PeerRequest::Barrier,
        };
        let deadline = Instant::now() + ROUND_MAX;
        tokio::select! {
            biased;
            response = self.peers.call(node, request, deadline) => match response {
                Ok(PeerResponse::Index(index)) => index,
                Err(PeerError::Overloaded { .. }) => Err(ReadError::Overloaded),
                Err(PeerError::Stopped) => Err(ReadError::Stopped),
                // A read has no effects, so it can be retried whatever happened to the request.
                Ok(_) | Err(_) => Err(ReadError::NotLeader { leader }),
            },
            () = self.raft.wait_for_leader_change(node) => {
                Err(ReadError::NotLeader { leader: None })
            }
        }
    }

    /// Proposes a barrier entry and waits until it is committed.
    async fn barrier(&self) -> Result<EntryId, ReadError> {
        let (raft, state) = (&self.raft, self.raft.state());
        let Some(term) = raft.leader_term() else {
            let leader = raft.view().leader;
            return Err(ReadError::NotLeader { leader });
        };
        if state.metadata.borrow().cluster.0 == 0 {
            return Err(ReadError::NotLeader { leader: None });
        }
        if state.lacks_space() {
            return Err(match self.step_down.request().await {
                true => ReadError::NotLeader { leader: None },
                false => disk_full_error(
                    "a strong read needs a log entry; use a linearizable read instead",
                ),
            });
        }
        raft.commit_barrier(term)
            .await
            .map_err(|error| match error {
                ProposalError::NotLeader(_) | ProposalError::Discarded => {
                    ReadError::NotLeader { leader: None }
                }
                ProposalError::Stopped | ProposalError::Failed(_) => ReadError::Stopped,
            })
    }
}

/// Returns the error for a read that fails because the disk is full.
pub(super) fn disk_full_error(why: &str) -> ReadError {
    let what = format!("the disk is full: {why}");
    ReadError::Failed { what }
}
