//! Human-readable descriptions of messages between members.

use super::{Answer, Ask, Call, ChangeRequest, Return};
use crate::codec::{self, CodecError};
use crate::{Entry, Lane, raft};

/// Describes a frame, for tests and debugging tools. `is_request` says whether the frame comes from
/// the side that opened the link. The output format is not stable.
#[must_use]
pub fn describe_frame(lane: Lane, asked: bool, frame: &[u8]) -> String {
    let described = match (lane, asked) {
        (Lane::Client, true) => codec::decode(frame).map(|call: Call| ask(&call.ask)),
        (Lane::Client, false) => codec::decode(frame).map(|answer: Return| told(&answer.answer)),
        (lane, asked) => raft::describe(lane, asked, frame),
    };
    described.unwrap_or_else(|error: CodecError| error.to_string())
}

/// Describes a log entry. The output format is not stable.
#[must_use]
pub fn describe_entry(entry: &Entry) -> String {
    raft::describe_entry(entry)
}

fn ask(ask: &Ask) -> String {
    match ask {
        Ask::Write { .. } => "forwarded write".to_owned(),
        Ask::WriteBatch { writes, .. } => format!("{} forwarded writes", writes.len()),
        Ask::Opaque(_) => "application request".to_owned(),
        Ask::Compare { index, .. } => format!("compare checksums at {index}"),
        Ask::ReadIndex => "read index?".to_owned(),
        Ask::Repair => "request repair".to_owned(),
        Ask::Change { change, .. } => match change {
            ChangeRequest::Join { node, .. } | ChangeRequest::JoinBy { node, .. } => {
                format!("join node {node}")
            }
            ChangeRequest::Remove { node } => format!("remove node {node}"),
            ChangeRequest::Transfer { .. } => "transfer leadership".to_owned(),
            ChangeRequest::Vote { node, votes: true } => format!("promote node {node}"),
            ChangeRequest::Vote { node, .. } => format!("demote node {node}"),
            ChangeRequest::Settings { .. } => "change cluster settings".to_owned(),
        },
        other => format!("{other:?}"),
    }
}

fn told(answer: &Answer) -> String {
    match answer {
        Answer::Written(Ok((_, at, replayed))) if *replayed => format!("already written at {at}"),
        Answer::Written(Ok((_, at, _))) => format!("written at {at}"),
        Answer::Written(Err(error)) => format!("not written: {error}"),
        Answer::BatchWritten(results) => format!("results of {} writes", results.len()),
        Answer::Index(Ok(index)) => format!("read index {index}"),
        Answer::Index(Err(error)) => format!("no read index: {error}"),
        Answer::Opaque(_) => "application response".to_owned(),
        Answer::Compared(evidence) => match evidence.checksum {
            Some(_) if evidence.trusted => "checksum".to_owned(),
            _ => "no checksum".to_owned(),
        },
        Answer::Repair(Ok(())) => "repair started".to_owned(),
        Answer::Repair(Err(why)) => format!("repair rejected: {why}"),
        Answer::Changed(Ok(())) => "changed".to_owned(),
        Answer::Changed(Err(error)) => format!("not changed: {}", error.clone().error()),
        Answer::Greeting(greeting) => format!("info of node {}", greeting.node),
        other => format!("{other:?}"),
    }
}
