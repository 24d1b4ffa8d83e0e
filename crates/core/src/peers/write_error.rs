//! The encoding of a [`WriteError`] between nodes.
//!
//! A node drops a link on which it receives an unknown variant, which turns a rejection into an
//! unknown outcome. Releases up to 0.1.6 lack [`WriteError::KeyTableFull`], so it is sent as
//! [`WriteError::Failed`] with a fixed text, which they show to their clients.

use crate::{EntryId, NodeId, WriteError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::Duration;

/// The text that stands for [`WriteError::KeyTableFull`]. It must not change.
const KEY_TABLE_FULL: &str =
    "the table of idempotency keys is full; see the cluster setting key_expiry_by_age";

/// The variants in the order of their numbers.
#[derive(Serialize, Deserialize)]
#[serde(remote = "WriteError", rename = "WriteError")]
enum Variants {
    NotLeader {
        leader: Option<NodeId>,
    },
    NotDone,
    Overloaded,
    Expired {
        waited: Duration,
    },
    TooLarge {
        bytes: u64,
        limit_bytes: u64,
    },
    DiskFull,
    Conflict,
    KeyExpired,
    KeyReused,
    ReplyNotKept {
        at: EntryId,
    },
    Unknown {
        cause: String,
    },
    Stopped,
    Unsupported {
        what: String,
    },
    Failed {
        what: String,
    },
    Unbound,
    #[serde(skip)]
    KeyTableFull,
}

impl Serialize for WriteError {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::KeyTableFull => {
                let what = KEY_TABLE_FULL.to_owned();
                Variants::serialize(&Self::Failed { what }, serializer)
            }
            other => Variants::serialize(other, serializer),
        }
    }
}

impl<'de> Deserialize<'de> for WriteError {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match Variants::deserialize(deserializer)? {
            Self::Failed { what } if what == KEY_TABLE_FULL => Self::KeyTableFull,
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    /// `wire` checks the other variants.
    #[test]
    fn encoding_of_the_last_variants_is_stable() {
        let full = b"\x01\x0d\x50the table of idempotency keys is full; see the cluster setting \
                     key_expiry_by_age";
        for (error, expected) in [
            (WriteError::Unbound, &b"\x01\x0e"[..]),
            (WriteError::KeyTableFull, full),
        ] {
            assert_eq!(codec::encode(&error), expected);
            assert_eq!(codec::decode::<WriteError>(expected).unwrap(), error);
        }
    }
}
