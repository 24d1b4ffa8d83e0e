//! The feed's requests to other members, which `docs/formats.md` specifies. They are sent only
//! while the feed is on, and all members then support them.

use super::Feed;
use crate::peer::{self, PeerRequest, PeerResponse};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sqlrep_changes::encoded::{EncodedEntry, Extent};
use sqlrep_changes::{Cursor, EntryChanges, Item, Position};
use sqlrep_core::NodeId;
use sqlrep_disk::DiskError;
use std::time::Duration;

/// A request to another member's feed.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ChangesCall {
    Fetch(Fetch),
    /// Offers a delivered cursor, and requests the newest one that the member has stored.
    Delivered(Option<WireCursor>),
}

/// Requests the events of the first entries in the range `(after, through]`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Fetch {
    /// The index of the entry that last turned the feed on.
    pub(super) since: u64,
    pub(super) after: u64,
    pub(super) through: u64,
    /// The number of bytes of the encoded entries that the caller already has.
    pub(super) offset: u64,
}

/// The response to a [`ChangesCall`], or the reason why the member can't respond at the moment.
pub(crate) type ChangesResult = Result<ChangesResponse, String>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum ChangesResponse {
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
pub(crate) struct WireCursor(u64, u32, Option<u32>);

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

/// The encoded list of entries that [`ChangesResponse::Events`] carries in chunks.
#[derive(Clone)]
pub(super) struct EntryList {
    head: Bytes,
    /// The items of the only entry, which follow `head`. They may be too large to keep in memory.
    items: Option<Extent>,
}

impl EntryList {
    pub(super) fn new(entries: &[EncodedEntry]) -> Result<Self, DiskError> {
        if let [entry] = entries {
            // A byte string is encoded as its length, followed by its bytes.
            let length = entry.items().size() as u64;
            let head = peer::encode(&vec![(entry.index(), entry.timestamp_millis(), length)]);
            let items = Some(entry.items().clone());
            return Ok(Self { head, items });
        }
        let mut list = Vec::new();
        for entry in entries {
            let items = entry.items().read(0, usize::MAX)?;
            list.push((entry.index(), entry.timestamp_millis(), items));
        }
        let head = peer::encode(&list);
        Ok(Self { head, items: None })
    }

    pub(super) fn size(&self) -> usize {
        self.head.len() + self.items.as_ref().map_or(0, Extent::size)
    }

    /// Returns the `count` bytes at `at`, or fewer at the end.
    pub(super) fn read(&self, at: usize, count: usize) -> Result<Bytes, DiskError> {
        let length = self.head.len();
        let head = self.head.slice(at.min(length)..(at + count).min(length));
        let Some(items) = &self.items else {
            return Ok(head);
        };
        let rest = items.read(at.saturating_sub(length), count - head.len())?;
        Ok([head, rest].concat().into())
    }
}

pub(super) fn decode_entries(bytes: &[u8]) -> Result<Vec<EntryChanges>, String> {
    let decode = |(index, timestamp_millis, items): (u64, u64, Bytes)| {
        Ok(EntryChanges {
            index,
            timestamp_millis,
            items: Item::decode_all(&items).map_err(|error| error.to_string())?,
        })
    };
    let entries: Vec<_> = peer::decode(bytes)?;
    entries.into_iter().map(decode).collect()
}

impl Feed {
    /// Calls the feed of `node`. An error names that node.
    pub(super) async fn call(
        &self,
        node: NodeId,
        call: ChangesCall,
        wait_max: Duration,
    ) -> ChangesResult {
        let request = PeerRequest::Changes(call);
        let response = Box::pin(peer::call(&self.member, node, &request, wait_max)).await;
        match response.map_err(|error| error.to_string())? {
            PeerResponse::Changes(Ok(response)) => Ok(response),
            PeerResponse::Changes(Err(why)) | PeerResponse::Rejected(why) => {
                Err(format!("node {node} is unavailable: {why}"))
            }
            _ => Err(unexpected(node)),
        }
    }
}

pub(super) fn unexpected(node: NodeId) -> String {
    sqlrep_core::PeerError::Mismatch { node }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_changes::{Event, Record};

    /// Checks the encoding specified in `docs/formats.md`.
    #[test]
    fn encoding_is_stable() {
        let request = |call| peer::encode(&PeerRequest::Changes(call));
        let fetch = Fetch {
            since: 2,
            after: 3,
            through: 4,
            offset: 5,
        };
        assert_eq!(
            request(ChangesCall::Fetch(fetch))[..],
            [1, 11, 0, 2, 3, 4, 5]
        );
        let cursor = Some(WireCursor(6, 7, Some(8)));
        let delivered = request(ChangesCall::Delivered(cursor));
        assert_eq!(delivered[..], [1, 11, 1, 1, 6, 7, 1, 8]);
        let events = ChangesResponse::Events {
            through: 4,
            length: 5,
            chunk: Bytes::from_static(&[9]),
        };
        for (result, expected) in [
            (Ok(events), &[0, 0, 4, 5, 1, 9][..]),
            (Ok(ChangesResponse::Expired { through: 4 }), &[0, 1, 4]),
            (Ok(ChangesResponse::Missing { through: 4 }), &[0, 2, 4]),
            (Ok(ChangesResponse::Delivered(None)), &[0, 3, 0]),
            (Err("x".to_owned()), &[1, 1, b'x']),
        ] {
            let response = peer::encode(&PeerResponse::Changes(result));
            assert_eq!(response[..], [&[1, 8], expected].concat());
        }
        let entries = [EntryChanges {
            index: 4,
            timestamp_millis: 5,
            items: vec![Item::Replaced],
        }];
        let entry = EncodedEntry::from(&Record {
            position: Position::end_of(4),
            timestamp_millis: 5,
            event: Event::Replaced,
        });
        let two = EntryList::new(&[entry.clone(), entry.clone()]).unwrap();
        let expected = [1, 2, 4, 5, 3, 1, 1, 1, 4, 5, 3, 1, 1, 1];
        assert_eq!(two.read(0, 99).unwrap()[..], expected);
        let one = EntryList::new(&[entry]).unwrap();
        let encoded = [0, 3, 6].map(|at| one.read(at, 3).unwrap()).concat();
        assert_eq!(encoded[..], [1, 1, 4, 5, 3, 1, 1, 1]);
        assert_eq!(decode_entries(&encoded).unwrap(), entries);
    }
}
