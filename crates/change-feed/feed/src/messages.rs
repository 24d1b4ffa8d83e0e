//! Encodes the entries that one member sends to another.

use bytes::Bytes;
use sqlrep_changes::encoded::{EncodedEntry, Extent, database_tag, take_database_tag};
use sqlrep_changes::{EntryChanges, Item};
use sqlrep_core::NodeId;
use sqlrep_disk::DiskError;
use sqlrep_engine::peer;

/// The encoded list of entries that `ChangesResponse::Events` carries in chunks.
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
            let tag = database_tag(entry.database());
            let length = (tag.len() + entry.items().size()) as u64;
            let head = peer::encode(&vec![(entry.index(), entry.timestamp_millis(), length)]);
            let head = [&head[..], &tag].concat().into();
            let items = Some(entry.items().clone());
            return Ok(Self { head, items });
        }
        let mut list = Vec::new();
        for entry in entries {
            let mut items = database_tag(entry.database());
            items.extend(entry.items().read(0, usize::MAX)?);
            list.push((entry.index(), entry.timestamp_millis(), Bytes::from(items)));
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

/// The encoded entries in the range `(after, through]`.
#[derive(Clone)]
pub(super) struct Outgoing {
    pub(super) after: u64,
    pub(super) through: u64,
    /// The value of `Recorder::discards` before the entries were read.
    pub(super) discards: u64,
    pub(super) list: EntryList,
}

/// Returns each entry with the ID of its database.
pub(super) fn decode_entries(bytes: &[u8]) -> Result<Vec<(u64, EntryChanges)>, String> {
    let decode = |(index, timestamp_millis, mut items): (u64, u64, Bytes)| {
        let database = take_database_tag(&mut items);
        let changes = EntryChanges {
            index,
            timestamp_millis,
            items: Item::decode_all(&items).map_err(|error| error.to_string())?,
        };
        Ok((database, changes))
    };
    let entries: Vec<_> = peer::decode(bytes)?;
    entries.into_iter().map(decode).collect()
}

pub(super) fn unexpected(node: NodeId) -> String {
    sqlrep_core::PeerError::Mismatch { node }.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_changes::{Cursor, Event, Position, Record};
    use sqlrep_engine::peer::{ChangesCall, ChangesResponse, Fetch, PeerRequest, PeerResponse};

    /// Checks that the encoding is stable.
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
        let cursor = Cursor {
            position: Position {
                index: 6,
                sequence: 7,
            },
            cluster: Some(8),
        };
        let delivered = request(ChangesCall::Delivered(Some(cursor.into())));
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
        let changes = EntryChanges {
            index: 4,
            timestamp_millis: 5,
            items: vec![Item::Replaced],
        };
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
        assert_eq!(decode_entries(&encoded).unwrap(), [(0, changes.clone())]);
        let tagged = [1, 1, 4, 5, 12, 128, 9, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1];
        assert_eq!(decode_entries(&tagged).unwrap(), [(9, changes)]);
    }
}
