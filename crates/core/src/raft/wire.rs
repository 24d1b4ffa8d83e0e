//! The Raft messages between members. They use this crate's own types, so an openraft upgrade does
//! not change the wire format.
//!
//! | lane | request | response |
//! | --- | --- | --- |
//! | append | [`AppendRequest`], pipelined | [`AppendResponse`], until the first rejection |
//! | control | [`ControlRequest`] | [`ControlResponse`], one at a time |
//! | snapshot | [`SnapshotFrame`]: header, chunks, end | [`SnapshotProgress`] |
//!
//! Invariant 1: the entries of an [`AppendRequest`] are consecutive and directly follow `previous`.
//! This is checked on receipt, because openraft assumes it.

use super::{LogId, Membership, RaftEntry, RaftVote, TypeConfig, entry_id, log_id, node_id};
use super::{vote_in, vote_out};
use crate::codec::{self, CodecError};
use crate::raft::lease::Lease;
use crate::state::{Frontier, Members};
use crate::{Entry, EntryId, LogIndex, NodeId, Payload, Peer, Vote};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

impl Members {
    pub(crate) fn out(members: &openraft::Membership<u64, Peer>) -> Self {
        let ids = |set: &BTreeSet<u64>| set.iter().copied().map(node_id).collect();
        Self {
            voters: members.get_joint_config().iter().map(ids).collect(),
            peers: members
                .nodes()
                .map(|(id, peer)| (node_id(*id), peer.clone()))
                .collect(),
        }
    }

    pub(crate) fn into_raft(self) -> Result<openraft::Membership<u64, Peer>, CodecError> {
        let ids = |set: BTreeSet<NodeId>| set.into_iter().map(NodeId::get).collect();
        let voters: Vec<BTreeSet<u64>> = self.voters.into_iter().map(ids).collect();
        let peers: BTreeMap<u64, Peer> = self
            .peers
            .into_iter()
            .map(|(id, peer)| (id.get(), peer))
            .collect();
        openraft::Membership::new(voters, peers)
            .map_err(|error| CodecError::Meaning(format!("invalid membership: {error}")))
    }
}

pub(super) fn stored(at: Option<EntryId>, members: Members) -> Result<Membership, CodecError> {
    Ok(Membership::new(at.map(log_id), members.into_raft()?))
}

pub(super) fn entry_out(entry: RaftEntry) -> Entry {
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(command) => Payload::Command(command.0),
        EntryPayload::Membership(members) => {
            Payload::Membership(codec::encode(&Members::out(&members)))
        }
    };
    Entry {
        id: entry_id(&entry.log_id),
        payload,
    }
}

pub(super) fn entry_in(entry: Entry) -> Result<RaftEntry, CodecError> {
    let payload = match entry.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Command(bytes) => EntryPayload::Normal(super::Command(bytes)),
        Payload::Membership(bytes) => {
            EntryPayload::Membership(codec::decode::<Members>(&bytes)?.into_raft()?)
        }
    };
    Ok(RaftEntry {
        log_id: log_id(entry.id),
        payload,
    })
}

/// AppendEntries (Raft, figure 2). Without entries, it is a heartbeat or a commit notification.
#[derive(Serialize, Deserialize)]
pub(super) struct AppendRequest {
    pub vote: Vote,
    pub previous: Option<EntryId>,
    pub entries: Vec<Entry>,
    pub committed: Option<EntryId>,
}

impl AppendRequest {
    /// Converts a request for sending, once this node's own reads wait for its commit position.
    pub(super) async fn out(
        request: AppendEntriesRequest<TypeConfig>,
        lease: &Lease,
        frontier: &Frontier,
    ) -> Self {
        let committed = request.leader_commit.as_ref().map(entry_id);
        // A follower would apply this term's entries up to a commit position of a later term. Only
        // the order of two reads in openraft excludes that on a runtime with several threads.
        let committed = committed.filter(|id| id.term <= vote_out(&request.vote).term);
        lease.record_commit(committed);
        frontier.raise(committed).await;
        Self {
            vote: vote_out(&request.vote),
            previous: request.prev_log_id.as_ref().map(entry_id),
            entries: request.entries.into_iter().map(entry_out).collect(),
            committed,
        }
    }

