//! The file system abstraction for storage code, with a real implementation and a simulated one
//! that can lose power.
//!
//! This crate is independent of file formats and contains all POSIX and Windows calls. The page
//! store and the Raft log use only a [`Disk`] (one data directory) and its [`File`]s, so that tests
//! can inject a crash or a failure into every call.
//!
//! # The fsync rules
//!
//! The rules are numbered because storage code cites them.
//! 1. Written data is durable only after [`File::sync`] on its file.
//! 2. A creation, rename or removal is durable only after [`Disk::sync_dir`] on its directory.
//!    Until then, any subset of these changes may survive a power loss.
//! 3. [`Disk::rename`] is atomic: after a power loss, the name refers to either the old file or the
//!    new one. That file is complete if it was synced.
//! 4. Unsynced data may survive completely, partly (512-byte sectors, in any order) or not at all.
//! 5. A sync error is fatal. The kernel may have dropped the dirty pages and report the next sync
//!    as a success (Rebello et al., ATC 2020): the caller must stop the process and never sync
//!    again.
//! 6. A write to a full disk returns [`DiskError::Full`] and leaves the range unchanged or partly
//!    written. Every other write error is fatal, like a failed sync.
//!
//! Paths are relative to the data directory, use `/` as the separator, and must not contain `..`;
//! see [`valid_path`].
//!
//! # How to write a crash test
//!
//! Run the code on a [`SimulatedDisk`], crash it in each of its calls in turn, and test each crash
//! with several kinds of data loss. The code under test takes `&dyn Disk` or `Arc<dyn Disk>`, so it
//! runs on a [`RealDisk`] unchanged.
//!
//! ```
//! use sqlrep_disk::{Disk, DiskError, Loss, OpenMode, SimulatedDisk};
//!
//! /// The code under test: replaces a file so that power loss leaves the old or the new one.
//! fn replace(disk: &dyn Disk, bytes: &[u8]) -> Result<(), DiskError> {
//!     let file = disk.open("value.new", OpenMode::Create)?;
//!     file.set_len(0)?;
//!     file.write_at(0, bytes)?;
//!     file.sync()?;
//!     disk.rename("value.new", "value")?;
//!     disk.sync_dir("")
//! }
//!
//! for call in 1.. {
//!     let disk = SimulatedDisk::new(call);
//!     disk.write_file("value", b"old");
//!     disk.crash_at(call);
//!     if replace(&disk, b"new").is_ok() {
//!         assert_eq!(disk.injected(), 0); // no crash occurred: every call has been tested
//!         assert_eq!(call, 7);
//!         break;
//!     }
//!     let random = (0..50).map(|seed| Loss::Random { seed });
//!     for loss in random.chain([Loss::Nothing, Loss::Everything]) {
//!         let after = disk.crash(loss); // the disk as the next process finds it
//!         let value = after.read_file("value").unwrap();
//!         assert!(value == b"old" || value == b"new", "call {call}, {loss:?}: {value:?}");
//!         replace(&after, b"again").unwrap(); // the code still works after the crash
//!     }
//! }
//! ```
//!
//! Use [`SimulatedDisk::inject`] for errors instead of crashes, [`SimulatedDisk::set_free_bytes`]
//! for a full disk, and [`SimulatedDisk::flip`] for bit rot. A test should assert that
//! [`SimulatedDisk::injected`] has increased; otherwise its fault may never have been reached.
//!
//! An [`OverlayDisk`] reads from another disk and keeps all writes in memory. It allows a data
//! directory to be checked with the regular recovery code without being modified.
//!
//! File formats, caching, checksums and retries are left to the callers.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.

#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

pub mod descriptors;
mod error;
mod floor;
mod overlay;
mod real;
mod simulated;

pub use error::{DiskError, Operation};
pub use floor::{SyncFloor, SyncFloorDisk};
pub use overlay::OverlayDisk;
pub use real::RealDisk;
pub use simulated::{Fault, Loss, SimulatedDisk};

use std::ops::Range;
use std::sync::Arc;

/// The unit in which a power loss tears a write, in bytes.
pub const SECTOR_BYTES: u64 = 512;

/// Name of the file that a process locks to claim the data directory.
const LOCK_FILE: &str = "lock";

/// Specifies whether [`Disk::open`] creates the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// The file must exist.
    Existing,
    /// The file is created if it is missing.
    Create,
    /// The file is created and must not already exist.
    New,
}

/// One data directory.
///
/// An implementation must guarantee the following:
///
/// 1. It follows the fsync rules in the crate documentation.
/// 2. A path that fails [`valid_path`] is an error and never accesses a file elsewhere.
/// 3. Every error includes the path of the failed operation.
pub trait Disk: Send + Sync {
    /// Opens a file for reading and writing.
    ///
    /// # Errors
    ///
    /// Returns [`DiskError::NotFound`] or [`DiskError::Exists`], depending on `mode`, or an I/O
    /// error.
    fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError>;

    /// Renames the file `from` to `to`, replacing `to` if it exists. Directories can't be renamed.
    ///
    /// # Errors
    ///
    /// Returns [`DiskError::NotFound`] if `from` doesn't exist.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file. Succeeds if the file doesn't exist.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn remove(&self, path: &str) -> Result<(), DiskError>;

    /// Creates a directory, whose parent must exist. Succeeds if the directory already exists.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn create_dir(&self, path: &str) -> Result<(), DiskError>;

    /// Removes a directory recursively. Succeeds if the directory doesn't exist.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. Some of the contents may have been removed by then.
    fn remove_dir(&self, path: &str) -> Result<(), DiskError>;

