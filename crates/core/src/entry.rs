//! The contents of the Raft log: entries and votes. Storage treats payloads as opaque bytes.

use crate::{EntryId, NodeId, Term};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A log entry, as passed to storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Term and index.
    pub id: EntryId,
    /// A command, a membership change, or a blank payload.
    pub payload: Payload,
}

/// The payload of an entry. It is opaque to storage and cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// A new leader's first entry.
    Blank,
    /// Client requests, wrapped in this crate's envelope.
    Command(Bytes),
    /// A membership configuration, encoded by this crate.
    Membership(Bytes),
}

impl Payload {
    /// Returns the size of the payload in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Blank => 0,
            Self::Command(bytes) | Self::Membership(bytes) => bytes.len(),
        }
    }
}

/// A vote for a candidate, or for a leader once a quorum has granted it (Raft, section 5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The term of the vote.
    pub term: Term,
    /// The candidate, or `None` if this node has seen the term but has not voted in it.
    pub node: Option<NodeId>,
    /// Whether a quorum has granted the vote.
    pub committed: bool,
}
