//! The [`Disk`] implementation for the real file system.
//!
//! It follows the fsync rules to the extent that the kernel and the drive do. Files are created
//! with mode 0600 and directories with 0700, because they contain user data. Platform differences
//! are confined to the small functions in [`system`].
//!
//! There is no caching and no direct I/O. Interrupted calls are restarted, but errors are not
//! retried.

use crate::{Disk, DiskError, File, LOCK_FILE, OpenMode, Operation, check_inner_path, check_path};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Size of each write in [`File::preallocate`].
const PREALLOCATE_SLICE_BYTES: u64 = 1 << 20;

/// A data directory on the local file system.
#[derive(Debug)]
pub struct RealDisk {
    directory: PathBuf,
    writable: bool,
}

impl RealDisk {
    /// Opens `directory` as the data directory, creating it and its parents if necessary.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn open(directory: &Path) -> Result<Self, DiskError> {
        let display_path = directory.display().to_string();
        system::directory_builder()
            .recursive(true)
            .create(directory)
            .map_err(|source| DiskError::from_io(Operation::CreateDir, &display_path, source))?;
        Ok(Self {
            directory: directory.to_owned(),
            writable: true,
        })
    }

    /// Opens an existing `directory` read-only: nothing in it is ever created, changed or removed.
    ///
    /// Locking succeeds without effect if the lock file doesn't exist, because no process has used
    /// the directory in that case.
    ///
    /// # Errors
    ///
    /// Returns [`DiskError::NotFound`] if the directory doesn't exist, or an I/O error.
    pub fn read_only(directory: &Path) -> Result<Self, DiskError> {
        let display_path = directory.display().to_string();
        fs::read_dir(directory).map_err(failed(Operation::List, &display_path))?;
        Ok(Self {
            directory: directory.to_owned(),
            writable: false,
        })
    }

    /// Fails if the disk is read-only.
    fn check_writable(&self, operation: Operation, path: &str) -> Result<(), DiskError> {
        if self.writable {
            return Ok(());
        }
        let source = io::ErrorKind::ReadOnlyFilesystem.into();
        Err(DiskError::from_io(operation, path, source))
    }

    fn open_to_read(&self, path: &str) -> Result<Arc<dyn File>, DiskError> {
        let open = || {
            let file = fs::File::open(self.full(path))?;
            // Opening a directory for reading succeeds, so it must be rejected explicitly.
            if file.metadata()?.is_dir() {
                return Err(io::ErrorKind::IsADirectory.into());
            }
            Ok(file)
        };
        let file = open().map_err(failed(Operation::Open, path))?;
        let path = path.to_owned();
        Ok(Arc::new(RealFile { file, path }))
    }

    /// Opens the lock file. Returns `None` if it doesn't exist and the disk is read-only.
    fn lock_file(&self) -> io::Result<Option<fs::File>> {
        let path = self.full(LOCK_FILE);
        if self.writable {
            return system::open_options().create(true).open(path).map(Some);
        }
        match fs::File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    fn full(&self, path: &str) -> PathBuf {
        if path.is_empty() {
            self.directory.clone()
        } else {
            self.directory.join(path)
        }
    }
}

/// Returns a `map_err` adapter that adds the operation and the path to an I/O error.
fn failed(operation: Operation, path: &str) -> impl FnOnce(io::Error) -> DiskError {
    move |source| DiskError::from_io(operation, path, source)
}

