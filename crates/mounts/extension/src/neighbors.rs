//! Ordinary databases in a mount's directory, which an operator may believe to be replicated.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use crate::{process, warnings};

/// Maximum number of directories whose search result a process remembers.
const DIRECTORIES_MAX: usize = 1024;

/// Returns the warning for a write to the ordinary database `path`, if it needs one.
pub(crate) fn warning(path: &Path) -> Option<String> {
    let directory = path.parent().filter(|_| warnings::are_enabled())?;
    let mount = mount_in(directory)?;
    Some(format!(
        "{}: this database is written locally and isn't replicated, unlike {}",
        path.display(),
        mount.display()
    ))
}

fn mount_in(directory: &Path) -> Option<PathBuf> {
    let known = process::lock().directories.get(directory).cloned();
    let found = known.unwrap_or_else(|| search(directory));
    let mut process = process::lock();
    // The node may have started after the search.
    let mut opened = process.markers.keys();
    let found = found.or_else(|| {
        opened
            .find(|path| path.parent() == Some(directory))
            .cloned()
    });
    if process.directories.len() == DIRECTORIES_MAX {
        process.directories.clear();
    }
    process
        .directories
        .insert(directory.to_owned(), found.clone());
    found
}

/// Recognizes a mount by its socket. Reading the files would drop the process's locks on them.
fn search(directory: &Path) -> Option<PathBuf> {
    fs::read_dir(directory).ok()?.flatten().find_map(|entry| {
        let name = entry.file_name();
        let marker = directory.join(OsStr::from_bytes(name.as_bytes().strip_suffix(b"-socket")?));
        (entry.file_type().ok()?.is_socket() && marker.is_file()).then_some(marker)
    })
}
