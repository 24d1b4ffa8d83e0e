//! Manual recovery from two failures that a cluster cannot repair by itself: a permanent loss of
//! quorum, and a log entry that crashes the process on every start.
//!
//! ```text
//!   startup         ─► records each entry before replaying it ─► crashes on the same entry
//!   crashing_entry  ─► reports that entry and its requests
//!   skip_entry      ─► records the decision ─► the next start skips it and compares replicas
//! ```
//!
//! An entry should be skipped on all nodes. Otherwise the checksum comparison detects the
//! difference, and a node in the minority is repaired from the leader.
//!
//! Entries are never skipped automatically. Page mode entries cannot be skipped at all, because
//! later entries build on their pages.

mod applying;
mod entries;
mod new_cluster;
pub(crate) mod peers;
mod skipped;
mod stopped;

pub(crate) use entries::follow;
pub use entries::{Suspect, crashing_entry, skip_entry};
pub use new_cluster::{Survivor, force_new_cluster};
