//! Human-readable descriptions of Raft frames, for tests and debugging tools.

use super::wire::{
    AppendRequest, AppendResponse, Ballot, ControlRequest, ControlResponse, HeartbeatResponse,
    SnapshotFrame, SnapshotProgress,
};
use crate::codec::{self, CodecError};
use crate::state::{Content, Envelope, Members};
use crate::{Entry, EntryId, Lane, Payload, Vote};

/// Describes a frame on one of Raft's lanes. `is_request` says whether it comes from the side that
/// opened the link.
pub(crate) fn describe(lane: Lane, is_request: bool, frame: &[u8]) -> Result<String, CodecError> {
    Ok(match (lane, is_request) {
        (Lane::Append, true) => append(&codec::decode(frame)?),
        (Lane::Append, false) => match codec::decode(frame)? {
            AppendResponse::Matching(at) => format!("stored up to {}", describe_position(at)),
            AppendResponse::Conflict(at) => format!("conflict: no entry {at} here"),
            AppendResponse::HigherVote(vote) => format!("rejected: {}", describe_vote(&vote)),
        },
        (Lane::Control, true) => match codec::decode(frame)? {
            ControlRequest::Heartbeat(beat) => append(&beat),
            ControlRequest::Vote(ballot) => format!("request vote, {}", candidate(&ballot)),
            ControlRequest::PreVote(ballot) => format!("request pre-vote, {}", candidate(&ballot)),
            ControlRequest::Transfer { from, to, .. } => {
                format!("transfer leadership of term {} to node {to}", from.term)
            }
        },
        (Lane::Control, false) => match codec::decode(frame)? {
            ControlResponse::Heartbeat(HeartbeatResponse::Success) => {
                "heartbeat acknowledged".to_owned()
            }
            ControlResponse::Heartbeat(HeartbeatResponse::Partial(at)) => {
                format!("stored up to {}", describe_position(at))
            }
            ControlResponse::Heartbeat(HeartbeatResponse::Conflict) => "conflict".to_owned(),
            ControlResponse::Heartbeat(HeartbeatResponse::HigherVote(vote)) => {
                format!("rejected: {}", describe_vote(&vote))
            }
            ControlResponse::Vote { granted: true, .. } => "vote granted".to_owned(),
            ControlResponse::Vote { vote, .. } => {
                format!("vote rejected: {}", describe_vote(&vote))
            }
            ControlResponse::Transfer(Ok(())) => "leadership accepted".to_owned(),
            ControlResponse::Transfer(Err(_)) => "leadership rejected".to_owned(),
        },
        (Lane::Snapshot | Lane::Client, true) => match codec::decode(frame)? {
            SnapshotFrame::Header { id, .. } => format!("snapshot at {id}"),
            SnapshotFrame::Repair { id, .. } => format!("repair at {id}"),
            SnapshotFrame::Chunk(bytes) => format!("chunk of {} bytes", bytes.len()),
            SnapshotFrame::End => "end of the snapshot".to_owned(),
        },
        (Lane::Snapshot | Lane::Client, false) => match codec::decode(frame)? {
            SnapshotProgress::Bytes(bytes) => format!("received {bytes} bytes"),
            SnapshotProgress::Done(_) => "snapshot installed".to_owned(),
            SnapshotProgress::Failed(why) => format!("snapshot rejected: {why}"),
            SnapshotProgress::Repaired => "state replaced".to_owned(),
            SnapshotProgress::From(chunks) => format!("begin at chunk {chunks}"),
            SnapshotProgress::Offer(offer) if offer.is_empty() => {
                "nothing more to offer".to_owned()
            }
            SnapshotProgress::Offer(offer) => format!("offer of {} bytes", offer.len()),
        },
    })
}

fn describe_position(at: Option<EntryId>) -> String {
    at.map_or("nothing".to_owned(), |at| at.to_string())
}

fn describe_vote(vote: &Vote) -> String {
    let node = vote
        .node
        .map_or("no node".to_owned(), |node| node.to_string());
    let kind = if vote.committed {
        "follows"
    } else {
        "voted for"
    };
    format!("{kind} {node} in term {}", vote.term)
}

fn candidate(ballot: &Ballot) -> String {
    format!(
        "term {}, last entry {}",
        ballot.vote.term,
        describe_position(ballot.last)
    )
}

fn append(append: &AppendRequest) -> String {
    let committed = describe_position(append.committed);
    if append.entries.is_empty() {
        return format!(
            "heartbeat of term {}, committed {committed}",
            append.vote.term
        );
    }
    let entries: Vec<String> = append.entries.iter().map(entry).collect();
    let previous = describe_position(append.previous);
    let entries = entries.join(", ");
    format!("append {entries} after {previous}, committed {committed}")
}

/// Describes a log entry.
pub(crate) fn entry(entry: &Entry) -> String {
    let what = match &entry.payload {
        Payload::Blank => "new leader".to_owned(),
        Payload::Membership(bytes) => match codec::decode::<Members>(bytes) {
            Ok(members) => describe_members(&members),
            Err(error) => error.to_string(),
        },
        Payload::Command(bytes) => match Envelope::open(bytes) {
            Ok((envelope, _)) => match envelope.content {
                Content::Requests { items } if items.len() == 1 => "1 request".to_owned(),
                Content::Requests { items } => format!("{} requests", items.len()),
                Content::Genesis { .. } => "cluster id".to_owned(),
                Content::Barrier => "barrier".to_owned(),
                Content::Load { part, .. } => format!("part {part} of a new state"),
                Content::Replace { .. } => "switch to the new state".to_owned(),
                Content::Renamed { .. } => "new cluster id".to_owned(),
                Content::Settings { .. } => "settings change".to_owned(),
                Content::DatabaseRequests { database, items } => {
                    format!("{} requests to database {database}", items.len())
                }
                Content::DatabaseLoad { database, part, .. } => {
                    format!("part {part} of a new state of database {database}")
                }
                Content::Catalog { .. } => "catalog change".to_owned(),
                Content::Cut => "cut".to_owned(),
                Content::ExpireKeys(expiry) => format!("expiry of keys before {}", expiry.before),
            },
            Err(error) => error.to_string(),
        },
    };
    format!("{} ({what})", entry.id)
}

fn describe_members(members: &Members) -> String {
    let names = |nodes: Vec<String>| nodes.join(" ");
    let sets = members.voters.iter();
    let sets: Vec<String> = sets
        .map(|set| names(set.iter().map(ToString::to_string).collect()))
        .collect();
    let learners = members.peers.keys().filter(|node| !members.votes(**node));
    let learners: Vec<String> = learners.map(ToString::to_string).collect();
    let voters = sets.join(" and ");
    match learners.is_empty() {
        true => format!("voters {voters}"),
        false => format!("voters {voters}, learners {}", names(learners)),
    }
}
