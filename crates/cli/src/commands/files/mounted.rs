//! Keeps an export or a restore from replacing a mount, such as one that is in use.

use crate::client::Client;
use sqlrep_server::Mount;
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time that a node gets to notice that an application has just exited, in steps.
const EXIT_WAIT: (u32, Duration) = (40, Duration::from_millis(50));

/// Linux follows at most this many symbolic links in a path.
const LINKS_MAX: usize = 40;

/// Returns the file that the symbolic link `file` leads to, or else `file` itself. The link of a
/// mount is returned as it is, because its target belongs to a node or to `sqlrep mount`.
pub(super) fn follow_links(file: &Path) -> io::Result<PathBuf> {
    let mut path = file.to_owned();
    for _ in 0..=LINKS_MAX {
        if !path.is_symlink() || mounted_database(&path)?.is_some() {
            return Ok(path);
        }
        path = marker_of(&path);
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// Fails if a restore would replace a mount. With `force`, it may replace an unused marker, from
/// whose path a new cluster can move the database in.
pub(crate) fn check_restorable(file: &Path, force: bool) -> io::Result<()> {
    let target = follow_links(file)?;
    if mounted_database(&target)?.is_some() {
        // The next start of a mount would hide a file at the target of its link.
        if !force || target.is_symlink() || is_in_use(&target)? {
            return Err(io::Error::other(format!(
                "{} is a mount; to restore its cluster, use sqlrep rewind, and for a local \
                 database, name another file",
                target.display()
            )));
        }
    } else if file.metadata().is_ok_and(|found| !found.is_file()) {
        let why = "this is not a regular file; name the database file to create";
        return Err(io::Error::other(why));
    }
    Ok(())
}

/// Fails if `file` is a mount with connections. They would keep writing to the cluster, while new
/// ones would write to the file.
#[expect(
    clippy::disallowed_methods,
    reason = "the command never runs in a simulation"
)]
pub(super) fn check_unused(file: &Path) -> io::Result<()> {
    if Mount::is_placeholder(file)? {
        return Err(io::Error::other(
            "this is a database in a mounted directory; to export it, select it with --database, \
             and name a file outside that directory",
        ));
    }
    for _ in 0..EXIT_WAIT.0 {
        if !is_in_use(file)? {
            return Ok(());
        }
        std::thread::sleep(EXIT_WAIT.1);
    }
    Err(io::Error::other(
        "this mount is in use; to export the database, name another file, and to move it out of \
         the cluster, first stop its applications and any sqlrep mount",
    ))
}

fn is_in_use(file: &Path) -> io::Result<bool> {
    #[cfg(target_os = "linux")]
    if file.is_symlink() && sqlrep_fuse::has_daemon(file)? {
        return Ok(true);
    }
    Mount::is_in_use(&marker_of(file))
}

/// Fails if `file` is a marker or a link of `sqlrep mount` for a database that `client` doesn't
/// select. Its application would continue with the wrong data.
pub(super) fn check_same_database(client: &Client, file: &Path) -> io::Result<()> {
    match mounted_database(file)? {
        Some(name) if !client.selects(&name) => {
            let name = Some(&*name).filter(|name| !name.is_empty());
            Err(io::Error::other(format!(
                "this is a mount of the database {:?}; select that one with --database",
                name.unwrap_or(DEFAULT_DATABASE)
            )))
        }
        _ => Ok(()),
    }
}

pub(super) fn mounted_database(file: &Path) -> io::Result<Option<String>> {
    #[cfg(target_os = "linux")]
    if file.is_symlink()
        && let Some(name) = sqlrep_fuse::linked_database(file)?
    {
        return Ok(Some(name));
    }
    Mount::database_of_marker(&marker_of(file))
}

/// Returns the target of a link, which may be a marker, or else `file` itself.
fn marker_of(file: &Path) -> PathBuf {
    match file.read_link() {
        Ok(target) => file.with_file_name("").join(target),
        Err(_) => file.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_pages_wire::directory::{MARKER, placeholder};

    #[test]
    fn a_database_in_a_mounted_directory_is_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        std::fs::write(path(MARKER), "").unwrap();
        std::fs::write(path("a.db"), placeholder("a.db")).unwrap();
        let error = check_unused(&path("a.db")).unwrap_err();
        assert!(error.to_string().contains("mounted directory"), "{error}");
        check_unused(&path("new.db")).unwrap();
    }
}
