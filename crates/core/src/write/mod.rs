//! The write path: from a client's request to its verdict.
//!
//! | part | owns |
//! | --- | --- |
//! | `writes`, `attempts` | where a write goes, and its outcome where that isn't known |
//! | `ordered` | several writes that go into one entry, in order |
//! | `under_way` | the writes that wait on this node |
//! | `queue`, `requests`, `proposer`, `batcher` | what waits, and which of it becomes one entry |
//! | `load` | another state for the whole cluster |
//! | `reserve` | transactions that have the writer for themselves |

mod attempts;
mod batcher;
mod counters;
mod load;
mod ordered;
mod proposer;
mod queue;
mod requests;
mod reserve;
mod under_way;
mod writes;

pub use attempts::Written;
pub(crate) use counters::Counters;
pub(crate) use proposer::Proposer;
pub use reserve::{Committing, Reserved};
pub use writes::Route;
pub(crate) use writes::Writes;
