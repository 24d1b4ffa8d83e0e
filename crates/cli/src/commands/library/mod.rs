//! `sqlrep library` and `sqlrep run`, which provide the SQLite extension that the binary embeds.

mod elf;
mod embedded;
mod program;

use crate::exit::Exit;
use crate::output::terminal;
#[cfg(target_os = "linux")]
use crate::supervisor;
use clap::Args;
use embedded::{Embedded, Libc};
use program::Program;
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::{env, process};

const FILE_NAME: &str = if cfg!(target_os = "macos") {
    "libsqlrep.dylib"
} else {
    "libsqlrep.so"
};

/// A module that loads the library into Node's bindings, whose static SQLite can't be preloaded.
const NODE_HOOK: &str = include_str!("node_hook.cjs");
const NODE_HOOK_NAME: &str = "node_hook.cjs";

#[derive(Debug, Args)]
pub(crate) struct LibraryArguments {
    /// The file or directory to write the library to [default: a cache directory]
    path: Option<PathBuf>,
    /// The application's C library [default: that of this system, or else glibc]
    #[arg(long, value_enum)]
    libc: Option<Libc>,
}

#[derive(Debug, Args)]
pub(crate) struct RunArguments {
    /// Run the program on only one of the machines that give this name, and start it on another
    /// when that one fails
    #[arg(long, value_name = "NAME", value_parser = crate::commands::mount::parse_singleton)]
    singleton: Option<String>,
    /// A mount or mounted directory that the singleton needs. May be repeated [default: the paths
    /// in `SQLREP_MARKERS`]
    #[arg(long, value_name = "PATH", requires = "singleton")]
    mount: Vec<PathBuf>,
    #[command(flatten)]
    options: crate::flags::singleton::SingletonOptions,
    /// First create the named databases of the mounts, unless they exist
    #[arg(long)]
    create_databases: bool,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl RunArguments {
    fn mounts(&self) -> Vec<PathBuf> {
        let mut mounts = self.mount.clone();
        if mounts.is_empty() {
            let listed = env::var_os("SQLREP_MARKERS").unwrap_or_default();
            mounts.extend(env::split_paths(&listed).filter(|it| !it.as_os_str().is_empty()));
        }
        mounts
    }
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

/// Runs `sqlrep run`. Unless it is a singleton, the program replaces this process, so it receives
/// signals directly and its exit status is the command's.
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
        && let Err(error) = crate::commands::mount::create_databases(&arguments.mounts())
    {
        terminal::error(error);
        return Exit::Failed;
    }
    let preloaded = Preloaded { arguments, library };
    #[cfg(target_os = "linux")]
    if let Some(name) = &arguments.singleton {
        match preloaded.supervise(name) {
            Ok(code) => {
                crate::output::logging::flush_before_exit();
                process::exit(code)
            }
            Err(error) => terminal::error(error),
        }
        return Exit::Failed;
    }
    let (program, error) = (&arguments.command[0], preloaded.build().exec());
    let program = program.to_string_lossy();
    let advice = match error.kind() == io::ErrorKind::NotFound && program.contains([' ', '=']) {
        true => "; write the command without quotes, and variables before sqlrep",
        false => "",
    };
    terminal::error(format!("failed to run {program}: {error}{advice}"));
    Exit::Failed
}

/// A program that loads the library.
struct Preloaded<'a> {
    arguments: &'a RunArguments,
    library: PathBuf,
}

impl Preloaded<'_> {
    fn build(&self) -> process::Command {
        let Self { arguments, library } = self;
        let mut require = OsString::from("--require=");
        require.push(library.with_file_name(NODE_HOOK_NAME));
        let log = env::var_os("SQLREP_LIBRARY_LOG").unwrap_or_else(|| "1".into());
        // Some versions of libuv open files through io_uring, which bypasses the library.
        let io_uring = env::var_os("UV_USE_IO_URING").unwrap_or_else(|| "0".into());
        let mut command = process::Command::new(&arguments.command[0]);
        command
            .args(&arguments.command[1..])
            .env("LD_PRELOAD", appended("LD_PRELOAD", library.as_os_str()))
            .env("NODE_OPTIONS", appended("NODE_OPTIONS", &require))
            .env("SQLREP_LIBRARY", library)
            .env("SQLREP_LIBRARY_LOG", log)
            .env("UV_USE_IO_URING", io_uring);
        command
    }

    #[cfg(target_os = "linux")]
    fn supervise(&self, name: &str) -> supervisor::Outcome {
        use crate::output::logging::{self, LEVEL_QUIET, LogFormat};

        logging::start(LogFormat::Text, LEVEL_QUIET)?;
        supervisor::check_program(&self.arguments.command[0])?;
        let lease = supervisor::Lease::new(name, self.arguments.mounts())?;
        supervisor::Supervisor::new(Some(lease), &self.arguments.options)?.run(self)
    }
}

#[cfg(target_os = "linux")]
impl supervisor::Subject for Preloaded<'_> {
    fn command(&self, _: Option<u64>) -> Option<process::Command> {
        Some(self.build())
    }
}

/// Stores the library that fits `command`, and returns its path.
fn install_for(command: &OsStr) -> io::Result<PathBuf> {
    let programs = Program::started_by(command);
    // The command can itself be a loader.
    let libc = Libc::of_loader(programs.first().map_or(Path::new(command), |it| &it.loader));
    let library = Embedded::preferring(libc.unwrap_or_else(Libc::of_system))?;
    let stored = install_in_cache(library.contents)?;
    for program in &programs {
        library.check(program, &stored)?;
    }
    // A static program may not need the library, but it may start programs that do.
    if libc.is_none()
        && let Some(shell) = Program::shell()
        && let Err(error) = library.check(&shell, &stored)
    {
        terminal::note(&format!("warning: child processes such as {error}\n"));
    }
    Ok(stored)
}

