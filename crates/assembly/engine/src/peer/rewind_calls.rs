//! The leader's response to a rewind. It is sent between nodes, so its encoding must not change.

use serde::{Deserialize, Serialize};
use sqlrep_core::{LogIndex, Retry};
use sqlrep_service::FileError;

/// The entry that replaced the database, and the backup's transaction with the replaced state.
pub type RewindResult = Result<(LogIndex, u64), RewindFailure>;

/// The variants mean the same as those of [`FileError`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum RewindFailure {
    Input(String),
    Failed(String),
    Unknown(String),
    Busy,
}

impl From<FileError> for RewindFailure {
    fn from(error: FileError) -> Self {
        match (error.retry(), error) {
            (_, FileError::Busy) => Self::Busy,
            (_, FileError::Unknown(cause)) => Self::Unknown(cause),
            (Retry::Ambiguous, error) => Self::Unknown(error.to_string()),
            (Retry::Useless, error) => Self::Input(error.to_string()),
            (Retry::Safe, error) => Self::Failed(error.to_string()),
        }
    }
}

impl From<RewindFailure> for FileError {
    fn from(failure: RewindFailure) -> Self {
        match failure {
            RewindFailure::Input(what) => Self::Input(what),
            RewindFailure::Failed(what) => Self::Failed(what),
            RewindFailure::Unknown(cause) => Self::Unknown(cause),
            RewindFailure::Busy => Self::Busy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::{PeerRequest, PeerResponse, encode};
    use std::time::Duration;

    /// Checks that the encoding is stable.
    #[test]
    fn encoding_is_stable() {
        let (txid, wait_max) = (5, Duration::new(6, 7));
        assert_eq!(
            encode(&PeerRequest::Rewind { txid, wait_max })[..],
            [1, 17, 5, 6, 7]
        );
        let response = |result| encode(&PeerResponse::Rewound(result));
        assert_eq!(response(Ok((LogIndex(3), 4)))[..], [1, 12, 0, 3, 4]);
        for (error, expected) in [
            (FileError::Input("x".into()), &b"\x01\x00\x01x"[..]),
            (FileError::Failed("x".into()), b"\x01\x01\x01x"),
            (FileError::Unknown("x".into()), b"\x01\x02\x01x"),
            (FileError::Busy, b"\x01\x03"),
        ] {
            assert_eq!(response(Err(error.clone().into()))[2..], *expected);
            assert_eq!(FileError::from(RewindFailure::from(error.clone())), error);
        }
    }
}
