//! The page store as a replicated state machine: the code that statement mode and page mode share.
//!
//! # Lifecycle of a version
//!
//! ```text
//!  SQLite commits     ─► Store::publish             a version, private to the apply worker
//!  entry is applied   ─► Replica::finish            an applied state, visible to readers
//!  checkpoint is due  ─► Replica::checkpoint_step   a new durable position for restarts
//!  a peer lags        ─► Replica::snapshot          a stream of the pages that the peer lacks
//!  this node lags     ─► Replica::receive, install  a new generation, activated atomically
//! ```
//!
//! # Invariants
//!
//! 1. Metadata is written together with the version that it belongs to (safety rule 5: versioned
//!    metadata).
//! 2. A checkpoint step never overlaps a snapshot install, and an install first cancels any
//!    checkpoint in progress (safety rule 2: stale journals).
//! 3. Readers see only applied states, and never an older applied state than they saw before.
//! 4. The [`ChangeSink`] is synced before a checkpoint or an install ends the replay of the entries
//!    that it has received (safety rule 47: change capture).
//!
//! This crate does not know which mode produced a version, what a command contains, or which node
//! is the leader.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

mod capture;
mod change_sink;
mod checkpoint_stats;
mod chunk;
pub mod codec;
mod copies;
mod database;
mod error;
mod execution_context;
mod idle_list;
mod inline_read;
mod inline_write;
mod local_pages;
mod memory_sink;
pub mod messages;
mod mode;
mod named_readers;
mod named_transfer;
mod offer;
mod page_sender;
mod policy;
mod reader;
mod reader_settings;
mod readers;
mod replica;
mod running_batch;
mod seed;
mod snapshot;
mod sql_memory;
mod stamp;

pub use capture::{
    CaptureCache, Captured, ChangeCapture, ENTRY_EVENT_BYTES_MAX, LocalFailure,
    TRANSACTION_EVENT_BYTES_MAX,
};
pub use change_sink::{ChangeSink, EntryEvents, split_mode_metadata};
pub use checkpoint_stats::Checkpoints;
pub use database::{DatabaseChunks, DatabaseImage};
pub use error::ReplicaError;
pub use execution_context::ContextGenerator;
pub use idle_list::IdleList;
pub use inline_write::{InlineWrites, RequestText};
pub use memory_sink::{MemoryChangeSink, RecordedChanges};
pub use mode::Mode;
pub use policy::{CheckpointPolicy, Memory, Pressure};
pub use reader::LocalReader;
pub use readers::{
    QueryJob, ReadDone, ReadOnlyJob, ReadTicket, ReaderOptions, Readers, ReadersFull,
};
pub use replica::{Finished, Replica};
pub use running_batch::RunningBatch;
pub use seed::request_seed;
pub use snapshot::{Sink, Source};
pub use sql_memory::{SQL_MEMORY_BYTES_DEFAULT, SQL_MEMORY_BYTES_MIN, SqlMemory};
pub use stamp::leader_stamp;

use sqlrep_core::{AppliedState, EntryId, KeyTable, LogIndex, Term};
use sqlrep_store::{Position, Table};

/// Converts a log entry ID into a store position.
#[must_use]
pub fn position(id: EntryId) -> Position {
    Position {
        term: id.term.0,
        index: id.index.0,
    }
}

/// Converts `core`'s idempotency key table into the store's representation. The two representations
/// share one encoder, so no data is copied.
pub(crate) fn table(keys: &KeyTable) -> Table {
    Table::new(keys.encoder().cloned()).with_tail(keys.tail())
}

/// Converts an applied state of the store into `core`'s representation.
pub(crate) fn entry_end(end: &sqlrep_store::EntryEnd) -> AppliedState {
    AppliedState {
        id: end.position.map(entry_id),
        side: end.side.core.clone(),
        keys: KeyTable::new(end.side.table.encoder().cloned()).with_tail(end.side.table.tail()),
    }
}

/// Converts a store position into a log entry ID.
#[must_use]
pub fn entry_id(position: Position) -> EntryId {
    EntryId {
        term: Term(position.term),
        index: LogIndex(position.index),
    }
}
