//! The crate's error type.

use std::fmt;

/// A message or a marker file that can't be decoded. A retry fails in the same way.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WireError {
    /// The message is invalid for the given reason.
    Malformed(&'static str),
    /// The peer uses this unsupported version of the protocol.
    Version(u32),
    /// The marker is invalid for the given reason.
    Marker(String),
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(reason) => write!(f, "malformed message: {reason}"),
            Self::Version(found) => write!(
                f,
                "unsupported protocol version {found}: expected {}; use the library that \
                 `sqlrep library` provides",
                crate::VERSION
            ),
            Self::Marker(reason) => write!(f, "invalid marker file: {reason}"),
        }
    }
}

impl std::error::Error for WireError {}
