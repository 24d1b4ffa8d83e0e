//! The descriptors that programs have for a file at the moment when it becomes a database.
//!
//! They don't lead to the database, so an export or a write through them would be lost. Those of
//! another process make the open fail. The program's own are disabled instead, because most are
//! only left over from `mkstemp`. A descriptor with a lock is taken to be there for that lock.

use std::fs;
use std::os::fd::RawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::client::Backoff;
use crate::error::{Error, Result};
use crate::ffi::descriptors;
use crate::warnings;

/// The size of every SQLite file is a multiple of this.
const PAGE_BYTES_MIN: u64 = 512;

/// Time that another process gets to close the file.
const PROCESS_WAIT: Duration = Duration::from_secs(2);

/// Time that another thread gets to close the file.
const THREAD_WAIT: Duration = Duration::from_millis(50);

const OWN: &str = "/proc/self";

/// A descriptor without a lock.
#[derive(PartialEq, Eq)]
struct Holder {
    descriptor: RawFd,
    /// The flags of its `open`.
    flags: u32,
}

impl Holder {
    fn of(process: &Path, descriptor: RawFd) -> Option<Self> {
        let info = fs::read_to_string(process.join(format!("fdinfo/{descriptor}"))).ok()?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        let flags = u32::from_str_radix(field("flags:")?.trim(), 8).ok()?;
        (field("lock:").is_none()).then_some(Self { descriptor, flags })
    }

    const fn can_write(&self) -> bool {
        matches!(self.flags & 0o3, 1 | 2)
    }

    /// Returns whether this process still has the descriptor, for `file`.
    fn has(&self, file: &fs::Metadata) -> bool {
        Self::of(Path::new(OWN), self.descriptor).as_ref() == Some(self)
            && is_at(format!("{OWN}/fd/{}", self.descriptor).as_ref(), file)
    }
}

fn is_at(path: &Path, file: &fs::Metadata) -> bool {
    fs::metadata(path).is_ok_and(|it| (it.dev(), it.ino()) == (file.dev(), file.ino()))
}

/// Returns the numbered entries of a directory in /proc. Those of other users can't be read.
fn numbered(directory: &Path) -> impl Iterator<Item = (i32, PathBuf)> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|it| Some((it.file_name().to_str()?.parse().ok()?, it.path())))
}

fn holders(process: &Path, path: &Path) -> Vec<Holder> {
    let links = numbered(&process.join("fd"));
    let found = links.filter(|(_, link)| fs::read_link(link).is_ok_and(|it| it == path));
    found
        .filter_map(|(descriptor, _)| Holder::of(process, descriptor))
        .collect()
}

/// Fails if another process can write to the file, or can read it while it is empty.
fn require_no_other(path: &Path) -> Result<()> {
    let is_empty = fs::metadata(path).is_ok_and(|file| file.len() == 0);
    let own = fs::read_link(OWN).unwrap_or_default();
    let holds =
        |process: &Path| (holders(process, path).iter()).any(|it| is_empty || it.can_write());
    match numbered(Path::new("/proc")).find(|(_, it)| !it.ends_with(&own) && holds(it)) {
        Some((id, _)) => Err(Error::Unavailable(format!(
            "the file can't become a replicated database until process {id} has closed it"
        ))),
        None => Ok(()),
    }
}

/// Calls `open`, which may make a placeholder of the file at `path`.
pub(crate) fn guarding<T>(path: &Path, open: impl FnOnce() -> Result<T>) -> Result<T> {
    let may_be_replaced = |file: &fs::Metadata| file.len().is_multiple_of(PAGE_BYTES_MIN);
    let is_replaced = |file: &fs::Metadata| file.len() == 0 || !is_at(path, file);
    let Some(before) = fs::metadata(path).ok().filter(may_be_replaced) else {
        return open();
    };
    // Another user may be about to fill it, and SQLite wouldn't write to it either.
    if before.len() == 0 && descriptors::is_write_protected(path) {
        return Err(Error::Rejected(
            "the file is empty, and the program can't write to it".into(),
        ));
    }
    let mut backoff = Backoff::new(PROCESS_WAIT);
    while let Err(error) = require_no_other(path) {
        backoff.pause_after(error)?;
    }
    let mut own = holders(Path::new(OWN), path);
    let opened = open()?;
    own.retain(|_| is_replaced(&before));
    // A descriptor that outlasts this wait isn't one that another thread is about to close.
    let mut backoff = Backoff::new(THREAD_WAIT);
    while !own.is_empty() && backoff.pause() {
        own.retain(|holder| holder.has(&before));
    }
    for holder in own {
        match descriptors::disable(holder.descriptor, || holder.has(&before)) {
            Err(error) if holder.has(&before) => {
                let why = format!("the program has the file open, and must close it: {error}");
                return Err(Error::Rejected(why));
            }
            _ => warnings::print_once(&format!(
                "{}: the program has this file open, but can now use it only through SQLite",
                path.display()
            )),
        };
    }
    Ok(opened)
}