    pub(super) fn into_raft(self) -> Result<AppendEntriesRequest<TypeConfig>, CodecError> {
        self.check()?;
        Ok(AppendEntriesRequest {
            vote: vote_in(self.vote)?,
            prev_log_id: self.previous.map(log_id),
            entries: self
                .entries
                .into_iter()
                .map(entry_in)
                .collect::<Result<_, _>>()?,
            leader_commit: self.committed.map(log_id),
        })
    }

    /// Checks invariant 1.
    fn check(&self) -> Result<(), CodecError> {
        let mut next = self.previous.map_or(LogIndex(0), |id| id.index.next());
        let mut term = self.previous.map(|id| id.term);
        for Entry { id, .. } in &self.entries {
            if id.index != next || Some(id.term) < term || id.term > self.vote.term {
                let leader = self.vote.term;
                return Err(CodecError::Meaning(format!(
                    "unexpected entry {id}: expected index {next} from a leader of term {leader}"
                )));
            }
            (next, term) = (id.index.next(), Some(id.term));
        }
        Ok(())
    }
}

/// The response to an [`AppendRequest`] on the append lane.
#[derive(Serialize, Deserialize)]
pub(super) enum AppendResponse {
    /// The follower's log is durable and matches the leader's up to this entry.
    Matching(Option<EntryId>),
    /// The follower does not have this entry, so the leader must retry from an earlier one.
    Conflict(EntryId),
    /// The follower has seen a newer term.
    HigherVote(Vote),
}

impl AppendResponse {
    pub(super) fn out(result: &AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(id) => Self::Matching(id.as_ref().map(entry_id)),
            Err(AppendError::Conflict {
                log_id: id,
                hint: _,
            }) => Self::Conflict(entry_id(id)),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote_out(vote)),
        }
    }

    pub(super) fn into_raft(self) -> Result<AppendResult<TypeConfig>, CodecError> {
        Ok(match self {
            Self::Matching(id) => Ok(id.map(log_id)),
            Self::Conflict(id) => Err(conflict(id)),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote_in(vote)?)),
        })
    }
}

/// Returns the rejection of a request that follows the entry `missing`. The wire format has no hint
/// about the follower's log, so the leader searches for the last common entry.
fn conflict(missing: EntryId) -> AppendError<TypeConfig> {
    AppendError::Conflict {
        log_id: log_id(missing),
        hint: None,
    }
}

/// A RequestVote message, for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
pub(super) struct Ballot {
    pub vote: Vote,
    pub last: Option<EntryId>,
    pub transfer: bool,
}

impl Ballot {
    pub(super) fn out(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: vote_out(&request.vote),
            last: request.last_log_id.as_ref().map(entry_id),
            transfer: request.leadership_transfer_from.is_some(),
        }
    }

    /// Converts the request without its `transfer` flag, for which openraft needs a leader's vote.
    pub(super) fn into_raft(self) -> Result<VoteRequest<TypeConfig>, CodecError> {
        Ok(VoteRequest::new(vote_in(self.vote)?, self.last.map(log_id)))
    }
}

/// A request on the control lane.
#[derive(Serialize, Deserialize)]
pub(super) enum ControlRequest {
    Heartbeat(AppendRequest),
    Vote(Ballot),
    PreVote(Ballot),
    Transfer {
        from: Vote,
        to: NodeId,
        last: Option<EntryId>,
    },
}

impl ControlRequest {
    /// Converts a transfer request for sending. The lease is revoked first, so that it cannot
    /// outlive the transfer.
    pub(super) fn transfer(request: &TransferLeaderRequest<TypeConfig>, lease: &Lease) -> Self {
        let from = vote_out(request.from_leader());
        lease.record_transfer(from.term);
        Self::Transfer {
            from,
            to: node_id(*request.to_node_id()),
            last: request.last_log_id().map(entry_id),
        }
    }
}

/// A response on the control lane.
#[derive(Serialize, Deserialize)]
pub(super) enum ControlResponse {
    Heartbeat(HeartbeatResponse),
    Vote {
        vote: Vote,
        granted: bool,
        last: Option<EntryId>,
    },
    Transfer(Result<(), TransferRejection>),
}

/// The response to an append request on the control lane.
#[derive(Serialize, Deserialize)]
pub(super) enum HeartbeatResponse {
    Success,
    /// No release sends this variant. It keeps the numbers of the later ones.
    Partial(Option<EntryId>),
    Conflict,
    HigherVote(Vote),
}

