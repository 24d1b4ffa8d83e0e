//! The errors of `sqlrep cluster`.

use super::children::ChildExit;
use crate::exit::Exit;
use std::io;
use std::path::PathBuf;

/// An error that prevents the cluster from starting or stops it.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClusterError {
    #[error("{0}")]
    Usage(String),
    #[error("failed to use the directory {directory}: {source}")]
    Directory {
        directory: PathBuf,
        source: io::Error,
    },
    #[error("{0}")]
    Ports(String),
    #[error("failed to start the cluster: {0}")]
    Start(io::Error),
    #[error("{0}")]
    NodeExited(ChildExit),
    #[error("the nodes did not become ready within 60 s; run with --log-level info for details")]
    ReadyTimeout,
}

impl ClusterError {
    pub(super) fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) => Exit::Usage,
            Self::Directory { .. } => Exit::DirectoryRejected,
            Self::Ports(_) => Exit::AddressInUse,
            Self::Start(_) | Self::ReadyTimeout => Exit::Failed,
            Self::NodeExited(child) => child.exit(),
        }
    }
}
