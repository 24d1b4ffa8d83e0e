//! `sqlrep mount`, which provides a node's database through FUSE.

mod create;
#[cfg(target_os = "linux")]
mod daemon;
mod import;

pub(crate) use create::create_databases;
pub(crate) use import::import_directory;

use crate::exit::Exit;
use crate::output::logging::{self, LogFormat};
use crate::output::terminal;
use clap::Args;
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Debug, Args)]
#[cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "the command only prints an error")
)]
pub(crate) struct MountArguments {
    /// The path that the local node has as --mount or --mount-read-only
    marker: PathBuf,
    /// The path of the application's database. A database at this path moves into an empty cluster
    path: PathBuf,
    /// The same two paths for each of the application's other databases
    #[arg(value_name = "MARKER PATH")]
    more: Vec<PathBuf>,
    /// Run the application on only one of the machines that give this name, and start it on another
    /// when that one fails
    #[arg(long, value_name = "NAME", value_parser = parse_singleton, requires = "command")]
    singleton: Option<String>,
    #[command(flatten)]
    options: crate::flags::singleton::SingletonOptions,
    /// First create the named databases of the mounts, unless they exist
    #[arg(long)]
    create_databases: bool,
    /// The application and its arguments [default: run until stopped]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Log level: error, warn, info, debug or trace, which logs every request of the application
    #[arg(long, env = "SQLREP_LOG_LEVEL", value_name = "LEVEL")]
    log_level: Option<String>,
}

pub(crate) fn parse_singleton(name: &str) -> Result<String, &'static str> {
    sqlrep_pages_wire::singleton::check_name(name).map(|()| name.to_owned())
}

/// Runs `sqlrep mount`. With a command, the process exits with that command's status.
pub(crate) fn run(arguments: &MountArguments) -> Exit {
    let (more, rest) = arguments.more.as_chunks();
    // Two words of a command look like a pair.
    let is_word = |[marker, _]: &[PathBuf; 2]| arguments.command.is_empty() && !marker.exists();
    if !rest.is_empty() || more.iter().any(is_word) {
        terminal::error(
            "expected a node's mount and the application's path for each database, and \
             -- before the command",
        );
        return Exit::Usage;
    }
    let pairs = [&[[arguments.marker.clone(), arguments.path.clone()]], more].concat();
    let mut seen = std::collections::HashSet::new();
    if let Some([marker, _]) = pairs.iter().find(|[marker, _]| !seen.insert(marker)) {
        let marker = marker.display();
        terminal::error(format!(
            "{marker} is given twice; each file needs a mount of its own"
        ));
        return Exit::Usage;
    }
    let level = arguments.log_level.as_deref();
    if let Err(error) = logging::start(LogFormat::Text, level.unwrap_or(logging::LEVEL_QUIET)) {
        terminal::error(error);
        return Exit::Usage;
    }
    #[cfg(target_os = "linux")]
    let code = daemon::run(arguments, &pairs);
    #[cfg(not(target_os = "linux"))]
    let code = Err("sqlrep mount requires Linux; use the library that `sqlrep library` prints");
    match code {
        Ok(code) => {
            logging::flush_before_exit();
            std::process::exit(code)
        }
        Err(error) => {
            terminal::error(error);
            Exit::Failed
        }
    }
}
