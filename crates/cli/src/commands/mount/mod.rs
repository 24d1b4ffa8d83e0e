//! `sqlrep mount`, which provides a node's database through FUSE.

mod arguments;
mod create;
#[cfg(target_os = "linux")]
mod daemon;
mod import;

pub(crate) use arguments::{MountArguments, parse_singleton};
pub(crate) use create::create_databases;
pub(crate) use import::import_directory;

use crate::exit::Exit;
use crate::output::logging::{self, LogFormat};
use crate::output::terminal;
use std::path::PathBuf;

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
