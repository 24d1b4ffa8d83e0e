//! The users that a cluster replicates. Their records are opaque to the node.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::{CatalogError, NodeId, Retry, UserChange, UserRecords};
use std::time::Duration;

/// Maximum number of replicated users.
pub const USERS_MAX: usize = 100_000;

/// The reason why the users weren't read or changed.
#[derive(Debug, thiserror::Error)]
pub enum UsersError {
    /// Nothing has changed, and a retry is safe.
    #[error("{0}")]
    Unavailable(String),
    /// A retry is useless.
    #[error("{0}")]
    Rejected(String),
    /// The change wasn't applied, or its outcome is unknown.
    #[error(transparent)]
    Change(#[from] CatalogError),
}

impl UsersError {
    /// Returns whether the operation can be retried.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::Unavailable(_) => Retry::Safe,
            Self::Rejected(_) => Retry::Useless,
            Self::Change(error) => error.retry(),
        }
    }
}

/// A node's view of the replicated users. The synchronous methods are cheap.
#[async_trait]
pub trait UserStore: Send + Sync {
    /// Returns false while this node is starting or catching up, and may have outdated users.
    fn is_current(&self) -> bool;

    /// See [`UserRecords::digest`].
    fn digest(&self) -> u64;

    /// Returns the record that this node has for a user.
    fn find(&self, name: &str) -> Option<Bytes>;

    /// Returns the users after all committed changes.
    async fn read(&self, wait_max: Duration) -> Result<UserRecords, UsersError>;

    /// Commits a change, and waits for all members to apply it. Returns those that haven't.
    async fn change(
        &self,
        change: UserChange,
        wait_max: Duration,
    ) -> Result<Vec<NodeId>, UsersError>;
}
