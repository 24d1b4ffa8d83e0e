//! Requests between nodes outside of Raft: forwarded queries, sessions, loads, backup status,
//! address lookups and change events.
//!
//! `core` carries these messages as opaque bytes on its client lane. Each consists of a format byte
//! and bincode's variable-length encoding, and decoding is bounded.

use super::changes_calls::{ChangesCall, ChangesResult};
use super::monitor_calls::{MonitorCall, MonitorResponse, RoleOffer};
use super::rewind_calls::{RewindFailure, RewindResult};
use super::singleton_calls::{SingletonCall, SingletonResult};
use super::writer_calls::{WriterCall, WriterResult};
use crate::machine::Member;
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sqlrep_core::{
    Binding, EntryId, Lane, LogIndex, NodeId, PeerError, ReadBound, ReadError, ReadLevel,
    WriteError,
};
use sqlrep_service::{
    BackupStatus, CallNumber, CommitName, Committed, SessionError, SessionId, SessionOptions,
    WriterWait,
};
use sqlrep_sql::{Reply, Request};
use sqlrep_state_machine::codec;
use std::time::Duration;

/// A request to another node.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Runs a query on the leader.
    Query {
        request: Request,
        level: ReadLevel,
        bound: ReadBound,
        run_max: Option<Duration>,
    },
    /// Requests the node's HTTP address and release.
    Describe,
    /// Calls a session that runs on the receiving node.
    Session {
        session: SessionId,
        call: SessionCall,
    },
    Open {
        options: SessionOptions,
    },
    /// Performs one step of a database load on the leader.
    Load(LoadStep),
    /// Waits on the leader until the backup contains `index`, and returns the backup status.
    BackedUp {
        index: LogIndex,
        urgent: bool,
        wait_max: Duration,
    },
    /// Requests the dqlite address. Only release 0.1.7 sends it.
    LegacyAddress,
    /// Requests the address at which the node serves clients of `protocol`.
    Address {
        protocol: String,
    },
    /// Like [`Open`](Self::Open), for a session that waits for the writer as `wait` specifies.
    OpenWriter {
        options: SessionOptions,
        wait: WriterWait,
    },
    /// Compacts the database on the leader. `wait_max` limits the wait for the writer.
    Compact {
        wait_max: Duration,
    },
    /// Obtains the leader's writer for a client of a mount, or commits that client's pages.
    Writer(WriterCall),
    /// Fetches change events, or exchanges the position of the webhook.
    Changes(ChangesCall),
    /// Asks whether a client of a mount has the writer, and will reclaim it from a new leader.
    HasWriter,
    /// Lists or cancels the receiver's statements, or requests its statistics or problems.
    Monitor(MonitorCall),
    /// Asks whether the receiver could be a voter.
    Role,
    /// An encoded request that [concerns a database](Self::concerns_database), for a further one.
    InDatabase {
        binding: Binding,
        request: Bytes,
    },
    /// Like [`Session`](Self::Session), for a session of a named database.
    SessionIn {
        database: sqlrep_core::DatabaseId,
        session: SessionId,
        call: SessionCall,
    },
    /// Replaces the database with a transaction of its backup, while the leader pauses writes.
    Rewind {
        txid: u64,
        wait_max: Duration,
    },
    /// Starts, renews or ends the lease of a singleton on the leader.
    Singleton(SingletonCall),
    /// Requests the free space of the data directory, before a large commit of a mount.
    FreeBytes,
}

impl PeerRequest {
    /// Returns the function that turns a failure to open the database into a response, or `None` if
    /// this request has the same meaning for every database.
    pub fn concerns_database(&self) -> Option<fn(ReadError) -> PeerResponse> {
        match self {
            Self::Query { .. } => Some(|error| PeerResponse::Query(Err(error))),
            Self::Open { .. } | Self::OpenWriter { .. } => {
                Some(|error| PeerResponse::Session(Err(unopened(error).into())))
            }
            Self::Load(_) | Self::Compact { .. } => {
                Some(|error| PeerResponse::Loaded(Err(unopened(error))))
            }
            Self::Rewind { .. } => {
                Some(|error| PeerResponse::Rewound(Err(RewindFailure::Failed(error.to_string()))))
            }
            // A hold knows its database from then on.
            Self::Writer(
                WriterCall::Reserve { .. }
                | WriterCall::Reclaim { .. }
                | WriterCall::CommitChain { next: Some(_), .. },
            ) => Some(|error| PeerResponse::Writer(Err(unopened(error)))),
            _ => None,
        }
    }

