//! The envelope around a mode's command, and the metadata that is replicated alongside the
//! database.
//!
//! ```text
//!   command = format byte, Envelope, the mode's opaque body (the remaining bytes)
//!   metadata = format byte, Metadata
//! ```
//!
//! Idempotency keys are stored separately from `Metadata`, because there can be many of them (see
//! `keys`).

use crate::codec::{self, CodecError};
use crate::state::keys::Expiry;
use crate::state::{Key, Members};
use crate::{CatalogChange, ClusterId, DatabaseId, EntryId, NodeId, Payload};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies one run of one process. Together with a sequence number, it locates the clients that
/// are waiting for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub node: NodeId,
    /// A random number generated at each start.
    pub boot: u64,
}

/// The header of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub origin: Origin,
    /// The sequence number of the command within `origin`.
    pub sequence: u64,
    pub content: Content,
}

/// The kind of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Content {
    /// Client requests. The mode defines the body.
    Requests { items: Vec<Item> },
    /// The cluster id and settings, written by the first leader. No body.
    Genesis { cluster: ClusterId, settings: Bytes },
    /// A no-op entry that strong reads wait for. No body.
    Barrier,
    /// One part of a replacement state (see `loads`), numbered from 1. The body is a list of
    /// chunks.
    Load {
        load: u64,
        part: u32,
        /// Whether a write between the parts invalidates the load.
        exclusive: bool,
    },
    /// Replaces the state with a load of `parts` parts. If the number of parts does not match, the
    /// load is discarded. No body.
    Replace { load: u64, parts: u32 },
    /// Changes the cluster settings to `to`, provided that they are currently `from`. No body.
    Settings { from: Bytes, to: Bytes },
    /// Changes the cluster id after recovery from quorum loss (see `cluster::force_new_cluster`).
    /// No body.
    Renamed { cluster: ClusterId },
    /// Like `Requests`, for a named database. They are rejected if the catalog lacks it.
    DatabaseRequests {
        database: DatabaseId,
        items: Vec<Item>,
    },
    /// Like `Load`, for a named database.
    DatabaseLoad {
        database: DatabaseId,
        load: u64,
        part: u32,
        exclusive: bool,
    },
    /// Changes the catalog, and stores the outcome under `key`. `new` is the ID for a database that
    /// the change creates. The body is the leader's time.
    Catalog {
        change: CatalogChange,
        new: DatabaseId,
        key: Key,
    },
    /// Leaves every database in a state that can be checkpointed (see `named`). No body.
    Cut,
    /// Evicts old idempotency keys from a table that is nearly full. No body.
    ExpireKeys(Expiry),
}

impl Content {
    /// Returns the database whose contents this command changes, if it changes any.
    pub(crate) const fn database(&self) -> DatabaseId {
        match self {
            Self::DatabaseRequests { database, .. } | Self::DatabaseLoad { database, .. } => {
                *database
            }
            _ => DatabaseId::DEFAULT,
        }
    }

    /// Returns the content for requests. The default database keeps the encoding that every release
    /// can read.
    pub(crate) fn requests(database: DatabaseId, items: Vec<Item>) -> Self {
        match database {
            DatabaseId::DEFAULT => Self::Requests { items },
            _ => Self::DatabaseRequests { database, items },
        }
    }

    /// Like [`requests`](Self::requests), for a part of a load.
    pub(crate) fn load(database: DatabaseId, load: u64, part: u32, exclusive: bool) -> Self {
        match database {
            DatabaseId::DEFAULT => Self::Load {
                load,
                part,
                exclusive,
            },
            _ => Self::DatabaseLoad {
                database,
                load,
                part,
                exclusive,
            },
        }
    }
}

/// The header of one request in a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub key: Option<Key>,
}

impl Envelope {
    /// Encodes the envelope followed by `body`.
    pub(crate) fn seal(&self, body: &[u8]) -> Bytes {
        codec::encode_with_body(self, body)
    }

    /// Decodes a command. The returned body shares memory with `command`.
    pub(crate) fn open(command: &Bytes) -> Result<(Self, Bytes), CodecError> {
        let (envelope, read) = codec::decode_prefix::<Self>(command)?;
        Ok((envelope, command.slice(read..)))
    }
}

impl Payload {
    /// Returns the body that the mode executes, or `None` if the payload contains no client
    /// requests.
    #[must_use]
    pub fn requests(&self) -> Option<Bytes> {
        let Self::Command(command) = self else {
            return None;
        };
        let (envelope, body) = Envelope::open(command).ok()?;
        match envelope.content {
            Content::Requests { .. } | Content::DatabaseRequests { .. } => Some(body),
            _ => None,
        }
    }
}

/// The membership, cluster id and settings as of one applied entry (safety rule 5: versioned
/// metadata).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Metadata {
    /// The entry that contains this membership.
    pub members_at: Option<EntryId>,
    pub members: Members,
    /// Zero until the genesis entry is applied.
    pub cluster: ClusterId,
    /// The cluster settings, opaque to this crate.
    pub settings: Bytes,
}

impl Metadata {
    /// Returns the cluster id, or zero if `node` is not a member yet. A joining node may be
    /// replaying a part of the log that has an earlier cluster id.
    pub(crate) fn cluster_of(&self, node: NodeId) -> ClusterId {
        match self.members.peers.contains_key(&node) {
            true => self.cluster,
            false => ClusterId(0),
        }
    }

    /// Decodes metadata. Empty bytes represent a state that has applied no entry.
    pub(crate) fn open(bytes: &[u8]) -> Result<Self, CodecError> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        codec::decode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogIndex;

