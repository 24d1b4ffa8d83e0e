//! Continuous off-host backups of a SQLite database. The layout is Litestream's, so each tool can
//! restore the backups of the other.
//!
//! ```text
//!   URL, environment, litestream.yml ─► Destination ─► Store: a directory, S3, GCS, Azure, SFTP
//!
//!   changed pages ─► Writer ─► level 0 ─► compaction ─► levels 1, 2, 3 …    snapshots ─► level 9
//!                                 └────────────┬────────────┴──────────────────────────────┘
//!                      Plan: the cheapest files for a transaction ─► restore ─► database file
//! ```
//!
//! A *backup* (a "replica" in Litestream's terms) is the history of one database at one
//! destination. It consists of LTX files in numbered levels, each of which contains the changes of
//! a range of transactions. A file name is never reused for different contents. The histories of
//! two writers never mix, because the second writer is rejected.
//!
//! A restore either produces a complete file, verified against every checksum involved, or produces
//! no file. Secrets never appear in errors, log lines or `Debug` output.
//!
//! This crate is independent of Raft, nodes and command-line flags. It stores the log position that
//! a cluster records in its files ([`Stamp`]) on the cluster's behalf.
//!
//! This crate is internal to sqlrep, and any release may change its interface.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

mod blocking;
mod clock_steps;
mod compactor;
pub mod configuration;
#[cfg(feature = "destinations")]
mod credentials;
pub mod databases;
#[cfg(feature = "destinations")]
mod destination;
mod encryption;
#[cfg(feature = "destinations")]
mod environment;
mod error;
#[cfg(test)]
#[cfg(feature = "destinations")]
mod fake_cloud;
mod follow;
#[cfg(feature = "destinations")]
mod full_backup;
mod headers;
#[cfg(feature = "destinations")]
mod heartbeat;
#[cfg(feature = "destinations")]
mod https;
mod lease;
mod levels;
mod log_index;
pub mod losses;
mod manifest_schema;
mod monitor;
mod old_keys;
mod origin;
mod owner;
mod plan;
mod point_in_time;
mod reader;
mod recorded_checksum;
mod redact;
#[cfg(feature = "destinations")]
mod remote;
mod restore;
pub mod rotation;
pub mod salvage;
#[cfg(feature = "destinations")]
mod secret;
mod sqlite;
mod stamp;
mod store;
mod succession;
mod time_search;
mod verify;
mod writer;

pub use blocking::limit_blocking_jobs;
pub use compactor::{Compactor, Job};
#[cfg(feature = "destinations")]
pub use destination::{Config, ConfigEntry, Database, DatabaseDirectory, Destination, LogSettings};
pub use encryption::is_encrypted;
#[cfg(feature = "destinations")]
pub use encryption::{BackupKey, decrypt_if_encrypted, generate_age_key};
pub use error::BackupError;
pub use follow::{Follower, Pages};
#[cfg(feature = "destinations")]
pub use full_backup::{FullBackup, Marker};
#[cfg(feature = "destinations")]
pub use heartbeat::Heartbeat;
pub use lease::{Lease, LeaseGuard};
pub use lease::{LeaseFile, LeaseRecord};
pub use levels::{Levels, compact, expire, is_due};
pub use log_index::log_index_warning;
pub use monitor::{Damage, Monitor};
pub use origin::Origin;
pub use owner::{Grant, Owner, Provenance};
pub use plan::{Goal, Plan};
pub use redact::redact_url;
pub use restore::{Restored, link_target, restore, restore_goal};
#[cfg(feature = "destinations")]
pub use secret::Secret;
pub use sqlite::{
    ReplicateControl, ReplicateOptions, ReplicateStatus, Tuning, replicate, replicate_with,
};
pub use sqlite::{record_empty_restore, record_restore};
pub use sqlrep_ltx::{Header, PageSize, Txid, Wal};
pub use stamp::{Stamp, newest_stamp, stamp_at};
pub use store::listing::list_files;
pub use store::listing::list_uploads;
pub use store::{Content, ContentWriter, FileId, Level, Store, StoredFile};
pub use store::{ExistingOnly, create_temp_file, require_directory};
pub use succession::{Rejection, RestoreFile, RestoreRecord};
pub use verify::{VerifyError, read_back};
pub use writer::{PageSource, Writer};