    /// Encodes this request for the database of `member`.
    fn encode_for(&self, member: &Member) -> Bytes {
        let (binding, request) = (member.binding(), encode(self));
        match binding != Binding::default() && self.concerns_database().is_some() {
            true => encode(&Self::InDatabase { binding, request }),
            false => request,
        }
    }
}

/// Returns the outcome of a write whose database couldn't be opened.
pub fn unopened(error: ReadError) -> WriteError {
    match error {
        ReadError::Unbound => WriteError::Unbound,
        ReadError::Overloaded => WriteError::Overloaded,
        ReadError::Stopped => WriteError::Stopped,
        ReadError::NotLeader { leader } => WriteError::NotLeader { leader },
        ReadError::Quarantined => WriteError::NotLeader { leader: None },
        other => WriteError::Failed {
            what: other.to_string(),
        },
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum PeerResponse {
    Query(Result<(Reply, Option<EntryId>), ReadError>),
    Describe(Description),
    /// The node could not decode or serve the request.
    Rejected(String),
    Session(Result<SessionResponse, SessionError>),
    Loaded(StepResult),
    BackedUp(BackupStatus),
    /// The response to both [`PeerRequest::LegacyAddress`] and [`PeerRequest::Address`].
    Address(Option<String>),
    Writer(WriterResult),
    Changes(ChangesResult),
    HasWriter(bool),
    Monitor(MonitorResponse),
    Role(RoleOffer),
    Rewound(RewindResult),
    Singleton(SingletonResult),
    FreeBytes(Option<u64>),
}

/// A call to a session on another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SessionCall {
    Run(Request),
    Commit,
    Rollback,
    RunOnce(CallNumber, Request),
    CommitOnce,
    CommitNamed(CommitName),
}

/// The response to a session call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum SessionResponse {
    Ran(Reply),
    Committed(Committed),
    RolledBack,
    Opened(SessionId),
}

/// A step of a load, as sent to the leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum LoadStep {
    Part {
        load: u64,
        part: u32,
        chunks: Vec<Bytes>,
        base: Option<u64>,
    },
    End {
        load: u64,
        parts: u32,
    },
}

impl LoadStep {
    pub const fn is_last(&self) -> bool {
        matches!(self, Self::End { .. })
    }
}

/// The result of a step. For the last step, it contains the entry that replaced the database.
pub type StepResult = Result<Option<EntryId>, WriteError>;

/// A node's HTTP address and release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub http_address: String,
    pub release: String,
}

/// The response to every request while a node is starting or stopping. This text must not change,
/// because nodes of all releases match on it.
pub const NOT_SERVING: &str = "the node is starting or stopping";

/// Sends a request to a member and decodes the response.
pub async fn call(
    member: &Member,
    node: NodeId,
    request: &PeerRequest,
    wait_max: Duration,
) -> Result<PeerResponse, PeerError> {
    let response = member
        .call_peer(node, request.encode_for(member), wait_max)
        .await?;
    decode_response(node, &response)
}

/// Like [`call`], for a request that only the leader can serve. See [`Member::call_leader`].
pub async fn call_leader(
    member: &Member,
    leader: NodeId,
    request: &PeerRequest,
    wait_max: Duration,
) -> Result<PeerResponse, PeerError> {
    let response = member.call_leader(leader, request.encode_for(member), wait_max);
    decode_response(leader, &response.await?)
}

/// Decodes a response. A node that is starting or stopping did not execute the request, so it
/// counts as unreachable.
pub fn decode_response(node: NodeId, response: &[u8]) -> Result<PeerResponse, PeerError> {
    match decode(response) {
        Ok(PeerResponse::Rejected(cause)) if cause == NOT_SERVING => {
            Err(PeerError::Unreachable { node, cause })
        }
        Ok(response) => Ok(response),
        Err(what) => {
            tracing::warn!(%node, %what, "failed to decode a peer's response");
            Err(PeerError::Mismatch { node })
        }
    }
}

pub fn encode<T: Serialize>(value: &T) -> Bytes {
    codec::encode(value)
}

