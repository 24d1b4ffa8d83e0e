//! The local failures of a simple state machine.

use sqlrep_core::{MachineError, Retry};
use sqlrep_disk::DiskError;
use std::io;

#[derive(Debug, thiserror::Error)]
pub(super) enum SimpleError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(
        "{0} is damaged; empty the directory and restart the node so that it rejoins its cluster"
    )]
    Damaged(&'static str),
    #[error("{what} has format {found}, which this release doesn't support; upgrade the node")]
    Format { what: &'static str, found: u8 },
    #[error("a snapshot was damaged during its transfer")]
    Transfer,
    #[error("the state machine's snapshot method failed: {0}")]
    Snapshot(#[source] io::Error),
    #[error("the state machine's restore method failed: {0}")]
    Restore(#[source] io::Error),
    #[error("the state is unknown, because a snapshot failed to install; restart the node")]
    Lost,
}

impl From<SimpleError> for MachineError {
    /// There are no pages to repair, so a failure that a retry can't cure stops the node.
    fn from(error: SimpleError) -> Self {
        match error {
            SimpleError::Disk(DiskError::Full { .. }) | SimpleError::Transfer => {
                Self::new(error, Retry::Safe)
            }
            _ => Self::new(error, Retry::Useless).with_final(true),
        }
    }
}
