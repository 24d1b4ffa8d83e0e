//! What the tests of all topics share: clusters of real processes, clients and faults.

pub(crate) mod aging;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod command;
mod exits;
pub(crate) mod load;
pub(crate) mod log;
pub(crate) mod mode;
pub(crate) mod process;
pub(crate) mod trap;
pub(crate) mod waiting;
