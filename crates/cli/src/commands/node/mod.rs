//! `sqlrep node`: turns flags, environment variables and a configuration file into the options of a
//! server, and runs that server.
//!
//! ```text
//!   flags ────┐
//!   SQLREP_* ─┼─► NodeArguments ─► NodeSettings (validated) ─► sqlrep_server::run
//!   file ─────┘
//! ```
//!
//! A flag takes precedence over the environment, and the environment over the file.

mod allocator;
mod arguments;
mod backup;
mod change_feed;
mod choose_data;
mod discovery;
mod file;
mod first_start;
#[cfg(test)]
mod limits;
mod mistakes;
mod mount;
mod mount_values;
mod ready;
mod run;
mod security;
mod settings;
mod sources;
mod telemetry;
mod values;

pub use allocator::set_page_release;
pub(crate) use first_start::{FirstStart, FormError};
pub(crate) use run::{Program, run, run_as_rqlited};
pub(crate) use settings::check_origin;
pub(crate) use sources::NodeCommand;
pub(crate) use values::{HTTP_PORT, Mode, RAFT_PORT};

/// Validates a node's settings without starting the node.
#[cfg(test)]
pub(crate) fn check(command: &NodeCommand) -> Result<(), String> {
    settings::NodeSettings::read(command).map(drop)
}
