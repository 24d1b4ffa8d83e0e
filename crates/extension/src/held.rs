//! The descriptors that a program has for a file at the moment when it becomes a database.
//!
//! They don't lead to the database, so an export or a write through them would be lost. They are
//! disabled instead of making the open fail, because most are only left over from `mkstemp`.

use std::fs;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::{Error, Result};
use crate::ffi::descriptors;
use crate::warnings;

/// The size of every SQLite file is a multiple of this.
const PAGE_BYTES_MIN: u64 = 512;

fn identity(file: &fs::Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}

/// Calls `open`, which may put a placeholder in place of the file at `path`.
pub(crate) fn disabling<T>(path: &Path, open: impl FnOnce() -> Result<T>) -> Result<T> {
    let may_be_replaced = |file: &fs::Metadata| file.len().is_multiple_of(PAGE_BYTES_MIN);
    let Some(before) = fs::metadata(path).ok().filter(may_be_replaced) else {
        return open();
    };
    // The node doesn't replace an empty file that its creator may still fill.
    if before.len() == 0 {
        disable_all(path, &before)?;
        return open();
    }
    let opened = open()?;
    if fs::metadata(path).is_ok_and(|now| identity(&now) != identity(&before)) {
        disable_all(path, &before)?;
    }
    Ok(opened)
}

fn disable_all(path: &Path, file: &fs::Metadata) -> Result<()> {
    let is_held = |link: &Path| fs::metadata(link).is_ok_and(|it| identity(&it) == identity(file));
    // Without /proc, the descriptors can't be found.
    for entry in fs::read_dir("/proc/self/fd")
        .into_iter()
        .flatten()
        .flatten()
    {
        let number = entry.file_name().to_str().map(str::parse::<RawFd>);
        let Some(Ok(descriptor)) = number.filter(|_| is_held(&entry.path())) else {
            continue;
        };
        descriptors::disable(descriptor).map_err(|error| {
            Error::Rejected(format!(
                "the program has the file open, and must close it first: {error}"
            ))
        })?;
        warnings::print_once(&format!(
            "{}: the program has this file open, but can no longer read or write it that way; \
             export to a file outside the mounted directory",
            path.display()
        ));
    }
    Ok(())
}
