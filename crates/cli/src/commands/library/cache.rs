//! Stores the embedded library where programs can load it.

use super::embedded::{Embedded, Libc};
use super::program::Program;
use crate::output::terminal;
use std::env;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, Permissions};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub(super) const FILE_NAME: &str = if cfg!(target_os = "macos") {
    "libsqlrep.dylib"
} else {
    "libsqlrep.so"
};

/// The variable that names the directory for the library, for a program whose sandbox has no other.
pub(crate) const CACHE_VARIABLE: &str = "SQLREP_LIBRARY_CACHE";

/// A module that loads the library into Node's bindings, whose static SQLite can't be preloaded.
const NODE_HOOK: &str = include_str!("node_hook.cjs");
pub(super) const NODE_HOOK_NAME: &str = "node_hook.cjs";

fn libc_of(command: &OsStr, programs: &[Program]) -> Option<Libc> {
    // The command can itself be a loader.
    Libc::of_loader(programs.first().map_or(Path::new(command), |it| &it.loader))
}

/// Stores the library that fits `command` in an existing directory, and returns its path.
#[cfg(target_os = "linux")]
pub(crate) fn install_at(directory: &Path, command: &OsStr) -> io::Result<PathBuf> {
    let libc = libc_of(command, &Program::started_by(command));
    let library = Embedded::preferring(libc.unwrap_or_else(Libc::of_system))?;
    write_files(directory, library.contents)
}

/// Stores the library that fits `command` in a cache, and returns its path.
pub(super) fn install_for(command: &OsStr) -> io::Result<PathBuf> {
    let programs = Program::started_by(command);
    let libc = libc_of(command, &programs);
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

/// Writes the library and the Node.js hook to the first usable cache directory, and returns the
/// library's path. Each build has its own subdirectory, so running programs keep their version.
pub(super) fn install_in_cache(contents: &[u8]) -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let [cache_home, home] =
        ["XDG_CACHE_HOME", "HOME"].map(|name| env::var_os(name).map(PathBuf::from));
    let mut causes = Vec::new();
    let chosen = env::var_os(CACHE_VARIABLE).map(PathBuf::from).into_iter();
    for cache in chosen.chain(cache_candidates(user, cache_home, home)) {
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
    write_files(&directory, contents)
}

/// Writes the library and the Node.js hook, and returns the library's path.
fn write_files(directory: &Path, contents: &[u8]) -> io::Result<PathBuf> {
    write_file(&directory.join(NODE_HOOK_NAME), NODE_HOOK.as_bytes())?;
    let library = directory.join(FILE_NAME);
    write_file(&library, contents)?;
    Ok(library)
}

/// Replaces a file, unless it already has these contents.
pub(super) fn write_file(path: &Path, contents: &[u8]) -> io::Result<()> {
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
