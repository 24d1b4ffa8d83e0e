//! `sqlrep mount`, which provides a node's database through FUSE.

mod arguments;
mod create;
#[cfg(target_os = "linux")]
mod daemon;
mod import;
mod user;

pub(crate) use arguments::{MountArguments, parse_singleton};
pub(crate) use create::create_databases;
#[cfg(target_os = "linux")]
pub(crate) use create::wait_until_served;
pub(crate) use import::import_directory;

use crate::exit::Exit;
use crate::output::logging::{self, LogFormat};
use crate::output::terminal;
use std::path::{Path, PathBuf};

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
    if arguments.local_dir.is_some()
        && let Err(error) = check_distinct_names(pairs.iter().map(|[_, path]| path.as_path()))
    {
        terminal::error(error);
        return Exit::Usage;
    }
    let level = arguments.log_level.as_deref();
    if let Err(error) = logging::start(LogFormat::Text, level.unwrap_or(logging::LEVEL_QUIET)) {
        terminal::error(error);
        return Exit::Usage;
    }
    #[cfg(target_os = "linux")]
    match daemon::run(arguments, &pairs) {
        Ok(ending) => ending.exit(),
        Err(error) => terminal::error(error),
    }
    #[cfg(not(target_os = "linux"))]
    terminal::error("sqlrep mount requires Linux; use the library that `sqlrep library` prints");
    Exit::Failed
}

/// Fails unless the files have different names, which identify them in a local directory.
pub(crate) fn check_distinct_names<'a>(
    mut paths: impl Iterator<Item = &'a Path>,
) -> Result<(), String> {
    let mut seen = std::collections::HashSet::new();
    match paths.find(|path| !seen.insert(path.file_name())) {
        Some(path) => Err(format!(
            "{} has the same name as another of the files; each needs a name of its own",
            path.display()
        )),
        None => Ok(()),
    }
}

/// Runs `sqlrep fuse-helper`, whose standard input is the connection of a daemon.
pub(crate) fn run_helper(local_directory: &Path) -> Exit {
    #[cfg(target_os = "linux")]
    let served = std::os::fd::AsFd::as_fd(&std::io::stdin())
        .try_clone_to_owned()
        .and_then(|connection| sqlrep_fuse::helper::serve(connection.into(), local_directory));
    #[cfg(not(target_os = "linux"))]
    let served = Err(format!("{} needs Linux", local_directory.display()));
    terminal::print_result(served.map(|()| String::new()))
}
