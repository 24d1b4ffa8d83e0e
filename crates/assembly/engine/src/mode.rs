//! The replication mode.

use crate::NodeError;
use std::fmt;
use std::str::FromStr;

/// The replication mode, which is the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The log contains SQL statements, which every node executes.
    Statement,
    /// The leader executes SQL, and the log contains the changed pages.
    Page,
}

impl Mode {
    /// The mode of a new data directory, unless the options name one.
    pub const DEFAULT: Self = Self::Page;
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Statement => "statement",
            Self::Page => "page",
        })
    }
}

impl FromStr for Mode {
    type Err = NodeError;

    fn from_str(text: &str) -> Result<Self, NodeError> {
        match text {
            "statement" => Ok(Self::Statement),
            "page" => Ok(Self::Page),
            other => Err(NodeError::rejected(format!(
                "invalid mode {other:?}: expected statement or page"
            ))),
        }
    }
}
