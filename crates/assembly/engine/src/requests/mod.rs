//! Single queries and writes, and the gate that all client requests pass first.

mod digest;
mod gate;
mod queries;
mod writes;

pub use gate::{Closed, EMPTY_CLUSTER, InitialDataGate};
pub use queries::Queries;
pub use sqlrep_host::duties::handle_read_failure;
pub use writes::Writes;
