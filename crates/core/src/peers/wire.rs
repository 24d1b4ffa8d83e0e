//! The messages of the client lane. Each is encoded with `codec` as one frame of
//! [`Lane::Client`](crate::Lane).
//!
//! Add new variants only at the end. A member that receives an unknown request closes the link.

use crate::peers::{ChangeError, ChangeRequest, Credentials, ElectionState, NodeInfo};
use crate::state::Key;
use crate::{Binding, CatalogChange, CatalogError, EntryId, LogIndex, Peer, ReadError, WriteError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// Number of bytes allowed for the key, entry id or error that accompanies each write of a batch.
const BATCH_ITEM_BYTES: usize = 256;

/// A request with its call number.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RequestFrame {
    /// Chosen by the caller, and unique among the calls in flight on a link.
    pub number: u64,
    pub request: PeerRequest,
}

/// The response to the call with this number.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ResponseFrame {
    pub number: u64,
    pub response: PeerResponse,
}

/// A request between members.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    /// A liveness check.
    Echo,
    /// Asks the leader to propose an encoded client request. The receiver never forwards it again.
    Write {
        request: Bytes,
        key: Key,
        wait_ms: u64,
    },
    /// Asks the leader for a read index, confirmed by a round that starts after this request
    /// arrives.
    ReadIndex,
    /// Asks the leader to commit a barrier entry.
    Barrier,
    /// An application request.
    Opaque(Bytes),
    /// Asks for the receiver's [`NodeInfo`].
    GetNodeInfo,
    /// Asks for a cluster change. A receiver that is not the leader forwards it if `hops` is not
    /// zero.
    Change {
        change: ChangeRequest,
        wait_ms: u64,
        hops: u8,
    },
    /// Sends the caller's checksum after entry `index`, and asks for the receiver's (safety rule
    /// 31: divergence).
    Compare { index: LogIndex, checksum: u64 },
    /// Asks the leader to send its state, because the caller is quarantined.
    Repair,
    /// Cancels these calls. Has no response of its own.
    Withdraw { calls: Vec<u64> },
    /// Asks whether the receiver is in service and its log has free space, as a leader must be.
    Space,
    /// Announces the caller's current address, and asks for the receiver's election state.
    Announce { peer: Peer },
    /// Like `Write`, for several requests that go into one entry, in order.
    WriteBatch {
        writes: Vec<(Bytes, Key)>,
        wait_ms: u64,
    },
    /// The caller's credentials for the following calls on this link. Has no response.
    Voucher(Credentials),
    /// Asks the leader for a read lease.
    Lease,
    /// Like `Write`, for a named database.
    DatabaseWrite {
        binding: Binding,
        request: Bytes,
        key: Key,
        wait_ms: u64,
    },
    /// Like `WriteBatch`, for a named database.
    DatabaseWriteBatch {
        binding: Binding,
        writes: Vec<(Bytes, Key)>,
        wait_ms: u64,
    },
    /// Asks the leader to change the catalog.
    ChangeCatalog {
        change: CatalogChange,
        key: Key,
        wait_ms: u64,
    },
    /// Asks for the receiver's applied position. Release 0.1.7 doesn't know this request.
    Applied,
    /// Asks the leader for a cut, because the caller is stopping. Release 0.1.7 doesn't know it.
    Settle,
    /// Asks how old the receiver's entries are. Release 0.1.7 doesn't know this request.
    KeyAges,
}

/// A response to a [`PeerRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerResponse {
    Echo,
    /// The request was not processed, because too many calls are in flight.
    Overloaded,
    /// The request was executed, but its response does not fit in a frame.
    TooLarge {
        bytes: u64,
    },
    /// The result of a write: the encoded reply, the entry that executed the write, and whether the
    /// reply is replayed from an earlier attempt.
    Written(Result<(Bytes, EntryId, bool), WriteError>),
    /// The result of a read index or barrier request.
    Index(Result<EntryId, ReadError>),
    /// An application response.
    Opaque(Bytes),
    NodeInfo(Box<NodeInfo>),
    Changed(Result<(), ChangeError>),
    /// The response to `Compare`.
    Compared(ChecksumReport),
    /// The response to `Repair`: either the transfer has started, or the reason why it has not.
    Repair(Result<(), String>),
    /// The call was withdrawn before it completed.
    Withdrawn,
    /// Whether the node is in service and its log has free space.
    Space(bool),
    /// The response to `Announce`.
    Announced(ElectionState),
    /// The results for a prefix of a batch's writes, each in the format of `Written`.
    BatchWritten(Vec<Result<(Bytes, EntryId, bool), WriteError>>),
    /// The entry that reads under the lease must wait for, or `None` if no lease is granted.
    Lease(Option<EntryId>),
    /// The database's new binding, and the entry that changed the catalog.
    CatalogChanged(Result<(Binding, EntryId), CatalogError>),
    /// The response to `Applied` and `Settle`, which is `None` without a usable state.
    Applied(Option<EntryId>),
    /// Pairs of an age, and an index before which all entries have that age.
    KeyAges(Vec<(Duration, LogIndex)>),
}

