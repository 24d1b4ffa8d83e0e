#![cfg_attr(doc, doc = include_str!("../README.md"))]
//!
//! # Scope
//!
//! This crate knows nothing about SQL, sockets or replication modes, and its public signatures
//! contain no openraft or bincode types. The caller supplies the state machine, log and transport,
//! so the crate can be used on its own.
//!
//! # The write path
//!
//! ```text
//!  Member::write (forwarded if this node is not the leader)
//!    └─► queue ─► proposer (batches requests) ─► Epoch::run … Epoch::seal ─► envelope ─┐
//!    ┌─────────────────────────────────────────────────────────────────────────────────┘
//!    └─► LogStore::append ─► quorum ─► StateMachine::prepare + finish ─► replies
//! ```
//!
//! # The linearizable read path
//!
//! ```text
//!  Member::permit(Linearizable)
//!    └─► read index from the leader (one round for all waiting reads)
//!          └─► wait until this node has applied that index ─► ReadPermit
//! ```
//!
//! # Invariants
//!
//! 1. A write is acknowledged only after a majority of the voters have synced it.
//! 2. A failed write was either rejected or has an unknown outcome, and [`WriteError`] says which.
//! 3. Idempotency keys are replicated state, so a retry under another leader has no second effect.
//! 4. The log is never purged beyond the state machine's durable position.
//!
//! # Modules
//!
//! Each private directory owns the state that it modifies, and uses only directories that follow it
//! in this table. `cargo xtask tidy` checks that.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `member` | the public handle, and the requests of other members |
//! | `cluster`, `divergence` | bootstrap and membership; finding and repairing a diverged node |
//! | `write` | the write path, and locking transactions |
//! | `read` | consistency levels and read leases |
//! | `peers` | calls between members |
//! | `raft` | the wrapper around openraft |
//! | `state` | applied, in-flight and durable entries, idempotency keys, and trust in the state |
#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod access_check;
mod applied_state;
mod cancellation;
mod cluster;
mod codec;
pub mod conformance;
mod databases;
mod deadline;
mod divergence;
mod entry;
mod error;
mod ids;
mod interactive;
mod key_table;
mod log_store;
mod member;
pub mod memory;
mod names;
mod outcome;
mod panic_alarm;
mod peers;
mod raft;
mod read;
mod rules;
mod settings;
mod state;
mod state_machine;
mod step;
mod transport;
mod worker;
mod write;

pub use applied_state::{AppliedState, MachineError};
#[doc(hidden)]
pub use cancellation::Cancellation;
#[doc(hidden)]
pub use cluster::OUTDATED_DIRECTORY;
pub use cluster::{
    BootstrapPlan, Genesis, JoinOutcome, force_new_cluster, has_host_name, members_in_metadata,
    members_in_payload, peer_in_metadata, peer_in_payload,
};
#[doc(hidden)]
pub use databases::{
    Binding, CatalogChange, CatalogError, Contents, DatabaseId, DatabaseRow, DatabaseSummary,
    Databases, FORK_BYTES_MAX, UserChange,
};
pub use divergence::{ComparedMember, Comparison};
pub use entry::{Entry, Payload, Vote};
pub use error::MemberError;
pub use ids::{ClusterId, DirectoryId, EntryId, LogIndex, NodeId, OutOfRange, Peer, Term};
pub use interactive::{CommitStep, Interactive, StepOutcome};
pub use key_table::{EncodeTable, KeyTable, TableChunks};
pub use log_store::{Done, LogState, LogStore, StorageError};
pub use member::{Counts, Leadership, Member, MemberStatus, Parts, Status};
pub use names::NameError;
pub use outcome::{ReadBound, ReadError, ReadLevel, WriteError};
#[doc(hidden)]
pub use panic_alarm::PanicAlarm;
pub use peers::{NoPeerService, PeerError, PeerService, describe_entry, describe_frame};
pub use raft::Role;
pub use read::ReadPermit;
#[doc(hidden)]
pub use rules::ExecutionRules;
pub use settings::Settings;
pub use sqlrep_env::Retry;
#[doc(hidden)]
pub use state::{Catalog, UserRecords};
pub use state::{Cluster, ClusterMember, IdempotencyKey, InvalidKey, KeyLimits};
pub use state_machine::{
    Applied, CheckpointStep, Committed, Epoch, EpochEnd, EpochId, Mismatch, Sealed, SnapshotKind,
    SnapshotSink, SnapshotSource, StateMachine,
};
pub use step::{Interrupt, NoInterrupt, Step};
pub use transport::{
    FrameReceiver, FrameSender, Lane, Link, MemberCall, Transport, TransportError,
};
pub use write::{
    CommitOutcome, PLACE_KEPT, PendingStep, ReserveOptions, Reserved, Route, WriterHolder, Written,
};

/// Whether this build asserts invariants, as tests and the simulation do.
#[doc(hidden)]
pub const CHECKS_INVARIANTS: bool = cfg!(debug_assertions);
