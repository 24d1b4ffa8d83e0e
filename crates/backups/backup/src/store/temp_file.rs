//! Local temporary files that get their final name only once they are complete.
//!
//! A killed process can't delete its files. Each file is therefore locked while it is in use, and
//! the next process that needs a file in the same directory deletes those that aren't locked.

use std::fs::{self, DirEntry, File};
use std::io;
use std::path::Path;
use tempfile::NamedTempFile;

/// Suffix of temporary files, which distinguishes them from the files of other programs.
const TEMP_SUFFIX: &str = ".sqlrep.tmp";

/// Permissions of every file that holds pages of a database.
#[cfg(any(unix, feature = "destinations"))]
pub(crate) const FILE_MODE: u32 = 0o600;

/// Creates a file that is deleted unless it is given its final name. Only its owner can read it,
/// because the permissions of the original database aren't known here.
/// The abandoned temporary files in `directory` are deleted first.
///
/// # Errors
///
/// Fails if the file can't be created.
pub fn create_temp_file(directory: &Path, name: &str) -> io::Result<NamedTempFile> {
    remove_abandoned(directory);
    create_locked(directory, name)
}

/// Like [`create_temp_file`], but doesn't read the directory.
pub(super) fn create_locked(directory: &Path, name: &str) -> io::Result<NamedTempFile> {
    let (prefix, mut builder) = (format!("{name}."), tempfile::Builder::new());
    builder.prefix(&prefix).suffix(TEMP_SUFFIX);
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(FILE_MODE));
    loop {
        let file = builder.tempfile_in(directory)?;
        // The lock is shared, because some systems let it conflict with SQLite's locks. Without
        // support for locks, no file counts as abandoned. Otherwise, another process may have
        // deleted the file before it was locked.
        if file.as_file().lock_shared().is_err() || file.path().try_exists()? {
            return Ok(file);
        }
    }
}

/// Deletes the temporary files that no process uses. A failure doesn't affect the caller's work,
/// and is normal in a directory that several users share.
pub(super) fn remove_abandoned(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten() {
        if let Err(error) = entry.and_then(|entry| remove_if_abandoned(&entry)) {
            tracing::debug!(%error, "failed to delete an abandoned temporary file");
        }
    }
}

fn remove_if_abandoned(entry: &DirEntry) -> io::Result<()> {
    let is_temporary = entry.file_name().to_string_lossy().ends_with(TEMP_SUFFIX);
    if !is_temporary || !entry.file_type()?.is_file() {
        return Ok(());
    }
    let path = entry.path();
    // NFS grants an exclusive lock only on a file that is open for writing.
    let file = File::options().read(true).write(true).open(&path)?;
    if file.try_lock().is_err() {
        return Ok(());
    }
    for extension in ["tmp-wal", "tmp-shm", "tmp-journal", "tmp"] {
        match fs::remove_file(path.with_extension(extension)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    if cfg!(unix) {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}
