//! The write path, from a client's request to its outcome.
//!
//! | module | responsibility |
//! | --- | --- |
//! | `writes`, `attempts` | routing and retrying a write |
//! | `ordered` | ordered batches of writes in one entry |
//! | `pending` | tracking pending writes for shutdown |
//! | `queue`, `requests`, `proposer`, `batcher` | queueing and group commit |
//! | `writers` | the queue and the proposer of each database |
//! | `catalog` | changes of the catalog, and cuts |
//! | `key_expiry` | making room in a full table of idempotency keys |
//! | `load` | replacing the cluster's whole state |
//! | `reserve` | transactions with exclusive use of the writer |

mod attempts;
mod batcher;
mod catalog;
mod copies;
mod counters;
mod key_ages;
mod key_expiry;
mod load;
mod ordered;
mod pending;
mod proposer;
mod queue;
mod requests;
mod reserve;
mod writers;
mod writes;

pub use attempts::Written;
pub(crate) use counters::Counters;
pub(crate) use proposer::Proposer;
pub use queue::{PLACE_KEPT, WriterHolder};
pub use reserve::{CommitOutcome, PendingStep, ReserveOptions, Reserved};
pub(crate) use writers::{Pause, Writer, Writers};
pub use writes::Route;
pub(crate) use writes::Writes;
