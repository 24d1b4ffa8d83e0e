//! Continuous copies of a SQLite database outside of its machine, in Litestream's layout: either program restores what the other wrote.
//!
//! ```text
//!   URL, environment, litestream.yml ─► Place ─► Store: a folder, S3, GCS, Azure, SFTP
//!
//!   changed pages ─► Writer ─► level 0 ─► merged ─► levels 1, 2, 3 …      whole database ─► level 9
//!                                 └───────────┬───────────┴───────────────────────┘
//!                                  Plan: the fewest bytes that lead to a transaction ─► restore ─► a file, or nothing
//! ```
//!
//! A *replica* is one database's copies at one place: LTX files in numbered levels, each with the changes of a range of transactions. A
//! file's name never gets other content, and two writers never mix: the second is refused.
//!
//! Promise: a file that is restored is whole, checked against every checksum on its way, or isn't there. Secrets stand in no error, no log
//! line and no `Debug`.
//!
//! It doesn't know: Raft, a node, or flags. What a cluster notes of its log in its files (`Stamp`) is only carried here.
#![forbid(unsafe_code)]

mod blocking;
mod error;
mod lease;
mod levels;
mod log_index;
mod monitor;
mod owner;
#[cfg(feature = "places")]
mod place;
mod plan;
mod proof;
mod reader;
mod redact;
mod restore;
#[cfg(feature = "places")]
mod single;
mod sqlite;
mod stamp;
mod store;
mod upkeep;
mod writer;

pub use error::BackupError;
pub use lease::{Lease, LeaseGuard};
pub use levels::{Levels, compact, expire, is_due};
pub use monitor::{Damage, Monitor};
pub use owner::{Grant, Owner, Provenance};
#[cfg(feature = "places")]
pub use place::{Config, Database, Place, Secret};
pub use plan::{Goal, Plan, known};
pub use proof::{Unproven, read_back};
pub use redact::redact_url;
pub use restore::{Restored, restore};
#[cfg(feature = "places")]
pub use single::{Marker, Single};
pub use sqlite::{Replicating, replicate};
pub use sqlrep_ltx::{Header, PageSize, Txid, Wal};
pub use stamp::{Stamp, stamp_at, stamped};
pub use store::{Content, ContentWriter, FileId, Level, Store, Stored};
pub use upkeep::Upkeep;
pub use writer::{Origin, PageSource, Writer};
