//! `sqlrep library` and `sqlrep run`, which provide the SQLite extension that the binary embeds.

mod arguments;
mod cache;
mod elf;
mod embedded;
#[cfg(target_os = "linux")]
mod linked;
mod preloaded;
mod program;
mod suitability;

pub(crate) use arguments::RunArguments;
pub(crate) use cache::{CACHE_VARIABLE, replace_file};
pub(crate) use suitability::check_loads_library;
#[cfg(target_os = "linux")]
pub(crate) use {cache::install_at, preloaded::variables};

use crate::exit::Exit;
use crate::output::terminal;
#[cfg(target_os = "linux")]
use crate::supervisor;
use cache::{FILE_NAME, install_for, install_in_cache, write_file};
use clap::Args;
use embedded::{Embedded, Libc};
use preloaded::Preloaded;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct LibraryArguments {
    /// The file or directory to write the library to [default: a cache directory]
    path: Option<PathBuf>,
    /// The application's C library [default: that of this system, or else glibc]
    #[arg(long, value_enum)]
    libc: Option<Libc>,
}

/// Runs `sqlrep library`, which writes the library and prints its path.
pub(crate) fn library(arguments: &LibraryArguments) -> Exit {
    let library = match arguments.libc {
        Some(libc) => Embedded::requiring(libc),
        None => Embedded::preferring(Libc::of_system()),
    };
    let path = library.and_then(|library| match &arguments.path {
        None => install_in_cache(library.contents),
        Some(path) => {
            let path = destination(path, FILE_NAME);
            write_file(&path, library.contents).map(|()| path)
        }
    });
    terminal::print_result(path.map(|path| format!("{}\n", path.display())))
}

/// Returns `path`, or the file `name` in it if it is a directory.
pub(crate) fn destination(path: &Path, name: &str) -> PathBuf {
    match path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        true => path.join(name),
        false => path.to_owned(),
    }
}

/// Runs `sqlrep run`. Unless it needs a supervisor, the program replaces this process, so it
/// receives signals directly and its exit status is the command's.
pub(crate) fn run(arguments: &RunArguments) -> Exit {
    if !cfg!(target_os = "linux") {
        terminal::error(
            "preloading requires Linux; load the file that `sqlrep library` prints as a SQLite \
             extension instead",
        );
        return Exit::Failed;
    }
    let library = match install_for(&arguments.command[0]) {
        Ok(library) => library,
        Err(error) => {
            terminal::error(error);
            return Exit::Failed;
        }
    };
    if arguments.create_databases
        && arguments.marker_dir.is_none()
        && let Err(error) = crate::commands::mount::create_databases(&arguments.mounts())
    {
        terminal::error(error);
        return Exit::Failed;
    }
    let preloaded = Preloaded { arguments, library };
    #[cfg(target_os = "linux")]
    if arguments.singleton.is_some() || arguments.marker_dir.is_some() {
        match supervise(&preloaded) {
            Ok(ending) => ending.exit(),
            Err(error) => terminal::error(error),
        }
        return Exit::Failed;
    }
    let mut command = preloaded.build();
    #[cfg(target_os = "linux")]
    sqlrep_extension::direct::inherit_sigpipe(&mut command);
    let error = command.exec();
    let program = arguments.command[0].to_string_lossy();
    let advice = match error.kind() == io::ErrorKind::NotFound && program.contains([' ', '=']) {
        true => "; write the command without quotes, and variables before sqlrep",
        false => "",
    };
    terminal::error(format!("failed to run {program}: {error}{advice}"));
    Exit::Failed
}

#[cfg(target_os = "linux")]
fn supervise(preloaded: &Preloaded<'_>) -> supervisor::Outcome {
    use crate::output::logging::{self, LEVEL_QUIET, LogFormat};

    logging::start(LogFormat::Text, LEVEL_QUIET)?;
    supervisor::check_program(&preloaded.arguments.command[0])?;
    if let Some(directory) = &preloaded.arguments.marker_dir {
        return linked::supervise(preloaded, directory);
    }
    let lease = (preloaded.arguments.singleton.as_ref())
        .map(|name| supervisor::Lease::new(name, preloaded.arguments.mounts()))
        .transpose()?;
    supervisor::Supervisor::new(lease, &preloaded.arguments.options)?.run(preloaded)
}