impl HeartbeatResponse {
    pub(super) fn out(response: &AppendResult<TypeConfig>) -> Self {
        match response {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote_out(vote)),
        }
    }

    /// Converts the response to a heartbeat that named the entry `previous`.
    pub(super) fn into_raft(
        self,
        previous: Option<EntryId>,
    ) -> Result<AppendResult<TypeConfig>, CodecError> {
        let impossible = || CodecError::Meaning("conflict with an empty log prefix".to_owned());
        Ok(match self {
            Self::Success => Ok(previous.map(log_id)),
            Self::Partial(id) => Ok(id.map(log_id)),
            Self::Conflict => Err(conflict(previous.ok_or_else(impossible)?)),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote_in(vote)?)),
        })
    }
}

/// The reason why the target of a leadership transfer rejected it.
#[derive(Serialize, Deserialize)]
pub(super) enum TransferRejection {
    VoteChanged {
        expected: Vote,
        actual: Vote,
    },
    NotFlushed {
        expected: Option<EntryId>,
        actual: Option<EntryId>,
    },
}

pub(super) fn transfer_out(response: &TransferLeaderResponse<TypeConfig>) -> ControlResponse {
    ControlResponse::Transfer(match response {
        Ok(()) => Ok(()),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            Err(TransferRejection::VoteChanged {
                expected: vote_out(expected),
                actual: vote_out(actual),
            })
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            Err(TransferRejection::NotFlushed {
                expected: expected.as_ref().map(entry_id),
                actual: actual.as_ref().map(entry_id),
            })
        }
    })
}

pub(super) fn transfer_in(
    response: Result<(), TransferRejection>,
) -> Result<TransferLeaderResponse<TypeConfig>, CodecError> {
    Ok(match response {
        Ok(()) => Ok(()),
        Err(TransferRejection::VoteChanged { expected, actual }) => {
            Err(TransferLeaderError::VoteChanged {
                expected: vote_in(expected)?,
                actual: vote_in(actual)?,
            })
        }
        Err(TransferRejection::NotFlushed { expected, actual }) => {
            Err(TransferLeaderError::LogNotFlushed {
                expected: expected.map(log_id),
                actual: actual.map(log_id),
            })
        }
    })
}

/// Converts a vote response for sending, and revokes the leases of earlier terms. The vote counts
/// as cast regardless of `granted`.
pub(super) fn ballot_out(response: &VoteResponse<TypeConfig>, lease: &Lease) -> ControlResponse {
    let vote = vote_out(&response.vote);
    lease.record_vote(vote.term);
    ControlResponse::Vote {
        vote,
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(entry_id),
    }
}

pub(super) fn ballot_in(
    vote: Vote,
    granted: bool,
    last: Option<EntryId>,
) -> Result<VoteResponse<TypeConfig>, CodecError> {
    Ok(VoteResponse::new(vote_in(vote)?, last.map(log_id), granted))
}

/// Identifies one pinned state during a transfer. It is random, so that chunks of another transfer
/// are never appended to a partially received snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotName(pub u64);

/// A frame of a snapshot transfer, sent to the follower.
#[derive(Serialize, Deserialize)]
pub(super) enum SnapshotFrame {
    /// The sender's vote and the position of the snapshot.
    Header {
        vote: Vote,
        name: SnapshotName,
        id: EntryId,
        side: Bytes,
    },
    Chunk(Bytes),
    /// All chunks have been sent.
    End,
    /// The header of a repair, which replaces a quarantined state without involving Raft (safety
    /// rule 16: repair below Raft).
    Repair {
        name: SnapshotName,
        id: EntryId,
        side: Bytes,
    },
}

/// A response from the receiver of a snapshot.
#[derive(Serialize, Deserialize)]
pub(super) enum SnapshotProgress {
    /// Number of bytes received so far. It is repeated as a keepalive during verification and
    /// installation.
    Bytes(u64),
    /// The snapshot was installed, or was rejected because of this newer vote.
    Done(Vote),
    /// The transfer failed. The message is for the leader's log.
    Failed(String),
    /// The repair has replaced the state.
    Repaired,
    /// The response to the header: the number of chunks kept from an interrupted transfer. The
    /// sender resumes after them.
    From(u64),
    /// Describes data that the receiver already has, in the state machine's format. It is sent
    /// after `From` and then as needed. Empty bytes mean that there will be no more offers.
    Offer(Bytes),
}

