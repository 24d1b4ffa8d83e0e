//! The read consistency levels, under the names that the API uses.

use clap::ValueEnum;

/// A read consistency level (see `docs/reference/guarantees.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    /// Read the connected node's local data, which may be stale
    None,
    /// Read the leader's data, without confirming its leadership with a quorum
    Weak,
    /// Always see all acknowledged writes, on any node
    Linearizable,
    /// Order the read through the Raft log
    Strong,
    /// Use none on a read replica, and weak otherwise
    Auto,
}

impl Level {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Weak => "weak",
            Self::Linearizable => "linearizable",
            Self::Strong => "strong",
            Self::Auto => "auto",
        }
    }
}
