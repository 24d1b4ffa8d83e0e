//! Conformance test suites for implementations of this crate's traits. A failure panics with the
//! name of the test case, or with the rule that was broken.
//!
//! The suites check API contracts. Each implementation must test its own crash safety.

mod log;
mod position_only;
mod replica;
mod state_machine;
mod transport;

pub use log::log_store;
pub use state_machine::state_machine;
pub use transport::{transport, transport_checks};
