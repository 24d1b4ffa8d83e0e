//! The descriptors that programs have for a file at the moment when it becomes a database.
//!
//! They don't lead to the database, so an export or a write through them would be lost. Those of
//! another process make the open fail. The program's own are disabled instead, because most are
//! only left over from `mkstemp`. The read-only descriptors of a locked file stay as they are,
//! because they belong to `flock FILE COMMAND`.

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

/// A descriptor of some process.
#[derive(PartialEq, Eq)]
struct Holder {
    process: i32,
    descriptor: RawFd,
    /// The flags of its `open`.
    flags: u32,
    has_lock: bool,
}

impl Holder {
    fn of(process: i32, descriptor: RawFd) -> Option<Self> {
        let info = fs::read_to_string(format!("/proc/{process}/fdinfo/{descriptor}")).ok()?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        Some(Self {
            process,
            descriptor,
            flags: u32::from_str_radix(field("flags:")?.trim(), 8).ok()?,
            has_lock: field("lock:").is_some(),
        })
    }

    /// /proc may belong to another namespace, in which this process has another ID.
    fn is_own(&self) -> bool {
        fs::read_link("/proc/self").is_ok_and(|own| own.as_os_str() == &*self.process.to_string())
    }

    const fn can_write(&self) -> bool {
        matches!(self.flags & 0o3, 1 | 2)
    }

    /// Returns whether the descriptor is still open, for `file`.
    fn has(&self, file: &fs::Metadata) -> bool {
        let link = format!("/proc/{}/fd/{}", self.process, self.descriptor);
        Self::of(self.process, self.descriptor).as_ref() == Some(self) && is_at(link.as_ref(), file)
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

fn holders(path: &Path) -> Vec<Holder> {
    let of_process = |(process, directory): (i32, PathBuf)| {
        numbered(&directory.join("fd"))
            .filter(|(_, link)| fs::read_link(link).is_ok_and(|it| it == path))
            .filter_map(move |(descriptor, _)| Holder::of(process, descriptor))
    };
    numbered(Path::new("/proc")).flat_map(of_process).collect()
}

/// Returns the program's descriptors that must be disabled, and whether the file is locked. Fails
/// if a descriptor is in the way that can't be disabled, or not without ending its lock.
fn inspect(path: &Path) -> Result<(Vec<Holder>, bool)> {
    let is_empty = fs::metadata(path).is_ok_and(|file| file.len() == 0);
    let mut all = holders(path);
    let is_locked = all.iter().any(|holder| holder.has_lock);
    // Another process that reads a file with contents may be the node, which is importing it.
    all.retain(|it| it.can_write() || (!is_locked && (is_empty || it.is_own())));
    match all.iter().find(|it| it.has_lock || !it.is_own()) {
        Some(Holder { process, .. }) => Err(Error::Unavailable(format!(
            "the file can't become a replicated database until process {process} has closed it"
        ))),
        None => Ok((all, is_locked)),
    }
}

fn disable(path: &Path, file: &fs::Metadata, mut own: Vec<Holder>) -> Result<()> {
    // A descriptor that outlasts this wait isn't one that another thread is about to close.
    let mut backoff = Backoff::new(THREAD_WAIT);
    while !own.is_empty() && backoff.pause() {
        own.retain(|holder| holder.has(file));
    }
    for holder in own {
        if let Err(error) = descriptors::disable(holder.descriptor, || holder.has(file))
            && holder.has(file)
        {
            let why = format!("the program has the file open, and must close it: {error}");
            return Err(Error::Rejected(why));
        }
        warnings::print_once(&format!(
            "{}: the program has this file open, but can now use it only through SQLite",
            path.display()
        ));
    }
    Ok(())
}

/// Calls `open`, which may make a placeholder of the file at `path`. Its argument is whether this
/// process can write to the file.
pub(crate) fn guarding<T>(path: &Path, open: impl FnOnce(bool) -> Result<T>) -> Result<T> {
    let may_be_replaced = |file: &fs::Metadata| file.len().is_multiple_of(PAGE_BYTES_MIN);
    let Some(before) = fs::metadata(path).ok().filter(may_be_replaced) else {
        return open(false);
    };
    // Another user may be about to fill it, and SQLite wouldn't write to it either.
    if before.len() == 0 && descriptors::is_write_protected(path) {
        let why = "the file is empty, and the program can't write to it";
        return Err(Error::Rejected(why.into()));
    }
    let mut backoff = Backoff::new(PROCESS_WAIT);
    let (own, is_locked) = loop {
        match inspect(path) {
            Ok(found) => break found,
            Err(error) => backoff.pause_after(error)?,
        }
    };
    let opened = open(own.iter().any(Holder::can_write))?;
    let is_replaced = !is_at(path, &before);
    if is_replaced && is_locked {
        warnings::print_once(&format!(
            "{}: a placeholder has replaced this file, so its lock no longer excludes others",
            path.display()
        ));
    }
    if is_replaced || before.len() == 0 {
        disable(path, &before, own)?;
    }
    Ok(opened)
}