/// Converts the sender's vote from openraft's type.
pub(super) fn leader_vote(vote: &RaftVote) -> Vote {
    vote_out(vote)
}

/// Returns whether a snapshot at `id` is consistent with the sender's vote and this node's commit
/// position.
pub(super) fn snapshot_fits(vote: &Vote, id: EntryId, committed: Option<&LogId>) -> bool {
    let newer = committed.is_none_or(|committed| {
        let committed = entry_id(committed);
        id <= committed || id.index > committed.index
    });
    id.term <= vote.term && newer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DirectoryId, Term};

    const VOTE: &[u8] = b"\x03\x01\x01\x01";

    fn id(term: u64, index: u64) -> EntryId {
        EntryId {
            term: Term(term),
            index: LogIndex(index),
        }
    }

    fn vote() -> Vote {
        Vote {
            term: Term(3),
            node: NodeId::new(1),
            committed: true,
        }
    }

    fn append(entries: Vec<Entry>) -> AppendRequest {
        AppendRequest {
            vote: vote(),
            previous: Some(id(2, 4)),
            entries,
            committed: None,
        }
    }

    /// Asserts that `value` is encoded as the format byte followed by `expected`.
    #[track_caller]
    fn is(value: &impl Serialize, expected: &[&[u8]]) {
        assert_eq!(
            codec::encode(value)[..],
            [&[1][..], &expected.concat()].concat()
        );
    }

    /// Rule 42: a message that affects the lease is recorded before it can be sent.
    #[tokio::test]
    async fn outgoing_messages_are_recorded_in_the_lease() {
        let lease = Lease::default();
        let raft = |vote| vote_in(vote).unwrap();
        let append = AppendEntriesRequest {
            vote: raft(vote()),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: Some(log_id(id(2, 4))),
        };
        let before = lease.announced_end();
        let frontier = Frontier::default();
        AppendRequest::out(append, &lease, &frontier).await;
        assert_eq!(frontier.entry(), Some(id(2, 4)));
        assert_eq!((before, lease.announced_end()), (0, 5));
        let (before, term) = (Term(vote().term.0 - 1), vote().term);
        let ended = || (lease.is_revoked(before), lease.is_revoked(term));
        assert_eq!(ended(), (false, false));
        ballot_out(&VoteResponse::new(raft(vote()), None, false), &lease);
        assert_eq!(ended(), (true, false));
        ControlRequest::transfer(&TransferLeaderRequest::new(raft(vote()), 9, None), &lease);
        assert_eq!(ended(), (true, true));
    }

    /// Checks that the encoding is stable.
    #[test]
    fn membership_encoding_is_stable() {
        let peer = Peer {
            raft: "a:1".to_owned(),
            http: "b:22".to_owned(),
            directory: DirectoryId(300),
        };
        let members = |node, peer| Members {
            voters: vec![[1, 2].map(node_id).into()],
            peers: BTreeMap::from([(node, peer)]),
        };
        is(
            &members(node_id(1), peer.clone()),
            &[b"\x01\x02\x01\x02\x01\x01\x03a:1\x04b:22\xfb\x2c\x01"],
        );
        let named = NodeId::named("db 0").unwrap();
        is(
            &members(named, peer.with_node_name(named)),
            &[b"\x01\x02\x01\x02\x01\xfc\xde\x30\x0b\x02\x03a:1\x0bdb%200@b:22\xfb\x2c\x01"],
        );
    }

    /// Checks that the encoding is stable.
    #[test]
    fn append_lane_encoding_is_stable() {
        let payloads = [
            Payload::Blank,
            Payload::Command(Bytes::from_static(b"ab")),
            Payload::Membership(Bytes::from_static(b"m")),
        ];
        let entry = |(index, payload)| Entry {
            id: id(3, index),
            payload,
        };
        let entries: Vec<Entry> = (5..).zip(payloads).map(entry).collect();
        let bytes = b"\x01\x02\x04\x03\x03\x05\x00\x03\x06\x01\x02ab\x03\x07\x02\x01m\x00";
        is(&append(entries), &[VOTE, bytes]);
        is(
            &AppendResponse::Matching(Some(id(3, 7))),
            &[b"\x00\x01\x03\x07"],
        );
        is(&AppendResponse::Conflict(id(2, 4)), &[b"\x01\x02\x04"]);
        is(&AppendResponse::HigherVote(vote()), &[b"\x02", VOTE]);
    }

    /// Checks that the encoding is stable.
    #[test]
    fn control_lane_encoding_is_stable() {
        let ballot = || Ballot {
            vote: vote(),
            last: Some(id(2, 4)),
            transfer: true,
        };
        let last = Some(id(2, 4));
        is(
            &ControlRequest::Heartbeat(append(Vec::new())),
            &[b"\x00", VOTE, b"\x01\x02\x04\x00\x00"],
        );
        is(
            &ControlRequest::Vote(ballot()),
            &[b"\x01", VOTE, b"\x01\x02\x04\x01"],
        );
        is(
            &ControlRequest::PreVote(ballot()),
            &[b"\x02", VOTE, b"\x01\x02\x04\x01"],
        );
        let (from, to) = (vote(), node_id(9));
        is(
            &ControlRequest::Transfer { from, to, last },
            &[b"\x03", VOTE, b"\x09\x01\x02\x04"],
        );
        is(
            &ControlResponse::Heartbeat(HeartbeatResponse::Success),
            &[b"\x00\x00"],
        );
        is(
            &ControlResponse::Heartbeat(HeartbeatResponse::Partial(last)),
            &[b"\x00\x01\x01\x02\x04"],
        );
        is(
            &ControlResponse::Heartbeat(HeartbeatResponse::Conflict),
            &[b"\x00\x02"],
        );
        is(
            &ControlResponse::Heartbeat(HeartbeatResponse::HigherVote(vote())),
            &[b"\x00\x03", VOTE],
        );
        let granted = ControlResponse::Vote {
            vote: vote(),
            granted: true,
            last,
        };
        is(&granted, &[b"\x01", VOTE, b"\x01\x01\x02\x04"]);
        is(&ControlResponse::Transfer(Ok(())), &[b"\x02\x00"]);
        let changed = TransferRejection::VoteChanged {
            expected: vote(),
            actual: vote(),
        };
        is(
            &ControlResponse::Transfer(Err(changed)),
            &[b"\x02\x01\x00", VOTE, VOTE],
        );
        let end = TransferRejection::NotFlushed {
            expected: last,
            actual: None,
        };
        is(
            &ControlResponse::Transfer(Err(end)),
            &[b"\x02\x01\x01\x01\x02\x04\x00"],
        );
    }

    /// Checks that the encoding is stable.
    #[test]
    fn snapshot_lane_encoding_is_stable() {
        let header = SnapshotFrame::Header {
            vote: vote(),
            name: SnapshotName(7),
            id: id(2, 4),
            side: Bytes::from_static(b"side"),
        };
        is(&header, &[b"\x00", VOTE, b"\x07\x02\x04\x04side"]);
        is(
            &SnapshotFrame::Chunk(Bytes::from_static(b"abc")),
            &[b"\x01\x03abc"],
        );
        is(&SnapshotFrame::End, &[b"\x02"]);
        let repair = SnapshotFrame::Repair {
            name: SnapshotName(7),
            id: id(2, 4),
            side: Bytes::from_static(b"side"),
        };
        is(&repair, &[b"\x03\x07\x02\x04\x04side"]);
        is(
            &SnapshotProgress::Bytes(70_000),
            &[b"\x00\xfc\x70\x11\x01\x00"],
        );
        is(&SnapshotProgress::Done(vote()), &[b"\x01", VOTE]);
        is(&SnapshotProgress::Failed("no".to_owned()), &[b"\x02\x02no"]);
        is(&SnapshotProgress::Repaired, &[b"\x03"]);
        is(&SnapshotProgress::From(9), &[b"\x04\x09"]);
        let offer = SnapshotProgress::Offer(Bytes::from_static(b"some"));
        is(&offer, &[b"\x05\x04some"]);
    }

    #[tokio::test]
    async fn a_request_carries_no_commit_position_of_a_later_term() {
        for (term, is_sent) in [(3, true), (4, true), (5, false)] {
            let (term, index) = (Term(term), LogIndex(9));
            let request = AppendEntriesRequest {
                vote: RaftVote::new_committed(4, 1),
                prev_log_id: None,
                entries: Vec::new(),
                leader_commit: Some(log_id(EntryId { term, index })),
            };
            let sent = AppendRequest::out(request, &Lease::default(), &Frontier::default()).await;
            assert_eq!(sent.committed.is_some(), is_sent);
        }
    }
}
