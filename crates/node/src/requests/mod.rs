//! Single queries and writes, and the gate that all client requests pass first.

mod digest;
mod gate;
mod queries;
mod writes;

pub(crate) use gate::{Closed, EMPTY_CLUSTER, InitialDataGate};
pub(crate) use queries::Queries;
pub(crate) use sqlrep_host::duties::handle_read_failure;
pub(crate) use writes::Writes;