/// Returns the value of a variable that is a list of words, with one more word.
fn appended(variable: &str, word: &OsStr) -> OsString {
    let mut value = env::var_os(variable).unwrap_or_default();
    if !value.is_empty() {
        value.push(" ");
    }
    value.push(word);
    value
}

/// Writes the library and the Node.js hook to the first usable cache directory, and returns the
/// library's path. Each build has its own subdirectory, so running programs keep their version.
fn install_in_cache(contents: &[u8]) -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let [cache_home, home] =
        ["XDG_CACHE_HOME", "HOME"].map(|name| env::var_os(name).map(PathBuf::from));
    let mut causes = Vec::new();
    for cache in cache_candidates(user, cache_home, home) {
        match install_in(&cache, user, contents) {
            Ok(library) => return Ok(library),
            Err(error) => causes.push(format!("{}: {error}", cache.display())),
        }
    }
    Err(io::Error::other(format!(
        "failed to store libsqlrep ({}); set XDG_CACHE_HOME to a writable directory",
        causes.join("; ")
    )))
}

/// Returns the possible cache directories, in the order of preference.
fn cache_candidates(user: u32, cache_home: Option<PathBuf>, home: Option<PathBuf>) -> Vec<PathBuf> {
    let in_home = home.map(|home| home.join(".cache"));
    let is_private = |path| fs::metadata(path).is_ok_and(|found| found.mode() & 0o001 == 0);
    // Root's programs often change to a user who can't enter root's home directory.
    let is_hidden = user == 0 && in_home.iter().flat_map(|it| it.ancestors()).any(is_private);
    let parents = [cache_home, is_hidden.then(|| "/var/cache".into()), in_home];
    let caches = parents.into_iter().flatten().map(|it| it.join("sqlrep"));
    let temporary = env::temp_dir().join(format!("sqlrep-{user}"));
    caches.chain([temporary]).collect()
}

fn install_in(cache: &Path, user: u32, contents: &[u8]) -> io::Result<PathBuf> {
    // LD_PRELOAD has no quoting, and it expands names that start with a dollar sign.
    let is_special = |letter: char| letter.is_whitespace() || ":$\"".contains(letter);
    if !cache.is_absolute() || cache.to_string_lossy().contains(is_special) {
        return Err(io::Error::other("the path can't be used in LD_PRELOAD"));
    }
    let mut directories = DirBuilder::new();
    directories.recursive(true).mode(0o755).create(cache)?;
    // Whoever can write to the directory can run code in the application.
    let metadata = fs::symlink_metadata(cache)?;
    if metadata.uid() != user || metadata.mode() & 0o022 != 0 {
        return Err(io::Error::other("other users can write to the directory"));
    }
    let mut hasher = DefaultHasher::new();
    (contents, NODE_HOOK).hash(&mut hasher);
    let directory = cache.join(format!("{:016x}", hasher.finish()));
    directories.create(&directory)?;
    // The umask must not hide the library from a program that changes its user.
    for path in [cache, &directory] {
        if fs::metadata(path)?.mode() & 0o055 != 0o055 {
            fs::set_permissions(path, Permissions::from_mode(0o755))?;
        }
    }
    write_file(&directory.join(NODE_HOOK_NAME), NODE_HOOK.as_bytes())?;
    let library = directory.join(FILE_NAME);
    write_file(&library, contents)?;
    Ok(library)
}

/// Replaces a file, unless it already has these contents.
fn write_file(path: &Path, contents: &[u8]) -> io::Result<()> {
    let has_size = fs::metadata(path).is_ok_and(|old| old.len() == contents.len() as u64);
    match has_size && fs::read(path).is_ok_and(|old| old == contents) {
        true => Ok(()),
        false => replace_file(path, contents),
    }
}

/// Atomically writes a file that every user can run. Overwriting it in place would fail, or crash
/// the programs that have loaded it.
pub(crate) fn replace_file(path: &Path, mut contents: impl Read) -> io::Result<()> {
    let mut write = || {
        if fs::metadata(path).is_ok_and(|old| !old.is_file()) {
            return Err(io::Error::other("it isn't a regular file"));
        }
        let absolute = std::path::absolute(path)?;
        let mut file = tempfile::NamedTempFile::new_in(absolute.parent().unwrap_or(&absolute))?;
        io::copy(&mut contents, file.as_file_mut())?;
        (file.as_file()).set_permissions(Permissions::from_mode(0o755))?;
        file.persist(path).map(drop).map_err(|failed| failed.error)
    };
    let describe = |error| io::Error::other(format!("failed to write {}: {error}", path.display()));
    write().map_err(describe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_avoids_a_home_that_other_users_cannot_enter() {
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(&home, Permissions::from_mode(0o700)).unwrap();
        let first = |user| cache_candidates(user, None, Some(home.path().into())).remove(0);
        assert_eq!(first(0), Path::new("/var/cache/sqlrep"));
        assert_eq!(first(1000), home.path().join(".cache/sqlrep"));
    }

    #[test]
    fn other_users_can_reach_the_library_in_the_cache() {
        let cache = tempfile::tempdir().unwrap();
        fs::set_permissions(&cache, Permissions::from_mode(0o700)).unwrap();
        let user = rustix::process::geteuid().as_raw();
        let library = install_in(cache.path(), user, b"library").unwrap();
        for path in library.ancestors().take(3) {
            assert_eq!(fs::metadata(path).unwrap().mode() & 0o777, 0o755);
        }
    }
}
