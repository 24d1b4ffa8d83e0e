//! Decides which files are markers, and which files belong to an open marker.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{env, fs, io};

use sqlrep_pages_wire::directory::MARKER;
use sqlrep_pages_wire::{Level, MARKER_BYTES_MAX, Marker};

use crate::error::{Error, Result};
use crate::ffi::os;
use crate::process;

/// The variable that lists the paths that must be markers.
const REQUIRED: &str = "SQLREP_MARKERS";

/// The paths that the variable listed when the library was loaded.
static LISTED_AT_LOAD: OnceLock<Vec<PathBuf>> = OnceLock::new();

fn listed_now() -> Vec<PathBuf> {
    let listed = env::var_os(REQUIRED).unwrap_or_default();
    // An empty entry has no absolute path.
    let absolute = |entry| std::path::absolute(entry).ok();
    env::split_paths(&listed).filter_map(absolute).collect()
}

/// Keeps the listed paths for programs that clear their environment, as PHP-FPM's workers do.
#[cfg(all(any(shared_library, test), target_os = "linux"))]
pub(crate) fn remember_listed() {
    LISTED_AT_LOAD.get_or_init(listed_now);
}

/// Resolves symbolic links in as much of `path` as exists.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let error = match fs::canonicalize(&path) {
        Ok(resolved) => return resolved,
        Err(error) => error,
    };
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return path;
    };
    match fs::read_link(&path) {
        // SQLite would create the target. A loop of links has another error.
        Ok(target) if error.kind() == io::ErrorKind::NotFound => resolve(&directory.join(target)),
        _ => resolve(directory).join(name),
    }
}

/// Returns the first path that the variable listed when the library was preloaded.
pub(crate) fn first_listed() -> Option<&'static Path> {
    Some(LISTED_AT_LOAD.get()?.first()?)
}

pub(crate) fn is_listed(path: &Path) -> bool {
    let now = listed_now();
    let mut listed = LISTED_AT_LOAD.get().into_iter().flatten().chain(&now);
    listed.any(|entry| resolve(entry) == resolve(path))
}

/// Returns whether a path that was listed when the library was loaded has this file name. It
/// neither allocates nor locks.
#[cfg(all(any(shared_library, test), target_os = "linux"))]
pub(crate) fn is_listed_name(name: &OsStr) -> bool {
    let mut listed = LISTED_AT_LOAD.get().into_iter().flatten();
    listed.any(|entry| entry.file_name() == Some(name))
}

/// Returns the target of `path` if that is a link which the variable listed when the library was
/// loaded. Such a link stands for its marker.
#[cfg(all(any(shared_library, test), target_os = "linux"))]
pub(crate) fn follow_listed(path: &Path) -> Option<PathBuf> {
    let target = fs::read_link(path).ok()?;
    let is_same = |entry: &PathBuf| {
        entry.file_name() == path.file_name() && fs::read_link(entry).is_ok_and(|it| it == target)
    };
    (LISTED_AT_LOAD.get()?.iter().any(is_same)).then(|| resolve(path))
}

/// Returns why `path` must not be opened as an ordinary database, if there is a reason. If a volume
/// isn't mounted or a framework has deleted the marker, SQLite would silently create a local one.
pub(crate) fn requirement(path: &Path) -> Option<Error> {
    let guard = Marker::guard_path(path);
    let was_marker = process::lock().markers.contains_key(path);
    let reason = if is_listed(path) {
        format!("{REQUIRED} lists it; start the node with --mount")
    } else if guard.exists() {
        format!(
            "a node has mounted this path; move any other file away while that node runs, or \
             delete {} to use a local database",
            guard.display()
        )
    } else if was_marker && !path.exists() {
        "it was one earlier; start the node with --mount".to_owned()
    } else {
        return None;
    };
    Some(Error::Rejected(format!(
        "the file is missing, can't be read or isn't a marker, but {reason}"
    )))
}

/// Returns the error for a mount that this process may not read. SQLite must have failed to open
/// `path`, so that the process has no lock that this attempt could drop.
pub(crate) fn denied(path: &Path) -> Option<Error> {
    (fs::File::open(path).err()?.kind() == io::ErrorKind::PermissionDenied).then(|| {
        Error::Rejected(
            "permission denied: run the program as the node's user, or give its group access to \
             the directory and start the node with --mount-mode=0660"
                .to_owned(),
        )
    })
}

/// Returns the contents of a marker in a way that the node doesn't report as a copy. After `None`,
/// the caller must read the file in the ordinary way.
///
/// Closing a descriptor drops all of the process's POSIX locks on the file, so `path` must not be
/// expected to be an ordinary database.
pub(crate) fn read_unnoticed(path: &Path) -> Option<Vec<u8>> {
    let is_small = |file: &fs::Metadata| file.is_file() && file.len() < os::PIPE_BYTES as u64;
    (fs::metadata(path).ok()).filter(|file| cfg!(target_os = "linux") && is_small(file))?;
    let mut options = fs::File::options();
    options.read(true).custom_flags(os::OWN_OPEN_FLAGS);
    let contents = options.open(path).and_then(|file| os::read_mapped(&file));
    contents.ok().filter(|contents| Marker::is_marker(contents))
}

