//! Serves a [mounted directory](sqlrep_pages_wire::directory).
//!
//! ```text
//!   catalog, file events, requests ─► task ─► names ─► decide ─► placeholders
//!                                      ▲        └─► jobs: reservations, and one import at a time
//!                                      └────────────── their results
//! ```
//!
//! # Invariants
//!
//! 1. The catalog is the truth. A placeholder is derived from it, and a missing file never changes
//!    it, because the cleanup of one machine would then delete every database.
//! 2. Only a request from the library creates, renames or deletes a database with data, apart from
//!    an import, which fills only a free, empty or reserved name, and keeps its original.
//! 3. Timers and inotify decide only when a name is examined.
//!
//! The scope is frozen. For any further way to replace a file, the answer is `sqlrep load`.

mod arrivals;
mod connections;
mod decision;
mod failures;
mod imports;
mod kept;
mod names;
mod placeholders;
mod sweep;
mod task;

pub(super) use connections::Directory;
pub(super) use failures::failure;
