//! Human-readable descriptions of Raft frames, for tests and debugging tools.

use super::wire::{Answer, Append, Appended, Ask, Ballot, Beat, Piece, Progress};
use crate::codec::{self, CodecError};
use crate::state::{Content, Envelope, Members};
use crate::{Entry, EntryId, Lane, Payload, Vote};

/// Describes a frame on one of Raft's lanes. `is_request` says whether it comes from the side that
/// opened the link.
pub(crate) fn describe(lane: Lane, asked: bool, frame: &[u8]) -> Result<String, CodecError> {
    Ok(match (lane, asked) {
        (Lane::Append, true) => append(&codec::decode(frame)?),
        (Lane::Append, false) => match codec::decode(frame)? {
            Appended::Matching(at) => format!("stored up to {}", shown(at)),
            Appended::Conflict(at) => format!("conflict: no entry {at} here"),
            Appended::HigherVote(vote) => format!("rejected: {}", voted(&vote)),
        },
        (Lane::Control, true) => match codec::decode(frame)? {
            Ask::Heartbeat(beat) => append(&beat),
            Ask::Vote(ballot) => format!("request vote, {}", candidate(&ballot)),
            Ask::PreVote(ballot) => format!("request pre-vote, {}", candidate(&ballot)),
            Ask::Transfer { from, to, .. } => {
                format!("transfer leadership of term {} to node {to}", from.term)
            }
        },
        (Lane::Control, false) => match codec::decode(frame)? {
            Answer::Heartbeat(Beat::Success) => "heartbeat acknowledged".to_owned(),
            Answer::Heartbeat(Beat::Partial(at)) => format!("stored up to {}", shown(at)),
            Answer::Heartbeat(Beat::Conflict) => "conflict".to_owned(),
            Answer::Heartbeat(Beat::HigherVote(vote)) => format!("rejected: {}", voted(&vote)),
            Answer::Vote { granted: true, .. } => "vote granted".to_owned(),
            Answer::Vote { vote, .. } => format!("vote rejected: {}", voted(&vote)),
            Answer::Transfer(Ok(())) => "leadership accepted".to_owned(),
            Answer::Transfer(Err(_)) => "leadership rejected".to_owned(),
        },
        (Lane::Snapshot | Lane::Client, true) => match codec::decode(frame)? {
            Piece::Head { id, .. } => format!("snapshot at {id}"),
            Piece::Repair { id, .. } => format!("repair at {id}"),
            Piece::Chunk(bytes) => format!("chunk of {} bytes", bytes.len()),
            Piece::End => "end of the snapshot".to_owned(),
        },
        (Lane::Snapshot | Lane::Client, false) => match codec::decode(frame)? {
            Progress::Bytes(bytes) => format!("received {bytes} bytes"),
            Progress::Done(_) => "snapshot installed".to_owned(),
            Progress::Failed(why) => format!("snapshot rejected: {why}"),
            Progress::Repaired => "state replaced".to_owned(),
            Progress::From(chunks) => format!("begin at chunk {chunks}"),
            Progress::Offer(offer) if offer.is_empty() => "nothing more to offer".to_owned(),
            Progress::Offer(offer) => format!("offer of {} bytes", offer.len()),
        },
    })
}

fn shown(at: Option<EntryId>) -> String {
    at.map_or("nothing".to_owned(), |at| at.to_string())
}

fn voted(vote: &Vote) -> String {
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
        shown(ballot.last)
    )
}

fn append(append: &Append) -> String {
    let committed = shown(append.committed);
    if append.entries.is_empty() {
        return format!(
            "heartbeat of term {}, committed {committed}",
            append.vote.term
        );
    }
    let entries: Vec<String> = append.entries.iter().map(entry).collect();
    let previous = shown(append.previous);
    let entries = entries.join(", ");
    format!("append {entries} after {previous}, committed {committed}")
}

/// Describes a log entry.
pub(crate) fn entry(entry: &Entry) -> String {
    let what = match &entry.payload {
        Payload::Blank => "new leader".to_owned(),
        Payload::Membership(bytes) => match codec::decode::<Members>(bytes) {
            Ok(members) => listed(&members),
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
            },
            Err(error) => error.to_string(),
        },
    };
    format!("{} ({what})", entry.id)
}

fn listed(members: &Members) -> String {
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