    fn envelope(key: Option<Key>) -> Envelope {
        let origin = Origin {
            node: NodeId::new(1).unwrap(),
            boot: 77,
        };
        Envelope {
            origin,
            sequence: 5,
            content: Content::Requests {
                items: vec![Item { key }],
            },
        }
    }

    #[test]
    fn body_is_the_rest_of_the_command() {
        let command = envelope(None).seal(b"body");
        let (opened, body) = Envelope::open(&command).unwrap();
        assert_eq!((opened, &body[..]), (envelope(None), &b"body"[..]));
    }

    #[test]
    fn envelope_preserves_idempotency_keys() {
        let key = Key::of_gateway((1, 2, 3), b"request", LogIndex(4));
        let (opened, _) = Envelope::open(&envelope(Some(key.clone())).seal(b"")).unwrap();
        assert_eq!(opened, envelope(Some(key)));
    }

    /// Checks that the encoding of commands and metadata is stable.
    #[test]
    fn encoding_is_stable() {
        let seal = |content| {
            let envelope = Envelope {
                content,
                ..envelope(None)
            };
            envelope.seal(b"body")
        };
        let items = vec![Item::default(); 2];
        let genesis = Content::Genesis {
            cluster: ClusterId(9),
            settings: Bytes::from_static(b"{}"),
        };
        assert_eq!(
            seal(Content::Requests { items })[..],
            *b"\x01\x01\x4d\x05\x00\x02\x00\x00body"
        );
        assert_eq!(seal(genesis)[..], *b"\x01\x01\x4d\x05\x01\x09\x02{}body");
        assert_eq!(seal(Content::Barrier)[..], *b"\x01\x01\x4d\x05\x02body");
        let (load, part, parts, exclusive) = (7, 8, 8, true);
        let loaded = seal(Content::Load {
            load,
            part,
            exclusive,
        });
        assert_eq!(loaded[..], *b"\x01\x01\x4d\x05\x03\x07\x08\x01body");
        let replaced = seal(Content::Replace { load, parts });
        assert_eq!(replaced[..], *b"\x01\x01\x4d\x05\x04\x07\x08body");
        let (from, to) = (Bytes::from_static(b"{}"), Bytes::from_static(b"t"));
        let changed = seal(Content::Settings { from, to });
        assert_eq!(changed[..], *b"\x01\x01\x4d\x05\x05\x02{}\x01tbody");
        let cluster = ClusterId(9);
        let renamed = seal(Content::Renamed { cluster });
        assert_eq!(renamed[..], *b"\x01\x01\x4d\x05\x06\x09body");
        let id = DatabaseId(3);
        let requests = seal(Content::requests(id, vec![Item::default()]));
        assert_eq!(requests[4..], *b"\x07\x03\x01\x00body");
        let loaded = seal(Content::load(id, load, part, exclusive));
        assert_eq!(loaded[4..], *b"\x08\x03\x07\x08\x01body");
        assert_eq!(seal(Content::Cut)[4..], *b"\x0abody");
        let expiry = Content::ExpireKeys(Expiry {
            before: LogIndex(6),
            keep_bytes: 7,
        });
        assert_eq!(seal(expiry)[4..], *b"\x0b\x06\x07body");
        let (since, name) = (LogIndex(6), "n".to_owned());
        let database = crate::Binding { id, since };
        let create = CatalogChange::Create {
            name: name.clone(),
            id: Some(id),
            contents: crate::Contents::CopyOf(database),
            bytes_max: 7,
            deleted_ms: None,
            count_max: 9,
        };
        for (change, expected) in [
            (create, &b"\x00\x01n\x01\x03\x01\x03\x06\x07\x00\x09"[..]),
            (CatalogChange::Name { database, name }, b"\x01\x03\x06\x01n"),
            (
                CatalogChange::Delete {
                    database,
                    now_ms: 8,
                },
                b"\x02\x03\x06\x08",
            ),
            (CatalogChange::Purge { database }, b"\x03\x03\x06"),
            (
                CatalogChange::Limit {
                    database,
                    bytes_max: 7,
                },
                b"\x04\x03\x06\x07",
            ),
            (
                CatalogChange::Replace {
                    database,
                    replaced: crate::Binding::default(),
                    now_ms: 8,
                },
                b"\x05\x03\x06\x00\x00\x08",
            ),
        ] {
            let (new, key) = (DatabaseId(4), Key::of_gateway((1, 2, 3), b"", since));
            let expected = [
                b"\x09",
                expected,
                b"\x04",
                &codec::encode(&key)[1..],
                b"body",
            ]
            .concat();
            assert_eq!(seal(Content::Catalog { change, new, key })[4..], expected);
        }
        let metadata = Metadata {
            members_at: Some(EntryId::default()),
            members: Members {
                voters: vec![[NodeId::new(1).unwrap()].into()],
                ..Members::default()
            },
            cluster: ClusterId(u64::MAX),
            settings: Bytes::from_static(b"{}"),
        };
        let expected =
            b"\x01\x01\x00\x00\x01\x01\x01\x00\xfd\xff\xff\xff\xff\xff\xff\xff\xff\x02{}";
        assert_eq!(codec::encode(&metadata)[..], *expected);
    }

    #[test]
    fn empty_metadata_has_no_members_and_no_cluster() {
        let metadata = Metadata::open(b"").unwrap();
        assert_eq!(metadata, Metadata::default());
        assert_eq!(Metadata::open(&codec::encode(&metadata)).unwrap(), metadata);
        assert!(Metadata::open(&[0, 1, 2]).is_err());
    }
}
