//! openraft behind our own types: nothing outside of this folder names it, and of the other folders this one knows `state` alone.
//!
//! ```text
//!   Raft            (handle.rs, view.rs, members.rs, propose.rs, read_index.rs)   what the rest of the crate asks of Raft
//!   LogStore      ◄─ LogAdapter      (log.rs)        callbacks become futures
//!   StateMachine  ◄─ MachineAdapter  (machine.rs)    abort, prepare, finish, replies
//!   Transport     ◄─ Network         (network.rs, client.rs, stream.rs, snapshot)    what a leader or candidate sends
//!                    serve           (serve.rs)      what the others answer
//!                    wire            (wire.rs)       the frames in between, in our own types
//! ```
//!
//! `lease` knows what a leader's lease is worth, `addresses` where the members are, `timers` when the time matters, `standby` which followers can wait, `shared` what all of them share.
//!
//! Ids are plain `u64` inside openraft and [`NodeId`] outside; a number from a peer that is no node id is
//! refused where it is decoded.
//!
//! # What openraft does, and this relies on
//!
//! - Entries that conflict with a snapshot are truncated before it is installed, and a purge waits until it is.
//! - A leader counts itself only after its own flush, a follower answers after its; only entries of the own term commit.
//! - A state machine may be behind: the log is read from `applied_state` on. Asserted is purged <= snapshot <= applied.
//! - `ForwardToLeader` means never appended, `LogEntryDiscarded` that nobody knows.

mod addresses;
mod client;
mod describe;
mod handle;
mod lease;
mod log;
mod machine;
mod make_way;
mod members;
mod network;
mod news;
mod propose;
mod read_index;
mod serve;
mod shared;
mod snapshot;
mod standby;
mod stream;
mod tasks;
mod timers;
mod view;
mod wire;

pub(crate) use addresses::Addresses;
pub(crate) use describe::{describe, entry as describe_entry};
pub(crate) use handle::Raft;
pub(crate) use log::LogAdapter;
pub(crate) use make_way::{MakeWay, WayRequests, make_way};
pub(crate) use members::{Change, Changed};
pub(crate) use propose::{Proposal, Unproposed};
pub(crate) use shared::RaftShared;
pub(crate) use snapshot::send_repair;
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
        AsyncRuntime = openraft_rt::deterministic_rng::DeterministicRng<openraft_rt_tokio::TokioRuntime>,
);

/// The runtime whose randomness is seeded by [`scoped`].
pub(crate) type Runtime =
    openraft_rt::deterministic_rng::DeterministicRng<openraft_rt_tokio::TokioRuntime>;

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
    let node = vote
        .node
        .ok_or_else(|| CodecError::Meaning(format!("vote in term {} has no candidate", vote.term)))?;
    Ok(if vote.committed {
        RaftVote::new_committed(vote.term.0, node.get())
    } else {
        RaftVote::new(vote.term.0, node.get())
    })
}