/// Treats the removal of a nonexistent path as a success.
fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        check_inner_path(path)?;
        if !self.writable && mode == OpenMode::Existing {
            return self.open_to_read(path);
        }
        self.check_writable(Operation::Open, path)?;
        let mut options = system::open_options();
        options
            .create(mode == OpenMode::Create)
            .create_new(mode == OpenMode::New);
        let file = options
            .open(self.full(path))
            .map_err(failed(Operation::Open, path))?;
        Ok(Arc::new(RealFile {
            file,
            path: path.to_owned(),
        }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        check_inner_path(from)?;
        check_inner_path(to)?;
        self.check_writable(Operation::Rename, from)?;
        let source = self.full(from);
        let kind = fs::symlink_metadata(&source).map_err(failed(Operation::Rename, from))?;
        if kind.is_dir() {
            let error = io::ErrorKind::IsADirectory.into();
            return Err(DiskError::from_io(Operation::Rename, from, error));
        }
        fs::rename(source, self.full(to)).map_err(|error| {
            // `from` was just found, so the missing path must be the parent directory of `to`.
            let missing = error.kind() == io::ErrorKind::NotFound;
            DiskError::from_io(Operation::Rename, if missing { to } else { from }, error)
        })
    }

    fn remove(&self, path: &str) -> Result<(), DiskError> {
        check_inner_path(path)?;
        self.check_writable(Operation::Remove, path)?;
        ignore_not_found(fs::remove_file(self.full(path))).map_err(failed(Operation::Remove, path))
    }

    fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        check_path(path)?;
        self.check_writable(Operation::CreateDir, path)?;
        let full = self.full(path);
        match system::directory_builder().create(&full) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && full.is_dir() => Ok(()),
            other => other.map_err(failed(Operation::CreateDir, path)),
        }
    }

    fn remove_dir(&self, path: &str) -> Result<(), DiskError> {
        check_inner_path(path)?;
        self.check_writable(Operation::Remove, path)?;
        ignore_not_found(fs::remove_dir_all(self.full(path)))
            .map_err(failed(Operation::Remove, path))
    }

    fn list(&self, dir: &str) -> Result<Vec<String>, DiskError> {
        check_path(dir)?;
        let mut names: Vec<String> = fs::read_dir(self.full(dir))
            .and_then(|entries| entries.map(|entry| name_of(&entry?)).collect())
            .map_err(failed(Operation::List, dir))?;
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, dir: &str) -> Result<(), DiskError> {
        check_path(dir)?;
        system::sync_directory(&self.full(dir)).map_err(failed(Operation::SyncDir, dir))
    }

    #[cfg(unix)]
    fn used_bytes(&self) -> Result<Option<u64>, DiskError> {
        let stat = rustix::fs::statvfs(&self.directory).map_err(io::Error::from);
        let stat = stat.map_err(failed(Operation::FreeBytes, ""))?;
        let blocks = stat.f_blocks.saturating_sub(stat.f_bfree);
        Ok(Some(blocks.saturating_mul(stat.f_frsize)))
    }

    fn free_bytes(&self) -> Result<u64, DiskError> {
        system::free_bytes(&self.directory).map_err(failed(Operation::FreeBytes, ""))
    }

    fn lock(&self) -> Result<Box<dyn Send + Sync>, DiskError> {
        let opened = self.lock_file();
        let Some(file) = opened.map_err(failed(Operation::Open, LOCK_FILE))? else {
            return Ok(Box::new(()));
        };
        match file.try_lock() {
            Ok(()) => Ok(Box::new(DirectoryLock(file))),
            Err(fs::TryLockError::WouldBlock) => Err(DiskError::Locked {
                directory: self.directory.display().to_string(),
            }),
            Err(fs::TryLockError::Error(source)) => {
                Err(DiskError::from_io(Operation::Lock, LOCK_FILE, source))
            }
        }
    }
}

/// A locked file. The lock is released on drop, or when the process exits.
struct DirectoryLock(fs::File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file isn't enough while a forked child shares its descriptor. If this call
        // fails, the lock still ends when the last descriptor is closed.
        self.0.unlock().ok();
    }
}