/// A member's report about its state in a checksum comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChecksumReport {
    /// The checksum after the requested entry, or `None` if it is not known.
    pub checksum: Option<u64>,
    /// Whether the member trusts its own state. An untrusted checksum does not count toward the
    /// majority.
    pub trusted: bool,
    /// The member's engine version (safety rule 32: SQLite versions).
    pub engine: u64,
}

impl PeerRequest {
    /// Creates a request for a cluster change that may be forwarded `hops` times.
    pub(crate) fn change(change: ChangeRequest, deadline: Instant, hops: u8) -> Self {
        let left = deadline.saturating_duration_since(Instant::now());
        Self::Change {
            change,
            wait_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
            hops,
        }
    }

    /// Returns the approximate payload size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Write { request: bytes, .. }
            | Self::DatabaseWrite { request: bytes, .. }
            | Self::Opaque(bytes) => bytes.len(),
            Self::Echo
            | Self::ReadIndex
            | Self::Barrier
            | Self::GetNodeInfo
            | Self::Change { .. } => 0,
            Self::Compare { .. } | Self::Repair | Self::Withdraw { .. } => 0,
            Self::Space | Self::Announce { .. } | Self::Voucher(_) | Self::Lease => 0,
            Self::ChangeCatalog { .. } | Self::Applied | Self::Settle | Self::KeyAges => 0,
            Self::WriteBatch { writes, .. } | Self::DatabaseWriteBatch { writes, .. } => {
                let bytes = |(request, _): &(Bytes, Key)| BATCH_ITEM_BYTES + request.len();
                writes.iter().map(bytes).sum()
            }
        }
    }

    /// Returns the database that a write is for, and the default one for any other request.
    pub(crate) fn binding(&self) -> Binding {
        match self {
            Self::DatabaseWrite { binding, .. } | Self::DatabaseWriteBatch { binding, .. } => {
                *binding
            }
            _ => Binding::default(),
        }
    }

    /// Returns whether the request may change the database or the cluster.
    pub(crate) fn may_change(&self) -> bool {
        match self {
            Self::Write { .. }
            | Self::WriteBatch { .. }
            | Self::DatabaseWrite { .. }
            | Self::DatabaseWriteBatch { .. }
            | Self::ChangeCatalog { .. }
            | Self::Change { .. }
            | Self::Opaque(_) => true,
            Self::Echo | Self::ReadIndex | Self::Barrier | Self::GetNodeInfo | Self::Repair => {
                false
            }
            Self::Compare { .. } | Self::Withdraw { .. } | Self::Space => false,
            Self::Announce { .. } | Self::Voucher(_) | Self::Lease => false,
            Self::Applied | Self::Settle | Self::KeyAges => false,
        }
    }

    /// Returns whether the request is cancelled when its caller stops waiting. A cluster change
    /// continues, and the caller can check its result later.
    pub(crate) fn is_cancellable(&self) -> bool {
        matches!(
            self,
            Self::Write { .. }
                | Self::WriteBatch { .. }
                | Self::DatabaseWrite { .. }
                | Self::DatabaseWriteBatch { .. }
                | Self::ReadIndex
                | Self::Barrier
                | Self::Opaque(_)
        )
    }
}

impl PeerResponse {
    /// Returns the approximate payload size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Written(Ok((bytes, ..))) | Self::Opaque(bytes) => bytes.len(),
            Self::BatchWritten(results) => {
                let replies = results.iter().flatten().map(|(reply, ..)| reply.len());
                BATCH_ITEM_BYTES * results.len() + replies.sum::<usize>()
            }
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::BootstrapConfig;
    use crate::state::keys::KeyKind;
    use crate::{ClusterId, DirectoryId, NodeId, Term, codec};
    use proptest::prelude::*;

