//! The wrapper around openraft. It hides openraft's types from the rest of the crate, and depends
//! on no other submodule except `state`.
//!
//! ```text
//!   Raft          handle, view, members, propose, read_index    the interface for this crate
//!   LogStore      ◄─ LogAdapter      log                        openraft's log storage
//!   StateMachine  ◄─ MachineAdapter  machine                    openraft's state machine
//!   Transport     ◄─ Network         network, client, stream    outgoing requests
//!                                    serve                      incoming requests
//!                                    snapshot                   snapshot transfer
//!                                    wire                       message types
//! ```
//!
//! `proof` records when a quorum last supported this leader. `lease` checks the leader lease,
//! `vote_guard` delays votes until leases have ended, and `gate` delays commits for the holders of
//! read leases. `addresses` holds address overrides, and `timers` drives heartbeats and elections.
//! `commit_notify` and `standby` reduce the number of messages to followers. `election_pace` lets
//! elections succeed on slow disks, and `runtime` reports panics. `shared` holds the state that all
//! of these share.
//!
//! Node ids are plain `u64` inside openraft and [`NodeId`] outside. An out-of-range id from a peer
//! is rejected when it is decoded.
//!
//! # Openraft behavior that this module relies on
//!
//! - Entries that conflict with a snapshot are truncated before the snapshot is installed, and a
//!   purge waits for the installation.
//! - A leader counts itself toward a quorum only after its own flush, and a follower responds to an
//!   append or a snapshot only after it has flushed the entries that its response names. Only
//!   entries of the current term are committed directly.
//! - A read index is confirmed only by responses to requests that were sent after its round began.
//! - A follower sends one response for each request of a stream, in order.
//! - Only the responses on append streams and the callbacks of the log advance the commit position,
//!   and either may be delayed.
//! - A transfer request that names a third node only ends the receiver's lease for that term.
//! - A call to another node is never canceled, and a closed stream is read to its end, so `client`
//!   and `stream` enforce the time limits. A late vote counts only for the election that requested
//!   it, and a failed pre-vote ends no election.
//! - While `elect` is off, only `initialize`, a trigger or a transfer starts an election.
//! - The state machine may lag: the log is replayed from `applied_state`. Openraft asserts
//!   `purged <= snapshot <= applied`.
//! - `ForwardToLeader` means that the entry was never appended, and `LogEntryDiscarded` means that
//!   its outcome is unknown.

mod addresses;
mod client;
mod commit_notify;
mod describe;
mod election_pace;
mod gate;
mod handle;
mod lease;
mod log;
mod machine;
mod members;
mod network;
mod proof;
mod propose;
mod read_index;
mod runtime;
mod serve;
mod shared;
mod snapshot;
mod standby;
mod step_down;
mod stream;
mod tasks;
mod timers;
mod view;
mod vote_guard;
mod window;
mod wire;

pub(crate) use addresses::Addresses;
pub(crate) use describe::{describe, entry as describe_entry};
pub(crate) use gate::HOLDER_DELAY_MAX;
pub(crate) use handle::Raft;
pub(crate) use log::{LogAdapter, wait};
pub(crate) use members::{Change, ChangeOutcome};
pub(crate) use propose::{Proposal, ProposalError};
pub(crate) use shared::RaftShared;
pub(crate) use snapshot::send_repair;
pub(crate) use step_down::{StepDown, StepDownRequests, step_down_channel};
pub(crate) use tasks::Tasks;
pub use view::Role;

use crate::codec::CodecError;
use crate::{EntryId, LogIndex, NodeId, Peer, Term, Vote};
use bytes::Bytes;
use machine::MachineAdapter;
use openraft::vote::RaftLeaderId;
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A command's bytes: an [`Envelope`](crate::state::Envelope) and the mode's body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Command(pub Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

// Production and simulation use the same runtime type, because a type parameter would appear in
// every public signature. Its random generator is seeded from the node's entropy, so it is random
// in production and reproducible in the simulation. `R` is empty because clients wait in this
// crate's in-flight table, which also holds the replies that page mode computes in advance.
openraft::declare_raft_types!(
    pub(crate) TypeConfig:
        D = Command,
        R = (),
        Node = Peer,
        LeaderId = LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

/// The runtime whose randomness is seeded by [`scoped`].
pub(crate) type Runtime = openraft_rt::deterministic_rng::DeterministicRng<runtime::WatchedRuntime>;

pub(crate) type RaftEntry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type RaftVote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type Membership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
type OpenRaft<M> = openraft::Raft<TypeConfig, MachineAdapter<M>>;

/// Runs `future` with its own random generator. All randomness that openraft uses within it,
/// including in spawned tasks, derives from `seed`. Every task that calls openraft must be wrapped
/// in this function.
pub(crate) fn scoped<F: Future>(seed: u64, future: F) -> impl Future<Output = F::Output> {
    Runtime::scope(seed, future)
}

pub(crate) fn log_id(id: EntryId) -> LogId {
    LogId::new(CommittedLeaderId::new(id.term.0), id.index.0)
}

fn entry_id(id: &LogId) -> EntryId {
    EntryId {
        term: Term(**id.committed_leader_id()),
        index: LogIndex(id.index()),
    }
}

/// Converts an id from openraft to a [`NodeId`].
fn node_id(number: u64) -> NodeId {
    NodeId::new(number).expect("openraft is only given valid node ids")
}

fn vote_out(vote: &RaftVote) -> Vote {
    Vote {
        term: Term(vote.leader_id.term()),
        node: Some(node_id(*vote.leader_id.node_id())),
        committed: vote.committed,
    }
}

fn vote_in(vote: Vote) -> Result<RaftVote, CodecError> {
    let node = vote.node.ok_or_else(|| {
        CodecError::Meaning(format!("vote in term {} has no candidate", vote.term))
    })?;
    Ok(if vote.committed {
        RaftVote::new_committed(vote.term.0, node.get())
    } else {
        RaftVote::new(vote.term.0, node.get())
    })
}
