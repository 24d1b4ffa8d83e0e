//! Errors from file operations, classified by how the caller must react.

use sqlrep_env::Retry;
use std::fmt;
use std::io;

/// The file operation that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// [`Disk::open`](crate::Disk::open).
    Open,
    /// [`File::read_at`](crate::File::read_at).
    Read,
    /// [`File::write_at`](crate::File::write_at) or
    /// [`File::preallocate`](crate::File::preallocate).
    Write,
    /// [`File::set_len`](crate::File::set_len).
    SetLen,
    /// [`File::sync`](crate::File::sync).
    Sync,
    /// [`File::size`](crate::File::size).
    Size,
    /// [`Disk::rename`](crate::Disk::rename).
    Rename,
    /// [`Disk::remove`](crate::Disk::remove) or [`Disk::remove_dir`](crate::Disk::remove_dir).
    Remove,
    /// [`Disk::create_dir`](crate::Disk::create_dir).
    CreateDir,
    /// [`Disk::list`](crate::Disk::list).
    List,
    /// [`Disk::sync_dir`](crate::Disk::sync_dir).
    SyncDir,
    /// [`Disk::free_bytes`](crate::Disk::free_bytes).
    FreeBytes,
    /// [`Disk::lock`](crate::Disk::lock).
    Lock,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Read => "read",
            Self::Write => "write",
            Self::SetLen => "set the length of",
            Self::Sync => "sync",
            Self::Size => "get the size of",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::CreateDir => "create the directory",
            Self::List => "list",
            Self::SyncDir => "sync the directory",
            Self::FreeBytes => "get the free space of",
            Self::Lock => "lock",
        })
    }
}

/// An error from a file operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DiskError {
    /// The file or directory doesn't exist.
    #[error("{path} doesn't exist")]
    NotFound {
        /// The path, relative to the data directory.
        path: String,
    },
    /// A file that was to be created already exists.
    #[error("{path} already exists")]
    Exists {
        /// The path, relative to the data directory.
        path: String,
    },
    /// The path would leave the data directory, or contains characters that sqlrep never uses in
    /// file names.
    #[error("{path:?} is not a valid path inside a data directory")]
    InvalidPath {
        /// The path as it was given.
        path: String,
    },
    /// No space is left.
    #[error("failed to {operation} {path}: the disk is full")]
    Full {
        /// The operation that failed.
        operation: Operation,
        /// The path, relative to the data directory.
        path: String,
    },
    /// Another process has locked the data directory.
    #[error(
        "another process uses the data directory {directory}; stop it first, or choose another \
         --data-dir"
    )]
    Locked {
        /// The data directory, as the operator specified it.
        directory: String,
    },
    /// The file ends before the end of the requested range.
    #[error("the file is truncated: read only {read} of {wanted} bytes at offset {offset}")]
    Short {
        /// Offset at which the read started.
        offset: u64,
        /// Number of bytes requested.
        wanted: usize,
        /// Number of bytes read.
        read: usize,
    },
    /// An [`OverlayDisk`](crate::OverlayDisk) has reached its memory limit.
    #[error(
        "{path}: the directory is opened read-only, and its pending changes exceed the memory \
         limit of {limit_bytes} bytes"
    )]
    Overlay {
        /// The path, relative to the data directory.
        path: String,
        /// The memory limit.
        limit_bytes: u64,
    },
    /// Any other I/O error. For writes and syncs, the error is fatal (fsync rules 5 and 6).
    #[error("failed to {operation} {path}: {source}")]
    Io {
        /// The operation that failed.
        operation: Operation,
        /// The path, relative to the data directory.
        path: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl DiskError {
    /// Classifies an operating system error into the cases that callers handle differently.
    #[must_use]
    pub fn from_io(operation: Operation, path: &str, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::NotFound => Self::NotFound { path },
            io::ErrorKind::AlreadyExists => Self::Exists { path },
            // A sync that reports a full disk has lost data like any other failed sync.
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
                if !matches!(operation, Operation::Sync | Operation::SyncDir) =>
            {
                Self::Full { operation, path }
            }
            _ => Self::Io {
                operation,
                path,
                source,
            },
        }
    }

    /// Returns whether the failed call can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Full { .. } | Self::Locked { .. } => Retry::Safe,
            Self::NotFound { .. }
            | Self::Exists { .. }
            | Self::InvalidPath { .. }
            | Self::Overlay { .. }
            | Self::Short { .. } => Retry::Useless,
            // Read errors are assumed to be permanent; a caller that retried would wait forever.
            Self::Io { operation, .. } => match operation {
                Operation::Rename | Operation::Remove | Operation::CreateDir => Retry::Ambiguous,
                _ => Retry::Useless,
            },
        }
    }

    /// Returns whether data written to the file may have been lost, so that the process must stop
    /// (fsync rule 5).
    #[must_use]
    pub fn is_final(&self) -> bool {
        matches!(
            self,
            Self::Io {
                operation: Operation::Write
                    | Operation::SetLen
                    | Operation::Sync
                    | Operation::SyncDir,
                ..
            }
        )
    }
}

impl From<DiskError> for io::Error {
    fn from(error: DiskError) -> Self {
        let kind = match &error {
            DiskError::NotFound { .. } => io::ErrorKind::NotFound,
            DiskError::Exists { .. } => io::ErrorKind::AlreadyExists,
            DiskError::InvalidPath { .. } => io::ErrorKind::InvalidInput,
            DiskError::Full { .. } => io::ErrorKind::StorageFull,
            DiskError::Overlay { .. } => io::ErrorKind::OutOfMemory,
            DiskError::Locked { .. } => io::ErrorKind::ResourceBusy,
            DiskError::Short { .. } => io::ErrorKind::UnexpectedEof,
            DiskError::Io { source, .. } => source.kind(),
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks which errors stop the process (fsync rules 5 and 6).
    #[test]
    fn only_failed_writes_and_syncs_are_final() {
        let of = |operation, kind: io::ErrorKind| DiskError::from_io(operation, "a", kind.into());
        let (full, other) = (io::ErrorKind::StorageFull, io::ErrorKind::Other);
        for operation in [Operation::Write, Operation::SetLen] {
            assert!(of(operation, other).is_final());
            let error = of(operation, full);
            assert!(matches!(error, DiskError::Full { .. }) && !error.is_final());
            assert_eq!(error.retry(), Retry::Safe);
        }
        for operation in [Operation::Sync, Operation::SyncDir] {
            for kind in [full, other] {
                assert!(of(operation, kind).is_final());
                assert_eq!(of(operation, kind).retry(), Retry::Useless);
            }
        }
        assert!(!of(Operation::Read, other).is_final());
        assert_eq!(of(Operation::Rename, other).retry(), Retry::Ambiguous);
    }

    #[test]
    fn an_error_names_operation_and_path_and_keeps_its_kind() {
        let error = DiskError::from_io(Operation::Sync, "log/1", io::ErrorKind::Other.into());
        assert_eq!(error.to_string(), "failed to sync log/1: other error");
        let error = DiskError::from_io(Operation::Open, "x", io::ErrorKind::NotFound.into());
        assert_eq!(error.to_string(), "x doesn't exist");
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::NotFound);
    }
}
