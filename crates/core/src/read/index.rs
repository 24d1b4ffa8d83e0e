//! Obtains the index that a linearizable or strong read must wait for: a read index confirmed by a
//! majority, or the index of a barrier entry.
//!
//! ```text
//!   on the leader ───── a local round: read index or barrier entry
//!   on another node ─── a round that requests the index from the leader
//! ```

use crate::peers::{Answer, Ask, AskError, Peers};
use crate::raft::{MakeWay, Raft, Tasks, Unproposed};
use crate::read::rounds::{Rounds, rounds};
use crate::state::Content;
use crate::{EntryId, ReadError, StateMachine};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for a read-index or barrier request to the leader. The round is then retried, possibly
/// with a new leader.
const ROUND_MAX: Duration = Duration::from_secs(2);

/// The kind of index that a read needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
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
struct Asker<M: StateMachine> {
    raft: Raft<M>,
    peers: Arc<Peers<M>>,
    make_way: MakeWay,
    wanted: Wanted,
}

impl Index {
    /// Spawns the tasks that run the rounds.
    pub(super) fn start<M: StateMachine>(
        wanted: Wanted,
        raft: &Raft<M>,
        peers: &Arc<Peers<M>>,
        make_way: &MakeWay,
        tasks: &Tasks,
    ) -> Self {
        let waiting_max = raft.state().settings.reads_waiting_max;
        let asker = Arc::new(Asker {
            raft: raft.clone(),
            peers: peers.clone(),
            make_way: make_way.clone(),
            wanted,
        });
        let (local, run_local) = rounds(waiting_max);
        let (remote, run_remote) = rounds(waiting_max);
        let leads = asker.clone();
        tasks.spawn(run_local.run(move || leads.clone().lead()));
        tasks.spawn(run_remote.run(move || asker.clone().ask_leader()));
        Self { local, remote }
    }

    pub(super) fn begun(&self) -> u64 {
        self.local.begun() + self.remote.begun()
    }
}

impl<M: StateMachine> Asker<M> {
    /// Runs one round as the leader.
    async fn lead(self: Arc<Self>) -> Result<EntryId, ReadError> {
        match self.wanted {
            Wanted::ReadIndex => self.raft.read_index().await,
            Wanted::Barrier => Box::pin(self.barrier()).await,
        }
    }

    /// Runs one round that requests the index from the leader. Reads that arrive later wait for the
    /// next round (safety rule 43: shared read indexes).
    async fn ask_leader(self: Arc<Self>) -> Result<EntryId, ReadError> {
        let leader = self.raft.view().leader;
        let Some(node) = leader.filter(|leader| *leader != self.raft.node()) else {
            return Err(ReadError::NotLeader { leader });
        };
        let ask = match self.wanted {
            Wanted::ReadIndex => Ask::ReadIndex,
            Wanted::Barrier => Ask::Barrier,
        };
        let deadline = Instant::now() + ROUND_MAX;
        tokio::select! {
            biased;
            answer = self.peers.call(node, ask, deadline) => match answer {
                Ok(Answer::Index(index)) => index,
                Err(AskError::Overloaded { .. }) => Err(ReadError::Overloaded),
                Err(AskError::Stopped) => Err(ReadError::Stopped),
                // A read has no effects, so it can be retried whatever happened to the request.
                Ok(_) | Err(_) => Err(ReadError::NotLeader { leader }),
            },
            () = self.raft.unfollowed(node) => Err(ReadError::NotLeader { leader: None }),
        }
    }

    /// Proposes a barrier entry and waits until it is applied on this node.
    async fn barrier(&self) -> Result<EntryId, ReadError> {
        let (raft, state) = (&self.raft, self.raft.state());
        let Some(term) = raft.leads() else {
            let leader = raft.view().leader;
            return Err(ReadError::NotLeader { leader });
        };
        if state.metadata.borrow().cluster.0 == 0 {
            return Err(ReadError::NotLeader { leader: None });
        }
        if state.log.is_full() {
            return Err(match self.make_way.ask().await {
                true => ReadError::NotLeader { leader: None },
                false => full("a strong read needs a log entry; use a linearizable read instead"),
            });
        }
        let proposal = raft.propose_own(term, Content::Barrier, &[]).await;
        let mut proposal = proposal.ok_or(ReadError::Stopped)?;
        proposal.applied().await.map_err(|error| match error {
            Unproposed::NotLeader(_) | Unproposed::Discarded => {
                ReadError::NotLeader { leader: None }
            }
            Unproposed::Stopped | Unproposed::Failed(_) => ReadError::Stopped,
        })
    }
}

/// Returns the error for a read that fails because the disk is full.
pub(super) fn full(why: &str) -> ReadError {
    let what = format!("the disk is full: {why}");
    ReadError::Failed { what }
}
