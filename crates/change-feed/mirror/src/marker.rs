//! The marker file `FILE-mirror`, which records the cluster that a mirror belongs to. The process
//! that maintains the mirror holds a lock on the marker.
//!
//! Invariant: the marker exists before anything is written to the mirror, and a non-empty file
//! without a marker is never modified.
//!
//! The marker has two lines: `sqlrep mirror 1`, and the cluster's ID as `/status` shows it.

use crate::MirrorError;
use crate::wal::with_suffix;
use std::fs::{File, TryLockError};
use std::io::Read;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

/// The first line of a marker file. The second line identifies the cluster.
const TITLE: &str = "sqlrep mirror 1";

/// Maximum number of bytes read from a marker file. Valid markers are shorter.
const BYTES_MAX: u64 = 4096;

/// Creates the mirror file if it is missing. Like the database itself, the file is readable only by
/// its owner. SQLite gives the WAL and its index the same permissions. An existing file keeps its
/// permissions.
pub(crate) fn create_private(path: &Path) -> Result<(), MirrorError> {
    // Do not open an existing file: closing the handle would release this process's locks on it.
    if path.exists() {
        return Ok(());
    }
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    let created = options.open(path).map(drop);
    created.map_err(|source| MirrorError::File {
        path: path.to_owned(),
        source,
    })
}

/// A locked marker file.
#[derive(Debug)]
pub(crate) struct Claim(File);

impl Drop for Claim {
    fn drop(&mut self) {
        // A forked child would otherwise hold the lock until it calls exec, which is also the worst
        // that can happen if this call fails.
        self.0.unlock().ok();
    }
}

/// Claims the mirror for `cluster`, until the result is dropped.
pub(crate) fn claim(path: &Path, cluster: &str) -> Result<Claim, MirrorError> {
    let marker_path = with_suffix(path, "-mirror");
    let failed = |at: &Path, source| MirrorError::File {
        path: at.to_owned(),
        source,
    };
    let foreign = |what: String| MirrorError::Foreign {
        path: path.to_owned(),
        what,
    };
    let has_content = match std::fs::metadata(path) {
        Ok(metadata) if !metadata.is_file() => {
            return Err(foreign("is not a regular file".to_owned()));
        }
        Ok(metadata) => metadata.len() > 0,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => false,
        Err(error) => return Err(failed(path, error)),
    };
    if has_content && !marker_path.exists() {
        return Err(foreign("is not empty and is not a mirror".to_owned()));
    }
    let options = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&marker_path);
    let marker = options.map_err(|error| failed(&marker_path, error))?;
    match marker.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(MirrorError::Taken {
                path: path.to_owned(),
            });
        }
        Err(TryLockError::Error(error)) => return Err(failed(&marker_path, error)),
    }
    let claim = Claim(marker);
    let marker = &claim.0;
    let mut text = Vec::new();
    let read = marker.take(BYTES_MAX).read_to_end(&mut text);
    read.map_err(|error| failed(&marker_path, error))?;
    let ours = format!("{TITLE}\n{cluster}\n");
    if text == ours.as_bytes() {
        return Ok(claim);
    }
    if has_content {
        return Err(foreign("is a mirror of another cluster".to_owned()));
    }
    // The marker is new, was partly written before a crash, or belongs to a removed mirror.
    let written = marker
        .set_len(0)
        .and_then(|()| marker.write_all_at(ours.as_bytes(), 0));
    written.map_err(|error| failed(&marker_path, error))?;
    Ok(claim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claim_ends_while_a_child_process_shares_its_descriptor() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("mirror.db");
        let first = claim(&path, "a").unwrap();
        // Like the descriptor of a forked child, a duplicate shares the lock.
        let _inherited = first.0.try_clone().unwrap();
        assert!(matches!(claim(&path, "a"), Err(MirrorError::Taken { .. })));
        drop(first);
        claim(&path, "a").unwrap();
    }
}