    fn encode_request(message: PeerRequest) -> Vec<u8> {
        codec::encode(&RequestFrame {
            number: 9,
            request: message,
        })
        .to_vec()
    }

    fn encode_response(response: PeerResponse) -> Vec<u8> {
        codec::encode(&ResponseFrame {
            number: 9,
            response,
        })
        .to_vec()
    }

    fn node() -> NodeId {
        NodeId::new(7).unwrap()
    }

    fn peer() -> Peer {
        Peer {
            raft: "a:1".to_owned(),
            http: "b:2".to_owned(),
            directory: DirectoryId(8),
        }
    }

    /// Checks that the encoding is stable.
    #[test]
    fn request_encoding_is_stable() {
        let request = Bytes::from_static(b"ab");
        let opaque = PeerRequest::Opaque(request.clone());
        assert_eq!(encode_request(PeerRequest::Echo), b"\x01\x09\x00");
        assert_eq!(encode_request(PeerRequest::Lease), b"\x01\x09\x0e");
        assert_eq!(encode_request(PeerRequest::Applied), b"\x01\x09\x12");
        assert_eq!(encode_request(PeerRequest::Settle), b"\x01\x09\x13");
        assert_eq!(encode_request(PeerRequest::KeyAges), b"\x01\x09\x14");
        let ages = PeerResponse::KeyAges(vec![(Duration::new(2, 3), LogIndex(4))]);
        assert_eq!(encode_response(ages), b"\x01\x09\x11\x01\x02\x03\x04");
        let applied = encode_response(PeerResponse::Applied(None));
        assert_eq!(applied, b"\x01\x09\x10\x00");
        let rejection = encode_response(PeerResponse::Lease(None));
        assert_eq!(rejection, b"\x01\x09\x0e\x00");
        let write = |key| {
            encode_request(PeerRequest::Write {
                request: request.clone(),
                key,
                wait_ms: 1000,
            })
        };
        let key = Key {
            kind: KeyKind::Client,
            name: Bytes::from_static(b"k"),
            digest: 5,
            known: LogIndex(6),
            reply: None,
        };
        assert_eq!(
            write(key.clone()),
            b"\x01\x09\x01\x02ab\x00\x01k\x05\x06\x00\xfb\xe8\x03"
        );
        let of_gateway = Key {
            kind: KeyKind::Gateway,
            reply: Some(Bytes::from_static(b"r")),
            ..key
        };
        assert_eq!(
            write(of_gateway),
            b"\x01\x09\x01\x02ab\x01\x01k\x05\x06\x01\x01r\xfb\xe8\x03"
        );
        let compare = PeerRequest::Compare {
            index: LogIndex(4),
            checksum: 5,
        };
        assert_eq!(encode_request(compare), b"\x01\x09\x07\x04\x05");
        assert_eq!(encode_request(PeerRequest::Repair), b"\x01\x09\x08");
        let calls = vec![1, 2];
        assert_eq!(
            encode_request(PeerRequest::Withdraw { calls }),
            b"\x01\x09\x09\x02\x01\x02"
        );
        assert_eq!(encode_request(PeerRequest::Space), b"\x01\x09\x0a");
        assert_eq!(
            encode_request(PeerRequest::Announce { peer: peer() }),
            b"\x01\x09\x0b\x03a:1\x03b:2\x08"
        );
        let voucher = PeerRequest::Voucher(Credentials(request.clone()));
        assert_eq!(encode_request(voucher), b"\x01\x09\x0d\x02ab");
        assert_eq!(encode_request(PeerRequest::ReadIndex), b"\x01\x09\x02");
        assert_eq!(encode_request(PeerRequest::Barrier), b"\x01\x09\x03");
        assert_eq!(encode_request(opaque), b"\x01\x09\x04\x02ab");
        assert_eq!(encode_request(PeerRequest::GetNodeInfo), b"\x01\x09\x05");
        let change = |change| {
            encode_request(PeerRequest::Change {
                change,
                wait_ms: 5,
                hops: 255,
            })
        };
        let (node, peer) = (node(), peer());
        let join = ChangeRequest::Join {
            node,
            peer,
            voter: true,
        };
        assert_eq!(
            change(join),
            b"\x01\x09\x06\x00\x07\x03a:1\x03b:2\x08\x01\x05\xff"
        );
        let join = ChangeRequest::JoinWithCredentials {
            node,
            peer: self::peer(),
            voter: true,
            pass: Credentials(Bytes::from_static(b"ab")),
        };
        assert_eq!(
            change(join),
            b"\x01\x09\x06\x05\x07\x03a:1\x03b:2\x08\x01\x02ab\x05\xff"
        );
        assert_eq!(
            change(ChangeRequest::Remove { node }),
            b"\x01\x09\x06\x01\x07\x05\xff"
        );
        let to = Some(node);
        assert_eq!(
            change(ChangeRequest::Transfer { to }),
            b"\x01\x09\x06\x02\x01\x07\x05\xff"
        );
        let (from, to) = (Bytes::from_static(b"ab"), Bytes::from_static(b"c"));
        assert_eq!(
            change(ChangeRequest::Settings { from, to }),
            b"\x01\x09\x06\x03\x02ab\x01c\x05\xff"
        );
        let votes = true;
        assert_eq!(
            change(ChangeRequest::Vote { node, votes }),
            b"\x01\x09\x06\x04\x07\x01\x05\xff"
        );
    }

