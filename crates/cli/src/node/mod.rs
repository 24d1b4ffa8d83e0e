//! `sqlrep node`: from flags, environment and file to the settings that a node is started with.
//!
//! ```text
//!   flags ─┐
//!   SQLREP_* ├─► NodeArguments ─► NodeSettings (checked) ─► run
//!   file ──┘
//! ```
//!
//! A flag wins over the environment, the environment over the file. It doesn't know what a node does with them.

#[cfg(target_os = "linux")]
mod alarms;
mod arguments;
mod automatic;
mod continuous;
mod discovery;
mod door;
mod dqlite;
mod file;
mod inherit;
mod initial;
#[cfg(test)]
mod limits;
mod memory;
mod ready;
mod rqlite_data;
mod run;
mod security;
mod settings;
mod telemetry;
mod watchdog;

pub(crate) use arguments::{Mode, NodeArguments};
pub(crate) use rqlite_data::is_initialized;

use crate::exit::Exit;
use crate::{logging, terminal};
use settings::NodeSettings;

/// Starts a node and returns when it has ended.
pub(crate) fn run(arguments: NodeArguments) -> Exit {
    let settings = match NodeSettings::read(arguments) {
        Ok(settings) => settings,
        Err(error) => {
            terminal::error(error);
            return Exit::Usage;
        }
    };
    if let Err(error) = logging::start(settings.log_format, &settings.log_level) {
        terminal::error(error);
        return Exit::Usage;
    }
    for warning in &settings.warnings {
        terminal::note(&format!("warning: {warning}\n"));
    }
    if let Err(error) = rqlite_data::check(&settings) {
        terminal::error(error);
        return Exit::DirectoryRefused;
    }
    run::run(&settings)
}
