//! The versioned page store under SQLite's VFS.
//!
//! This crate is synchronous and independent of SQL and Raft. A log position is just a pair of
//! numbers, and replicated metadata is opaque bytes.
//!
//! # Layout
//!
//! ```text
//!  memory                        page versions newer than the base file; overflow goes to tmp/
//!  tmp/                          the spill file and transactions' scratch files; emptied at startup
//!  db/current                    the number of the live generation (two slots)
//!  db/<generation>/main.db       the base file: the user's database at the durable position
//!  db/<generation>/main.position the durable position and the replicated metadata (two slots)
//!  db/<generation>/main.sums     8 bytes per page: its xxh3, little-endian; 0 for the lock page
//!  db/<generation>/main.keys.N   the large part of the replicated metadata, if there is any
//!  db/<generation>/main.journal  exists only during a checkpoint
//!  db/<generation>/main.tenants.N  the named databases, if there are any (module `tenants`)
//!  db/tenants/<id>.<generation>.*  their base files and page hashes
//! ```
//!
//! # Invariants
//!
//! 1. base <= anchor <= committed <= newest, as versions.
//! 2. Only applied states are committed, pinned, checkpointed or sent (safety rule 4: entry
//!    boundaries).
//! 3. The metadata on disk belongs to the same version as the pages on disk (safety rule 5:
//!    versioned metadata).
//! 4. No page newer than `committed` reaches the base file or a reader.
//! 5. Every page read from the base file is checked against its hash before it is used (safety rule
//!    7: page hashes).
//!
//! # Crash safety
//!
//! The base file is modified only after a journal with all changes for the new position is complete
//! and synced. The position is updated only after the base file is synced. A restart therefore
//! always finds either a consistent base file or a journal that makes it consistent. The
//! `checkpoint` module describes each step.
//!
//! The store doesn't interpret SQLite's file format, manage the log or decide when to checkpoint.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

mod background_sync;
mod chain;
mod checkpoint;
mod current;
mod entry_end;
mod error;
mod generation;
mod hashed;
mod history;
mod ids;
mod inspect;
mod install;
mod journal;
mod memory;
mod open;
mod pin;
mod pin_registry;
mod position;
mod quarantine;
mod retired;
mod scratch;
mod slots;
mod spill;
mod spilling;
mod store;
mod table;
mod tenants;

pub use checkpoint::{Checkpoint, Progress, Written};
pub use entry_end::{EntryEnd, Metadata};
pub use error::StoreError;
pub use ids::{Checksum, Image, PageCount, PageNumber, PageSize, Position, Version, page_hash};
pub use inspect::{Inspection, inspect};
pub use install::{InstallEnd, Installer};
pub use pin::Pin;
pub use pin_registry::PinKind;
pub use scratch::ScratchFile;
pub use store::{Change, CheckpointBacklog, Delta, Finish, Options, Stats, Store};
pub use table::{EncodeTable, Table, TableChunks};
pub use tenants::{TenantLimits, TenantObserver, TenantPins, TenantState};