    /// Checks that the encoding is stable.
    #[test]
    fn response_encoding_is_stable() {
        let id = EntryId {
            term: Term(3),
            index: LogIndex(4),
        };
        let bytes = Bytes::from_static(b"ab");
        assert_eq!(encode_response(PeerResponse::Echo), b"\x01\x09\x00");
        assert_eq!(encode_response(PeerResponse::Overloaded), b"\x01\x09\x01");
        assert_eq!(
            encode_response(PeerResponse::TooLarge { bytes: 5 }),
            b"\x01\x09\x02\x05"
        );
        let met = PeerResponse::Announced(ElectionState {
            term: Term(3),
            votes_for: Some(node()),
            last: Some(id),
            follows: None,
            out_of_service: Some("x".to_owned()),
        });
        assert_eq!(
            encode_response(met),
            b"\x01\x09\x0c\x03\x01\x07\x01\x03\x04\x00\x01\x01x"
        );
        let written = PeerResponse::Written(Ok((bytes.clone(), id, true)));
        assert_eq!(
            encode_response(written),
            b"\x01\x09\x03\x00\x02ab\x03\x04\x01"
        );
        assert_eq!(
            encode_response(PeerResponse::Index(Ok(id))),
            b"\x01\x09\x04\x00\x03\x04"
        );
        assert_eq!(
            encode_response(PeerResponse::Opaque(bytes.clone())),
            b"\x01\x09\x05\x02ab"
        );
        let info = NodeInfo {
            node: node(),
            directory: DirectoryId(8),
            empty: true,
            cluster: ClusterId(9),
            settings: bytes.clone(),
            leader: Some(node()),
            members: [(node(), peer())].into(),
            members_at: Some(id),
            config: Some(BootstrapConfig {
                peer: peer(),
                mode: "m".to_owned(),
                settings: bytes,
                expect: Some(3),
                seen: [DirectoryId(8)].into(),
            }),
        };
        let expected =
            b"\x01\x09\x06\x07\x08\x01\x09\x02ab\x01\x07\x01\x07\x03a:1\x03b:2\x08\x01\x03\x04\
            \x01\x03a:1\x03b:2\x08\x01m\x02ab\x01\x03\x01\x08";
        assert_eq!(
            encode_response(PeerResponse::NodeInfo(Box::new(info))),
            expected
        );
        assert_eq!(
            encode_response(PeerResponse::Changed(Ok(()))),
            b"\x01\x09\x07\x00"
        );
        let report = ChecksumReport {
            checksum: Some(5),
            trusted: true,
            engine: 6,
        };
        assert_eq!(
            encode_response(PeerResponse::Compared(report)),
            b"\x01\x09\x08\x01\x05\x01\x06"
        );
        assert_eq!(
            encode_response(PeerResponse::Repair(Ok(()))),
            b"\x01\x09\x09\x00"
        );
        let rejected = PeerResponse::Repair(Err("x".to_owned()));
        assert_eq!(encode_response(rejected), b"\x01\x09\x09\x01\x01x");
        assert_eq!(encode_response(PeerResponse::Withdrawn), b"\x01\x09\x0a");
        let error_bytes = |error_bytes| encode_response(PeerResponse::Changed(Err(error_bytes)));
        let leader = None;
        assert_eq!(
            error_bytes(ChangeError::NotLeader { leader }),
            b"\x01\x09\x07\x01\x00\x00"
        );
        assert_eq!(
            error_bytes(ChangeError::rejected("x")),
            b"\x01\x09\x07\x01\x01\x01x"
        );
        let waited = Duration::new(5, 6);
        assert_eq!(
            error_bytes(ChangeError::Timeout { waited }),
            b"\x01\x09\x07\x01\x02\x05\x06"
        );
    }

