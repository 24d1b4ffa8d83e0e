//! In-memory implementations of the state, log, network and timer, for tests and examples.
//!
//! - [`MemoryLog`] loses its contents when the process exits, so a member that uses it must never
//!   restart with the same node id.
//! - [`MemoryNetwork`] connects members within one process and can partition them. It uses only
//!   tokio's clock, so with a paused clock a cluster runs deterministically on one thread.
//! - [`MemoryState`] and [`MemorySnapshot`] provide most of a small
//!   [`StateMachine`](crate::StateMachine).
//! - [`RuntimeTimer`] runs the simulated workers and clocks of `sqlrep_env` on the same clock.

mod log;
mod network;
mod panics;
mod snapshot;
mod state;
mod timer;

pub use log::MemoryLog;
pub use network::{ChannelTransport, MemoryNetwork};
#[doc(hidden)]
pub use panics::{exit_at_task_panics, expect_task_panic};
pub use snapshot::MemorySnapshot;
pub use state::MemoryState;
pub use timer::RuntimeTimer;
