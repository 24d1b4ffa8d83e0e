//! The files of a [mounted directory](sqlrep_pages_wire::directory): opening, deleting and renaming
//! them. The node decides what each name means, so a file in such a directory is never opened as a
//! local database.

use std::path::Path;

use sqlrep_pages_wire::Marker;
use sqlrep_pages_wire::directory::{MARKER, PLACEHOLDER_PREFIX};

use crate::error::{Error, Result};
use crate::{markers, process};

/// Number of databases in directories whose caches a process keeps. They share one cache's limit.
pub(crate) const CACHES: usize = 16;

/// Returns whether `marker` stands for a file in a mounted directory.
pub(crate) fn is_file(marker: &Marker) -> bool {
    marker.path.ends_with(MARKER)
}

pub(crate) fn is_placeholder(contents: &[u8]) -> bool {
    contents.starts_with(PLACEHOLDER_PREFIX.as_bytes())
}

fn is_mounted(directory: &Path) -> bool {
    let marker = directory.join(MARKER);
    let was_mounted = process::lock().markers.contains_key(&marker);
    was_mounted
        || marker.exists()
        || Marker::guard_path(&marker).exists()
        || markers::is_listed(directory)
}

/// Returns the marker for `path` if it is in a mounted directory, and isn't a mount of its own.
pub(crate) fn marker_of(path: &Path) -> Result<Option<Marker>> {
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(None);
    };
    if !is_mounted(directory) || Marker::guard_path(path).exists() {
        return Ok(None);
    }
    let own = directory.join(MARKER);
    let contents = markers::read(&own).map_err(|error| {
        let advice = match error.kind() {
            std::io::ErrorKind::PermissionDenied => "see the node's --mount-mode",
            _ => "start the node with --mount-dir",
        };
        Error::Rejected(format!(
            "the directory is mounted, but {} can't be read: {error}; {advice}",
            own.display()
        ))
    })?;
    let mut marker = markers::parse(&own, &contents)?;
    process::lock().markers.entry(own).or_default();
    let not_text = || Error::Rejected("a database's name must be UTF-8 text".into());
    name.to_str()
        .ok_or_else(not_text)?
        .clone_into(&mut marker.database);
    Ok(Some(marker))
}
