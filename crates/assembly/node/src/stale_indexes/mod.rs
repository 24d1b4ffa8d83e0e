//! Reports the indexes whose expression has another result in this node's SQLite than in the one
//! that wrote them. They are never rebuilt unasked, because an application on a mount has its own
//! SQLite, for which they may be right.
//!
//! A background task checks every database once for each build of SQLite, and a database again
//! after this node has loaded a file into it. A database stays *pending* until it has no stale
//! index, so that the report survives a restart and ends after a repair.
//!
//! The task only reads. It waits while the node is out of service or behind, and while a member
//! has an earlier SQLite, which could still write stale entries.

mod record;
mod report;
mod scan;
mod task;

pub(crate) use report::Report;
pub(crate) use task::Checker;
