//! Errors that prevent a node from starting or force it to stop.

use sqlrep_core::{MemberError, Retry, StorageError, TransportError};
use sqlrep_disk::DiskError;
use sqlrep_host::HostError;
use sqlrep_raft_log::LogError;
use sqlrep_store::StoreError;
use std::io;

/// An error from starting or checking a node. Each message describes the problem or how to fix it.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The options contradict each other or the contents of the data directory.
    #[error("{what}")]
    Rejected {
        /// The problem and how to fix it.
        what: String,
    },
    /// The node failed to listen on an address.
    #[error("failed to listen on {address}: {source}; {}", listen_remedy(source))]
    Listen {
        /// The address as configured.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// An I/O error in the data directory.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The process lacks permission to read or write the data directory or a file in it.
    #[error(
        "cannot access the data directory {directory}: {source}; make it owned by the user that \
         runs sqlrep, mount it writable, or choose another --data-dir"
    )]
    Denied {
        /// The directory as configured.
        directory: String,
        /// The failed operation and the operating system's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The page store or SQLite failed to open the database.
    #[error("failed to open this node's database: {source}")]
    Database {
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The Raft log could not be opened.
    #[error("failed to open this node's Raft log: {source}")]
    Log {
        /// The underlying error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The `identity` file is missing, corrupt or from an incompatible release.
    #[error("invalid identity file in the data directory: {what}")]
    Identity {
        /// The reason why the file is invalid.
        what: String,
    },
    /// A loadable extension could not be read, copied or loaded.
    #[error("failed to load the extension {file}: {cause}")]
    Extension {
        /// The configured path, or the file within that directory or archive.
        file: String,
        /// The reason for the failure.
        cause: String,
    },
    /// An error from Raft.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// An error from the transport between nodes.
    #[error(transparent)]
    Transport(#[from] TransportError),
}

impl NodeError {
    /// Returns whether the operation can be retried.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Disk(error) => error.retry(),
            Self::Member(error) => error.retry(),
            Self::Transport(error) => error.retry(),
            Self::Listen { .. } => Retry::Safe,
            Self::Rejected { .. }
            | Self::Denied { .. }
            | Self::Database { .. }
            | Self::Log { .. }
            | Self::Extension { .. }
            | Self::Identity { .. } => Retry::Useless,
        }
    }

    /// Returns whether the cause is a permission error or a read-only file system.
    pub fn is_denied(&self) -> bool {
        self.causes().any(|error| {
            let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
            matches!(
                kind,
                Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
            )
        })
    }

    /// Returns whether the data directory's files are intact but incompatible: they belong to
    /// another node, or have another format or page size.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        self.causes().any(|error| {
            let log = error.downcast_ref::<LogError>();
            let store = error.downcast_ref::<StoreError>();
            matches!(
                log,
                Some(LogError::Format { .. } | LogError::Foreign { .. })
            ) || matches!(
                store,
                Some(StoreError::Format { .. } | StoreError::PageSize { .. })
            )
        })
    }

    /// Returns whether the cause is an I/O error on a log or database file.
    #[must_use]
    pub fn is_disk_failure(&self) -> bool {
        self.causes().any(|error| {
            let of_log = error.downcast_ref::<LogError>();
            let of_store = error.downcast_ref::<StoreError>();
            let of_disk = error.downcast_ref::<DiskError>();
            matches!(of_disk, Some(DiskError::Io { .. }))
                || matches!(of_log, Some(LogError::Disk(DiskError::Io { .. })))
                || matches!(of_store, Some(StoreError::Disk(DiskError::Io { .. })))
        })
    }

    fn causes(&self) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
        let first: &(dyn std::error::Error + 'static) = self;
        std::iter::successors(Some(first), |error| error.source())
    }

    /// Wraps a database failure or corruption error.
    pub fn database(source: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Database {
            source: Box::new(source),
        }
    }

    pub fn rejected(what: impl Into<String>) -> Self {
        Self::Rejected { what: what.into() }
    }
}

impl From<HostError> for NodeError {
    fn from(error: HostError) -> Self {
        match error {
            HostError::Listen { address, source } => Self::Listen { address, source },
            HostError::Disk(error) => Self::Disk(error),
            HostError::Identity(what) => Self::Identity { what },
            HostError::Log(source) => Self::Log { source },
            HostError::State(source) => Self::Database { source },
            HostError::Member(error) => Self::Member(error),
            other => Self::rejected(other.to_string()),
        }
    }
}

/// A fatal failure of a running node. The process must exit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// A write or sync failed, so nothing written since can be trusted.
    Disk(String),
    /// Durable data was found to be corrupt.
    Corrupt(String),
    /// Raft stopped unexpectedly.
    Raft(String),
    /// This node's settings are incompatible with the cluster's.
    Settings(String),
    /// Another cluster has taken the place of this node's cluster. The node has stopped serving and
    /// keeps its data. The text says what to do before it can start again.
    Superseded(String),
}

impl Failure {
    pub fn of_log(error: &StorageError) -> Self {
        match error {
            StorageError::Corrupt { .. } => Self::Corrupt(error.to_string()),
            _ => Self::Disk(error.to_string()),
        }
    }
}

/// Returns what an operator can do about a failure to listen on an address.
#[must_use]
pub fn listen_remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "stop the process that uses this address, or choose another",
        io::ErrorKind::AddrNotAvailable => "choose an address that this machine has",
        _ => "choose another address",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_disk::Operation;

    /// An incompatible format or an I/O error must not be classified as corruption. The exit code
    /// for corruption tells operators to replace the node's data.
    #[test]
    fn foreign_files_and_io_errors_are_distinguished_from_corruption() {
        let format = LogError::Format {
            file: "log/1.seg".to_owned(),
            found: 2,
            known: 1,
        };
        let of_log = |source| NodeError::Log {
            source: Box::new(source),
        };
        let error = of_log(format);
        assert!(error.is_foreign() && !error.is_disk_failure());
        let failed = || DiskError::from_io(Operation::Read, "f", io::ErrorKind::Other.into());
        let error = of_log(LogError::Disk(failed()));
        assert!(error.is_disk_failure() && !error.is_foreign());
        let error = NodeError::database(StoreError::Disk(failed()));
        assert!(error.is_disk_failure() && !error.is_denied());
        let damaged = NodeError::database(StoreError::Corrupt {
            file: "f".to_owned(),
            offset: 0,
            what: "x".to_owned(),
        });
        assert!(!damaged.is_disk_failure() && !damaged.is_foreign());
        let denied = io::ErrorKind::PermissionDenied.into();
        let denied = StoreError::Disk(DiskError::from_io(Operation::Open, "f", denied));
        assert!(NodeError::database(denied).is_denied());
    }
}