    /// Returns the sorted names of the files and subdirectories in `dir`. `""` is the data
    /// directory itself.
    ///
    /// # Errors
    ///
    /// Returns [`DiskError::NotFound`] if the directory doesn't exist.
    fn list(&self, dir: &str) -> Result<Vec<String>, DiskError>;

    /// Makes creations, renames and removals in `dir` durable.
    ///
    /// # Errors
    ///
    /// Any error is fatal (fsync rule 5).
    fn sync_dir(&self, dir: &str) -> Result<(), DiskError>;

    /// Returns the number of bytes available for new data.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn free_bytes(&self) -> Result<u64, DiskError>;

    /// Claims the directory for this process by locking the file `lock`. Dropping the returned
    /// guard releases the lock.
    ///
    /// # Errors
    ///
    /// Returns [`DiskError::Locked`] if another process holds the lock.
    fn lock(&self) -> Result<Box<dyn Send + Sync>, DiskError>;

    /// Returns the number of bytes in use on the file system, unless the disk is simulated.
    fn used_bytes(&self) -> Result<Option<u64>, DiskError> {
        Ok(None)
    }

    /// Returns how many idle files a cache may keep open, if a simulation lowers that number.
    fn idle_files_max(&self) -> Option<usize> {
        None
    }
}

/// An open file. All operations take explicit offsets, so threads can share a handle.
///
/// An implementation must guarantee the following:
///
/// 1. `write_at` writes all bytes or fails. After a failure, the contents of the range are unknown.
/// 2. `read_at` returns fewer bytes than requested only at the end of the file.
/// 3. `preallocate` actually writes zeros. Blocks that are allocated but unwritten would make their
///    first sync as slow as that of a growing file.
/// 4. `sync` covers both data and length.
/// 5. A file that was renamed or removed stays readable and writable through its handles.
pub trait File: Send + Sync {
    /// Reads at `offset` into `buf`, and returns the number of bytes read.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError>;

    /// Writes all of `bytes` at `offset`. A gap after the current end of the file is filled with
    /// zeros.
    ///
    /// # Errors
    ///
    /// Returns [`DiskError::Full`] if the disk is full. Any other error is fatal (fsync rule 6).
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`write_at`](Self::write_at).
    fn set_len(&self, len: u64) -> Result<(), DiskError>;

    /// Writes zeros from the end of the file up to `len`. Does nothing if the file is already that
    /// long.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`write_at`](Self::write_at).
    fn preallocate(&self, len: u64) -> Result<(), DiskError>;

    /// Like [`preallocate`](Self::preallocate), but the file system may only reserve the space,
    /// which still reads as zeros. The first sync of each part is then as slow as for a growing
    /// file.
    fn reserve(&self, len: u64) -> Result<(), DiskError> {
        self.preallocate(len)
    }

    /// Makes all data written so far, and the file's length, durable.
    ///
    /// # Errors
    ///
    /// Any error is fatal (fsync rule 5).
    fn sync(&self) -> Result<(), DiskError>;

    /// Hints that a range won't change again, so the operating system can start writing it back and
    /// the next [`sync`](Self::sync) is faster. The hint guarantees nothing; that sync reports any
    /// error.
    fn write_back(&self, _range: Range<u64>) {}

    /// Returns the file's length in bytes.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    fn size(&self) -> Result<u64, DiskError>;

    /// Opens the file again, read-only, for another process. Returns `None` if the disk or the
    /// operating system has no such descriptors.
    fn share(&self) -> Result<Option<SharedFile>, DiskError> {
        Ok(None)
    }

    /// Returns whether the file has several names, as after a copy with hard links.
    fn has_other_links(&self) -> Result<bool, DiskError> {
        Ok(false)
    }

    /// Reads exactly `buf.len()` bytes at `offset`.
    ///
    /// # Errors
    ///
    /// Returns [`DiskError::Short`] if the file ends first, or an I/O error.
    fn read_exact_at(&self, offset: u64, buf: &mut [u8]) -> Result<(), DiskError> {
        let wanted = buf.len();
        let read = self.read_at(offset, buf)?;
        if read == wanted {
            Ok(())
        } else {
            Err(DiskError::Short {
                offset,
                wanted,
                read,
            })
        }
    }
}

/// A read-only descriptor that is meant for another process.
#[derive(Debug)]
pub struct SharedFile(pub std::fs::File);

/// Frees the space of a file that is about to be deleted, which would otherwise stay in use for as
/// long as a process has a [shared](File::share) descriptor. Succeeds if the file doesn't exist.
pub fn free_space_of(disk: &dyn Disk, path: &str) -> Result<(), DiskError> {
    match disk.open(path, OpenMode::Existing) {
        Ok(file) if file.has_other_links()? => Ok(()),
        Ok(file) => file.set_len(0),
        Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns whether `path` is a valid path inside a data directory.
///
/// Components are separated by `/`, consist of ASCII letters, digits, `.`, `-` and `_`, and must
/// not consist only of dots. `""` is the data directory itself.
#[must_use]
pub fn valid_path(path: &str) -> bool {
    let name_ok = |name: &str| {
        !name.trim_matches('.').is_empty()
            && name
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b))
    };
    path.is_empty() || path.split('/').all(name_ok)
}

/// Fails unless `path` satisfies [`valid_path`].
fn check_path(path: &str) -> Result<(), DiskError> {
    if valid_path(path) {
        Ok(())
    } else {
        Err(DiskError::InvalidPath {
            path: path.to_owned(),
        })
    }
}

/// Like [`check_path`], but also rejects `""`, the data directory itself.
fn check_inner_path(path: &str) -> Result<(), DiskError> {
    if path.is_empty() {
        return Err(DiskError::InvalidPath {
            path: path.to_owned(),
        });
    }
    check_path(path)
}
