//! Ordinary databases that a program writes, and that an operator may believe to be replicated.
//!
//! One in a mount's directory causes a warning. Each is also reported to the first listed mount,
//! whose node passes it on to the program's supervisor. Only the library sees a file that is open
//! for a moment, as in a PHP request, and only the supervisor knows whether it is declared local.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use sqlrep_pages_wire::opening::Opening;

use crate::client::Client;
use crate::error::{Error, Result};
use crate::{markers, process, warnings};

/// Maximum number of directories whose search result a process remembers.
const DIRECTORIES_MAX: usize = 1024;

/// Maximum number of reported files that a process remembers.
const REPORTED_MAX: usize = 4096;

/// What happens at the first write to an open ordinary database.
pub(crate) struct Neighbor {
    path: PathBuf,
    warning: Option<String>,
}

impl Neighbor {
    /// Returns `None` if a write to `path` needs neither a warning nor a report.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let warning = warning(path);
        (warning.is_some() || unreported_to(path).is_some()).then(|| Self {
            path: path.to_owned(),
            warning,
        })
    }

    pub(crate) fn on_write(&self) {
        if let Some(warning) = &self.warning {
            warnings::print_once(warning);
        }
        let Some(mount) = unreported_to(&self.path) else {
            return;
        };
        // A node that is restarting hears of the file when it is opened again.
        if let Err(Error::Unavailable(_)) = report(mount, &self.path) {
            return;
        }
        let reported = &mut process::lock().reported;
        if reported.len() == REPORTED_MAX {
            reported.clear();
        }
        reported.insert(self.path.clone());
    }
}

/// Returns the mount that has yet to hear of `path`, if there is one.
fn unreported_to(path: &Path) -> Option<&'static Path> {
    markers::first_listed().filter(|_| !process::lock().reported.contains(path))
}

fn report(mount: &Path, path: &Path) -> Result<()> {
    // Closing any other file could drop the process's locks on it.
    let contents = markers::read_unnoticed(mount).unwrap_or_default();
    let client = Client::new(markers::parse(mount, &contents)?, 0);
    // The write doesn't wait for the response.
    let written = Opening::Written(path.to_string_lossy().into_owned());
    client.send_once(&written).map(drop)
}

/// Returns the warning for a write to the ordinary database `path`, if it needs one.
fn warning(path: &Path) -> Option<String> {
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
