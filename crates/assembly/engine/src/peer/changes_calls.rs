//! The feed's requests to other members. They are sent only while the feed is on, and all members
//! then support them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlrep_changes::{Cursor, Position};

/// A request to another member's feed.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum ChangesCall {
    Fetch(Fetch),
    /// Offers a delivered cursor, and requests the newest one that the member has stored.
    Delivered(Option<WireCursor>),
}

/// Requests the events of the first entries in the range `(after, through]`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Fetch {
    /// The index of the entry that last turned the feed on.
    pub since: u64,
    pub after: u64,
    pub through: u64,
    /// The number of bytes of the encoded entries that the caller already has.
    pub offset: u64,
}

/// The response to a [`ChangesCall`], or the reason why the member can't respond at the moment.
pub type ChangesResult = Result<ChangesResponse, String>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum ChangesResponse {
    /// A chunk of the encoded entries up to `through`, whose total size is `length`.
    Events {
        through: u64,
        length: u64,
        chunk: Bytes,
    },
    /// The member has deleted the events up to `through`.
    Expired {
        through: u64,
    },
    /// The member has applied the entries up to `through`, but doesn't have their events.
    Missing {
        through: u64,
    },
    Delivered(Option<WireCursor>),
}

/// A [`Cursor`] as its index, sequence and cluster.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct WireCursor(u64, u32, Option<u32>);

impl From<Cursor> for WireCursor {
    fn from(Cursor { position, cluster }: Cursor) -> Self {
        Self(position.index, position.sequence, cluster)
    }
}

impl From<WireCursor> for Cursor {
    fn from(WireCursor(index, sequence, cluster): WireCursor) -> Self {
        let position = Position { index, sequence };
        Self { position, cluster }
    }
}