    /// Checks that the error numbers are stable.
    #[test]
    fn error_encoding_is_stable() {
        let leader = Some(node());
        let waited = Duration::new(5, 6);
        let (what, cause) = ("x".to_owned(), "x".to_owned());
        let (bytes, limit_bytes) = (5, 6);
        let at = EntryId {
            term: Term(3),
            index: LogIndex(4),
        };
        let writes: [(WriteError, &[u8]); 14] = [
            (WriteError::NotLeader { leader }, b"\x00\x01\x07"),
            (WriteError::NotDone, b"\x01"),
            (WriteError::Overloaded, b"\x02"),
            (WriteError::Expired { waited }, b"\x03\x05\x06"),
            (WriteError::TooLarge { bytes, limit_bytes }, b"\x04\x05\x06"),
            (WriteError::DiskFull, b"\x05"),
            (WriteError::Conflict, b"\x06"),
            (WriteError::KeyExpired, b"\x07"),
            (WriteError::KeyReused, b"\x08"),
            (WriteError::ReplyNotKept { at }, b"\x09\x03\x04"),
            (WriteError::Unknown { cause }, b"\x0a\x01x"),
            (WriteError::Stopped, b"\x0b"),
            (WriteError::Unsupported { what: what.clone() }, b"\x0c\x01x"),
            (WriteError::Failed { what: what.clone() }, b"\x0d\x01x"),
        ];
        for (error, expected) in writes {
            let bytes = encode_response(PeerResponse::Written(Err(error)));
            assert_eq!(bytes, [b"\x01\x09\x03\x01", expected].concat());
        }
        let (ours, theirs) = (ClusterId(5), ClusterId(6));
        let reads: [(ReadError, &[u8]); 8] = [
            (ReadError::NotLeader { leader }, b"\x00\x01\x07"),
            (ReadError::Stale, b"\x01"),
            (ReadError::Timeout { waited }, b"\x02\x05\x06"),
            (ReadError::OtherCluster { ours, theirs }, b"\x03\x05\x06"),
            (ReadError::Quarantined, b"\x04"),
            (ReadError::Overloaded, b"\x05"),
            (ReadError::Failed { what }, b"\x06\x01x"),
            (ReadError::Stopped, b"\x07"),
        ];
        for (error, expected) in reads {
            let bytes = encode_response(PeerResponse::Index(Err(error)));
            assert_eq!(bytes, [b"\x01\x09\x04\x01", expected].concat());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn arbitrary_frames_do_not_panic(
            mut bytes in proptest::collection::vec(any::<u8>(), 1..200),
        ) {
            bytes[0] = codec::FORMAT;
            let _call = codec::decode::<RequestFrame>(&bytes);
            let _response = codec::decode::<ResponseFrame>(&bytes);
        }

        #[test]
        fn write_request_round_trips(
            request in proptest::collection::vec(any::<u8>(), 0..300),
            wait_ms: u64,
        ) {
            let key = Key::of_gateway((1, 2, wait_ms), &request, LogIndex(3));
            let message =
                PeerRequest::Write { request: request.clone().into(), key: key.clone(), wait_ms };
            let frame = codec::encode(&RequestFrame { number: 9, request: message });
            let call = codec::decode::<RequestFrame>(&frame).unwrap();
            prop_assert_eq!(call.number, 9);
            let is_same = matches!(
                call.request,
                PeerRequest::Write { request: r, key: k, wait_ms: w }
                    if r == request && w == wait_ms && k == key
            );
            prop_assert!(is_same);
        }
    }
}
