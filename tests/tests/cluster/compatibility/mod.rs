//! Compatibility with earlier releases, and with rqlited.

mod compatible;
pub(crate) mod released;
pub(crate) mod rqlite_start;
mod rqlited;
pub(crate) mod upgrade;
