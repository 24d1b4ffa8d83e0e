//! Identifiers of log positions, nodes, data directories and clusters.

use serde::{Deserialize, Serialize};
use std::fmt;
use xxhash_rust::xxh3::xxh3_64;

/// The id of a cluster member. It ranges from 0 to 2^63-1, so that it fits the signed integers of
/// SQLite and of JSON parsers.
///
/// Operators identify a node by a number, its *name*, which survives a disk replacement. For Raft,
/// however, a node that has lost its data must be a new node whose id has never voted. An id can
/// therefore be specific to one data directory: the digit `7`, eight digits for the name, and ten
/// random digits. Such an id is displayed as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct NodeId(u64);

/// An error for a number that is too large for a node id, term or log index. The maximum is 2^63-1,
/// so that these values fit the signed integers of SQLite and of JSON parsers and can be
/// incremented without overflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} {number}: the maximum is 9223372036854775807")]
pub struct OutOfRange {
    /// The kind of value that was expected.
    pub what: &'static str,
    /// The number that is out of range.
    pub number: u64,
}

fn check_range(what: &'static str, number: u64) -> Result<u64, OutOfRange> {
    if number <= NodeId::MAX.0 {
        Ok(number)
    } else {
        Err(OutOfRange { what, number })
    }
}

impl TryFrom<u64> for NodeId {
    type Error = OutOfRange;

    fn try_from(number: u64) -> Result<Self, OutOfRange> {
        check_range("node id", number).map(Self)
    }
}

impl From<NodeId> for u64 {
    fn from(node: NodeId) -> Self {
        node.0
    }
}

impl NodeId {
    /// The largest id.
    pub const MAX: Self = Self(i64::MAX.cast_unsigned());

    /// Creates a node id. Returns `None` if `id` is greater than [`MAX`](Self::MAX).
    #[must_use]
    pub const fn new(id: u64) -> Option<Self> {
        if id <= Self::MAX.0 {
            Some(Self(id))
        } else {
            None
        }
    }

    /// Returns the id as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Derives an id for one data directory from this node name and the number `random`. A name of
    /// more than eight digits leaves no space for the random part and is returned unchanged.
    #[must_use]
    pub const fn for_directory(self, random: u64) -> Self {
        if self.0 < NAMES {
            Self(FIRST_DIRECTORY_ID + self.0 * IDS_PER_NAME + random % IDS_PER_NAME)
        } else {
            self
        }
    }

    /// Converts a node name to an id. A number is used as is, and any other text is hashed to a
    /// number of up to eight digits. Returns `None` if `text` is empty or is a number above the
    /// maximum. Use [`named`](Self::named) to also display the node by that text.
    #[must_use]
    pub fn from_name(text: &str) -> Option<Self> {
        if text.bytes().all(|byte| byte.is_ascii_digit()) {
            return text.parse().ok().and_then(Self::new);
        }
        Some(Self(xxh3_64(text.as_bytes()) % NAMES))
    }

    /// Returns the node's name: the id without the part that is specific to the data directory.
    #[must_use]
    pub const fn name(self) -> Self {
        match self.0.checked_sub(FIRST_DIRECTORY_ID) {
            Some(rest) if rest < NAMES * IDS_PER_NAME => Self(rest / IDS_PER_NAME),
            _ => self,
        }
    }
}

/// The smallest directory-specific id. `NAMES` is the number of possible names, and `IDS_PER_NAME`
/// the number of ids for each name.
const FIRST_DIRECTORY_ID: u64 = 7 * NAMES * IDS_PER_NAME;
const NAMES: u64 = 100_000_000;
const IDS_PER_NAME: u64 = 10_000_000_000;

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text() {
            Some(name) => name.fmt(f),
            None => self.name().0.fmt(f),
        }
    }
}

/// Defines id types whose values are generated randomly.
macro_rules! random_id_types {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:016x}", self.0)
            }
        }
    )*};
}

random_id_types! {
    /// The id of a data directory, generated randomly when the directory is created. A node that
    /// restarts with a different directory id has lost or copied its disk and must not vote under
    /// its old node id.
    DirectoryId
    /// The id of a cluster, generated randomly at bootstrap. Zero means that there is no cluster
    /// yet.
    ClusterId
}

/// Defines counter types with the upper bound described in [`OutOfRange`].
macro_rules! counter_types {
    ($($(#[$doc:meta])* $name:ident: $what:literal)*) => {$(
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(try_from = "u64", into = "u64")]
        pub struct $name(pub u64);

        impl TryFrom<u64> for $name {
            type Error = OutOfRange;

            fn try_from(number: u64) -> Result<Self, OutOfRange> {
                check_range($what, number).map(Self)
            }
        }

        impl From<$name> for u64 {
            fn from(number: $name) -> Self {
                number.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

counter_types! {
    /// A Raft term.
    Term: "term"
    /// A position in the log. Index 0 is a real entry (the first membership), so "no entry" is
    /// represented with an `Option`.
    LogIndex: "log index"
}

impl LogIndex {
    /// Returns the next index.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The id of a log entry, ordered as in the log. A term has only one leader, so the id does not
/// include a node.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    /// The term of the leader that wrote the entry.
    pub term: Term,
    /// The position in the log.
    pub index: LogIndex,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// A member's addresses and data directory id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// `host:port` for the other members.
    pub raft: String,
    /// `host:port` for clients, prefixed with the node's name if it has one: `node1@10.0.0.1:4001`.
    /// See [`http_address`](Self::http_address).
    #[serde(deserialize_with = "crate::names::deserialize_and_register")]
    pub http: String,
    /// The id of the member's data directory.
    pub directory: DirectoryId,
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.raft)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_id_maximum_is_i64_max() {
        assert_eq!(NodeId::new(0).map(NodeId::get), Some(0));
        assert_eq!(NodeId::new(i64::MAX as u64), Some(NodeId::MAX));
        assert_eq!(NodeId::new(i64::MAX as u64 + 1), None);
    }

    #[test]
    fn directory_specific_id_is_displayed_as_its_name() {
        for name in [0, 3, NAMES - 1] {
            let name = NodeId(name);
            let (one, other) = (name.for_directory(5), name.for_directory(u64::MAX));
            assert!(one != other && one != name && other <= NodeId::MAX);
            assert_eq!((one.name(), other.name()), (name, name));
            assert_eq!(one.to_string(), name.to_string());
        }
        let raw = NodeId(3).for_directory(5).get().to_string();
        assert_eq!(raw, ["7", "00000003", "0000000005"].concat());
        for id in [NodeId(NAMES), NodeId::MAX, NodeId(FIRST_DIRECTORY_ID - 1)] {
            assert_eq!((id.for_directory(5), id.name()), (id, id));
        }
    }
}