/// Returns the contents of a file that is expected to be a marker.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    if let Some(contents) = read_unnoticed(path) {
        return Ok(contents);
    }
    let (file, mut contents) = (fs::File::open(path)?, Vec::new());
    (file.take(MARKER_BYTES_MAX as u64)).read_to_end(&mut contents)?;
    Ok(contents)
}

/// Reads the marker's cluster ID again, and returns whether it has changed. An application may open
/// the marker before a restored or recovered cluster has written its own ID.
pub(crate) fn refresh_cluster(marker: &mut Marker) -> bool {
    match read(&marker.path).map(|contents| Marker::parse(&contents)) {
        Ok(Ok(new)) if !new.cluster.is_empty() && new.cluster != marker.cluster => {
            marker.cluster = new.cluster;
            true
        }
        _ => false,
    }
}

/// Reads the marker's level again, because a node that has restarted may have another. If that
/// fails, only linearizable reads are certain to satisfy it.
pub(crate) fn refresh_level(marker: &mut Marker) {
    marker.level = match read(&marker.path).map(|contents| Marker::parse(&contents)) {
        Ok(Ok(new)) => new.level,
        _ => Level::Linearizable,
    };
}

/// Returns whether `path` is the marker `original`, in a volume that has another path here than on
/// the node. In the copy of a directory, the original is still at its path.
fn is_in_same_volume(path: &Path, original: &Path) -> bool {
    let directory = |path: &Path| {
        let found = fs::metadata(path.parent()?).ok()?;
        Some((found.dev(), found.ino()))
    };
    path.file_name() == original.file_name()
        && match original.exists() {
            true => directory(path) == directory(original),
            false => Marker::guard_path(path).exists(),
        }
}

/// Parses the marker at `path`.
pub(crate) fn parse(path: &Path, contents: &[u8]) -> Result<Marker> {
    if crate::directory::is_placeholder(contents) {
        return Err(Error::Rejected(
            "the file is a copy of a placeholder in a mounted directory, and contains no data; use \
             `sqlrep backup --database` or SQLite's backup API to copy the database"
                .into(),
        ));
    }
    let mut marker = Marker::parse(contents).map_err(|error| Error::Rejected(error.to_string()))?;
    let elsewhere = (marker.path != path).then(|| resolve(path));
    let elsewhere = elsewhere.filter(|path| *path != resolve(&marker.path));
    if (elsewhere.as_ref()).is_some_and(|path| !is_in_same_volume(path, &marker.path)) {
        return Err(Error::Rejected(format!(
            "the file is a copy of the marker {}, and contains no data; use `sqlrep backup` \
             (with --database for a named database) or SQLite's backup API to copy the database",
            marker.path.display()
        )));
    }
    // Otherwise an uploaded file that an application opens could give access to the live database.
    if marker.socket.parent() != marker.path.parent() {
        let message = "the marker's socket must be in the same directory as the marker";
        return Err(Error::Rejected(message.into()));
    }
    if let Some(path) = elsewhere {
        marker.socket = path.with_file_name(marker.socket.file_name().unwrap_or_default());
        marker.path = path;
    }
    Ok(marker)
}

/// Records that a connection has a marker open.
pub(crate) struct OpenMarker(PathBuf);

impl OpenMarker {
    pub(crate) fn new(path: &Path) -> Self {
        *process::lock().markers.entry(path.to_owned()).or_default() += 1;
        Self(path.to_owned())
    }
}

impl Drop for OpenMarker {
    fn drop(&mut self) {
        let markers = &mut process::lock().markers;
        let Some(open) = markers.get_mut(&self.0) else {
            return;
        };
        *open -= 1;
        // A mounted directory protects all its names, of which a program may use ever new ones.
        let directory = self.0.with_file_name(MARKER);
        if *open == 0 && directory != self.0 && markers.contains_key(&directory) {
            markers.remove(&self.0);
        }
    }
}

/// Returns whether `path` names the rollback journal or the WAL of an open marker. Neither exists
/// on disk.
pub(crate) fn is_journal(path: &Path) -> bool {
    let name = path.as_os_str().as_bytes();
    let database = (name.strip_suffix(b"-journal")).or_else(|| name.strip_suffix(b"-wal"));
    database
        .map(OsStr::from_bytes)
        .is_some_and(|database| process::lock().markers.get(Path::new(database)) > Some(&0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_missing_marker_resolves_to_that_marker() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().canonicalize().unwrap().join(name);
        std::os::unix::fs::symlink("marker", path("link")).unwrap();
        assert_eq!(resolve(&path("link")), path("marker"));
        std::os::unix::fs::symlink("loop", path("loop")).unwrap();
        assert_eq!(resolve(&path("loop")), path("loop"));
    }

    #[test]
    fn a_closed_file_is_forgotten_only_in_a_mounted_directory() {
        let is_known = |path: &Path| process::lock().markers.contains_key(path);
        let file = Path::new("/mounted/a.db");
        process::lock()
            .markers
            .insert(file.with_file_name(MARKER), 0);
        let first = OpenMarker::new(file);
        drop(OpenMarker::new(file));
        assert!(is_journal(Path::new("/mounted/a.db-wal")));
        drop(first);
        assert!(!is_known(file));

        let marker = Path::new("/plain/a.db");
        drop(OpenMarker::new(marker));
        assert!(is_known(marker));
    }
}