fn name_of(entry: &fs::DirEntry) -> io::Result<String> {
    entry.file_name().into_string().map_err(|name| {
        let message = format!(
            "the file name {name:?} is not valid UTF-8; sqlrep didn't create this file, so move \
             it out of the data directory"
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

struct RealFile {
    file: fs::File,
    path: String,
}

impl RealFile {
    fn failed(&self, operation: Operation) -> impl FnOnce(io::Error) -> DiskError {
        failed(operation, &self.path)
    }
}

impl File for RealFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        let mut filled = 0;
        while filled < buf.len() {
            let at = offset.saturating_add(filled as u64);
            // The kernel rejects offsets that overflow a signed 64-bit integer, and no file is that
            // large.
            let available = usize::try_from(OFFSET_MAX.saturating_sub(at)).unwrap_or(usize::MAX);
            let rest = &mut buf[filled..];
            let count = rest.len().min(available);
            match system::read_at(&self.file, &mut rest[..count], at.min(OFFSET_MAX)) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failed(Operation::Read)(error)),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        system::write_all_at(&self.file, bytes, offset).map_err(self.failed(Operation::Write))
    }

    fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.file
            .set_len(len)
            .map_err(self.failed(Operation::SetLen))
    }

    fn preallocate(&self, len: u64) -> Result<(), DiskError> {
        let mut end = self.size()?;
        let slice_bytes = |end: u64| {
            let bytes = PREALLOCATE_SLICE_BYTES.min(len.saturating_sub(end));
            usize::try_from(bytes).expect("1 MiB fits in a usize")
        };
        // The first slice is the largest.
        let zeros = vec![0; slice_bytes(end)];
        while end < len {
            let slice = &zeros[..slice_bytes(end)];
            self.write_at(end, slice)?;
            end += slice.len() as u64;
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn reserve(&self, len: u64) -> Result<(), DiskError> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::{Errno, retry_on_intr};

        match retry_on_intr(|| fallocate(&self.file, FallocateFlags::empty(), 0, len)) {
            // The length is 0, or the file system or a sandbox lacks the call.
            Err(Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => {
                self.preallocate(len)
            }
            result => result.map_err(|error| self.failed(Operation::Write)(error.into())),
        }
    }

    fn sync(&self) -> Result<(), DiskError> {
        // fdatasync is sufficient: it makes a changed length durable, and timestamps are not
        // needed.
        self.file.sync_data().map_err(self.failed(Operation::Sync))
    }

    /// On Linux, `POSIX_FADV_DONTNEED` starts writeback of the dirty pages in the range and leaves
    /// those pages in the cache (`mm/fadvise.c`).
    #[cfg(target_os = "linux")]
    fn write_back(&self, range: std::ops::Range<u64>) {
        let length = std::num::NonZero::new(range.end.saturating_sub(range.start));
        if length.is_some() {
            let advice = rustix::fs::Advice::DontNeed;
            // If the advice fails, the next sync writes the data.
            rustix::fs::fadvise(&self.file, range.start, length, advice).ok();
        }
    }

    fn size(&self) -> Result<u64, DiskError> {
        let metadata = self.file.metadata();
        Ok(metadata.map_err(self.failed(Operation::Size))?.len())
    }

    /// A duplicate of the descriptor would be writable, and the file's path may have changed.
    #[cfg(target_os = "linux")]
    fn share(&self) -> Result<Option<crate::SharedFile>, DiskError> {
        let own = std::os::fd::AsRawFd::as_raw_fd(&self.file);
        let opened = fs::File::open(format!("/proc/self/fd/{own}"));
        let file = opened.map_err(self.failed(Operation::Open))?;
        Ok(Some(crate::SharedFile(file)))
    }

    #[cfg(unix)]
    fn has_other_links(&self) -> Result<bool, DiskError> {
        let metadata = self.file.metadata().map_err(self.failed(Operation::Size))?;
        Ok(std::os::unix::fs::MetadataExt::nlink(&metadata) > 1)
    }
}

/// Maximum file offset that the kernel accepts.
const OFFSET_MAX: u64 = i64::MAX as u64;

/// Platform-specific calls for POSIX systems.
#[cfg(unix)]
mod system {
    use std::fs;
    use std::io;
    use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
    use std::path::Path;

    pub(super) fn open_options() -> fs::OpenOptions {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).mode(0o600);
        options
    }

    pub(super) fn directory_builder() -> fs::DirBuilder {
        let mut builder = fs::DirBuilder::new();
        builder.mode(0o700);
        builder
    }

    pub(super) fn read_at(file: &fs::File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        file.read_at(buf, offset)
    }

    pub(super) fn write_all_at(file: &fs::File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
        fs::File::open(directory)?.sync_all()
    }

    pub(super) fn free_bytes(directory: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(directory)?;
        // `f_bavail` excludes the blocks that are reserved for root.
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }
}

/// Platform-specific calls for Windows.
#[cfg(windows)]
mod system {
    use std::fs;
    use std::io;
    use std::os::windows::fs::FileExt;
    use std::path::Path;

    pub(super) fn open_options() -> fs::OpenOptions {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true);
        options
    }

    pub(super) fn directory_builder() -> fs::DirBuilder {
        fs::DirBuilder::new()
    }

    pub(super) fn read_at(file: &fs::File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        file.seek_read(buf, offset)
    }

    pub(super) fn write_all_at(file: &fs::File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut done = 0;
        while done < bytes.len() {
            match file.seek_write(&bytes[done..], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => done += written,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// NTFS journals directory changes itself, and has no call to sync a directory.
    pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
        fs::metadata(directory).map(drop)
    }

    /// The standard library can't query free space, so callers detect a full disk when a write
    /// fails.
    pub(super) fn free_bytes(_directory: &Path) -> io::Result<u64> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
