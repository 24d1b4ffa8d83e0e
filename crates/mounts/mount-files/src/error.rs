//! The error type of this crate.

use sqlrep_node::NodeError;

/// The reason why a server can't serve a mount. A retry helps only if the node's error says so.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The options, or the files at the mount's path, are unsuitable.
    #[error("{0}")]
    Options(String),
    /// The node failed to join its cluster.
    #[error(transparent)]
    Node(#[from] NodeError),
}