/// Decodes a message. The error describes why it is invalid.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    codec::decode::<_, { Lane::Client.frame_bytes_max() }>(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_core::{ClusterId, LogIndex, WriteError};
    use sqlrep_service::{CallNumber, Committed, End};
    use sqlrep_sql::{Begin, SqlError};

    #[test]
    fn request_and_response_round_trip() {
        let request = PeerRequest::Query {
            request: Request::query("SELECT 1"),
            level: ReadLevel::Weak,
            bound: ReadBound::default(),
            run_max: Some(Duration::from_secs(1)),
        };
        assert_eq!(decode::<PeerRequest>(&encode(&request)), Ok(request));
        let response = PeerResponse::Query(Err(ReadError::Stale));
        assert_eq!(decode::<PeerResponse>(&encode(&response)), Ok(response));
        assert!(
            decode::<PeerRequest>(&[2, 1])
                .unwrap_err()
                .contains("format 2")
        );
    }

    /// Checks that the encoding of peer requests and responses is stable.
    #[test]
    fn encoding_is_stable() {
        let levels = [
            ReadLevel::None,
            ReadLevel::Weak,
            ReadLevel::Linearizable,
            ReadLevel::Strong,
            ReadLevel::Auto,
        ];
        for (number, level) in (0..).zip(levels) {
            let bound = ReadBound {
                freshness: Some(Duration::new(1, 2)),
                freshness_strict: true,
                at_least: Some((ClusterId(3), LogIndex(4))),
                wait_max: None,
            };
            let request = PeerRequest::Query {
                request: Request::default(),
                level,
                bound,
                run_max: Some(Duration::new(5, 6)),
            };
            let expected = [1, 0, 0, 0, 0, 0, 0, number, 1, 1, 2, 1, 1, 3, 4, 0, 1, 5, 6];
            assert_eq!(encode(&request)[..], expected);
        }
        assert_eq!(encode(&PeerRequest::Describe)[..], [1, 1]);
        assert_eq!(encode(&PeerRequest::HasWriter)[..], [1, 12]);
        assert_eq!(encode(&PeerResponse::HasWriter(true))[..], [1, 9, 1]);
        assert_eq!(encode(&PeerRequest::FreeBytes)[..], [1, 19]);
        assert_eq!(encode(&PeerResponse::FreeBytes(Some(7)))[..], [1, 14, 1, 7]);
        let backed_up = PeerRequest::BackedUp {
            index: LogIndex(5),
            urgent: true,
            wait_max: Duration::new(6, 7),
        };
        assert_eq!(encode(&backed_up)[..], [1, 5, 5, 1, 6, 7]);
        let response = PeerResponse::BackedUp(BackupStatus {
            place: "x".to_owned(),
            index: Some(LogIndex(5)),
            ..BackupStatus::default()
        });
        let expected = [1, 5, 1, b'x', 1, 5, 0, 0, 0, 0, 0];
        assert_eq!(encode(&response)[..], expected);
        assert_eq!(encode(&PeerRequest::LegacyAddress)[..], [1, 6]);
        let wait_max = Duration::new(6, 7);
        assert_eq!(encode(&PeerRequest::Compact { wait_max })[..], [1, 9, 6, 7]);
        let protocol = "pg".to_owned();
        assert_eq!(
            encode(&PeerRequest::Address { protocol })[..],
            *b"\x01\x07\x02pg"
        );
        let response = PeerResponse::Address(Some("a:1".to_owned()));
        assert_eq!(encode(&response)[..], *b"\x01\x06\x01\x03a:1");
        let session = SessionId::new(NodeId::new(2).unwrap(), 3);
        for (call, expected) in [
            (
                SessionCall::Run(Request::default()),
                &[1, 2, 2, 3, 0, 0, 0, 0, 0, 0][..],
            ),
            (SessionCall::Commit, &[1, 2, 2, 3, 1]),
            (SessionCall::Rollback, &[1, 2, 2, 3, 2]),
            (
                SessionCall::RunOnce(CallNumber { turn: 4, call: 5 }, Request::default()),
                &[1, 2, 2, 3, 3, 4, 5, 0, 0, 0, 0, 0],
            ),
            (SessionCall::CommitOnce, &[1, 2, 2, 3, 4]),
        ] {
            assert_eq!(
                encode(&PeerRequest::Session { session, call })[..],
                *expected
            );
        }
        let begins = [Begin::Deferred, Begin::Immediate, Begin::Read];
        for (number, begin) in (0..).zip(begins) {
            let options = SessionOptions {
                idle_max: Duration::new(5, 6),
                total_max: Duration::new(7, 8),
                ..SessionOptions::new(begin)
            };
            let expected = [1, 3, number, 2, 0, 0, 0, 0, 5, 6, 7, 8];
            let wait = WriterWait::new(Duration::new(9, 10), "x");
            let open_writer = PeerRequest::OpenWriter {
                options: options.clone(),
                wait,
            };
            assert_eq!(
                encode(&open_writer)[..],
                [&[1, 8], &expected[2..], b"\x09\x0a\x01x\x00"].concat()
            );
            assert_eq!(encode(&PeerRequest::Open { options })[..], expected);
        }
        let at = LogIndex(5);
        let committed = SessionResponse::Committed(Committed { at, wrote: true });
        for (session_response, expected) in [
            (
                Ok(SessionResponse::Ran(Reply::default())),
                &[1, 3, 0, 0, 0][..],
            ),
            (Ok(committed), &[1, 3, 0, 1, 5, 1]),
            (Ok(SessionResponse::RolledBack), &[1, 3, 0, 2]),
            (Ok(SessionResponse::Opened(session)), &[1, 3, 0, 3, 2, 3]),
        ] {
            assert_eq!(
                encode(&PeerResponse::Session(session_response))[..],
                *expected
            );
        }
        let text = || "x".to_owned();
        let conflict = WriteError::Conflict;
        let errors = [
            (SessionError::NotFound, &b"\x00"[..]),
            (SessionError::Ended(End::RolledBack), b"\x01\x00"),
            (
                SessionError::Ended(End::Committed(Some(at))),
                b"\x01\x01\x01\x05",
            ),
            (SessionError::Ended(End::Idle), b"\x01\x02"),
            (SessionError::Ended(End::Total), b"\x01\x03"),
            (SessionError::Ended(End::LeaderChanged), b"\x01\x04"),
            (SessionError::Ended(End::NodeStopped), b"\x01\x05"),
            (SessionError::Ended(End::Statement), b"\x01\x06"),
            (SessionError::Ended(End::Failed(text())), b"\x01\x07\x01x"),
            (
                SessionError::Ended(End::Rejected(conflict)),
                b"\x01\x08\x06",
            ),
            (SessionError::Ended(End::Unknown(text())), b"\x01\x09\x01x"),
            (SessionError::ReadOnly, b"\x02"),
            (
                SessionError::Open(SqlError {
                    code: 1,
                    message: text(),
                }),
                b"\x03\x02\x01x",
            ),
            (SessionError::Full { limit: 4 }, b"\x04\x04"),
            (
                SessionError::TooLong {
                    what: text(),
                    limit: 6,
                },
                b"\x05\x01x\x06",
            ),
            (SessionError::Unreachable(text()), b"\x06\x01x"),
            (SessionError::Write(WriteError::NotDone), b"\x07\x01"),
            (SessionError::Read(ReadError::Stale), b"\x08\x01"),
            (SessionError::Outdated, b"\x09"),
            (SessionError::ReplyNotKept, b"\x0a"),
        ];
        for (error, expected) in errors {
            let bytes = [&[1, 3, 1], expected].concat();
            assert_eq!(encode(&PeerResponse::Session(Err(error)))[..], bytes);
        }
        let replied = PeerResponse::Query(Ok((Reply::default(), None)));
        assert_eq!(encode(&replied)[..], [1, 0, 0, 0, 0]);
        assert_eq!(
            encode(&PeerResponse::Query(Err(ReadError::Stale)))[..],
            [1, 0, 1, 1]
        );
        let description = Description {
            http_address: "a:1".to_owned(),
            release: "0".to_owned(),
        };
        assert_eq!(
            encode(&PeerResponse::Describe(description))[..],
            *b"\x01\x01\x03a:1\x010"
        );
        assert_eq!(
            encode(&PeerResponse::Rejected("x".to_owned()))[..],
            *b"\x01\x02\x01x"
        );
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            let mut framed = vec![1];
            framed.extend(bytes);
            let read = decode::<PeerRequest>(&framed).is_ok() || decode::<PeerResponse>(&framed).is_ok();
            prop_assert!(!read || framed.len() > 1);
        }
    }
}
