//! Human-readable descriptions of messages between members.

use super::{ChangeRequest, PeerRequest, PeerResponse, RequestFrame, ResponseFrame};
use crate::codec::{self, CodecError};
use crate::{Entry, Lane, raft};

/// Describes a frame, for tests and debugging tools. `is_request` says whether the frame comes from
/// the side that opened the link. The output format is not stable.
#[must_use]
pub fn describe_frame(lane: Lane, is_request: bool, frame: &[u8]) -> String {
    let described = match (lane, is_request) {
        (Lane::Client, true) => {
            codec::decode(frame).map(|call: RequestFrame| describe_request(&call.request))
        }
        (Lane::Client, false) => codec::decode(frame)
            .map(|response: ResponseFrame| describe_response(&response.response)),
        (lane, is_request) => raft::describe(lane, is_request, frame),
    };
    described.unwrap_or_else(|error: CodecError| error.to_string())
}

/// Describes a log entry. The output format is not stable.
#[must_use]
pub fn describe_entry(entry: &Entry) -> String {
    raft::describe_entry(entry)
}

fn describe_request(request: &PeerRequest) -> String {
    match request {
        PeerRequest::Write { .. } | PeerRequest::DatabaseWrite { .. } => {
            "forwarded write".to_owned()
        }
        PeerRequest::WriteBatch { writes, .. } | PeerRequest::DatabaseWriteBatch { writes, .. } => {
            format!("{} forwarded writes", writes.len())
        }
        PeerRequest::Opaque(_) => "application request".to_owned(),
        PeerRequest::Compare { index, .. } => format!("compare checksums at {index}"),
        PeerRequest::ReadIndex => "read index?".to_owned(),
        PeerRequest::Repair => "request repair".to_owned(),
        PeerRequest::Change { change, .. } => match change {
            ChangeRequest::Join { node, .. } | ChangeRequest::JoinWithCredentials { node, .. } => {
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

fn describe_response(response: &PeerResponse) -> String {
    match response {
        PeerResponse::Written(Ok((_, at, replayed))) if *replayed => {
            format!("already written at {at}")
        }
        PeerResponse::Written(Ok((_, at, _))) => format!("written at {at}"),
        PeerResponse::Written(Err(error)) => format!("not written: {error}"),
        PeerResponse::BatchWritten(results) => format!("results of {} writes", results.len()),
        PeerResponse::Index(Ok(index)) => format!("read index {index}"),
        PeerResponse::Index(Err(error)) => format!("no read index: {error}"),
        PeerResponse::Opaque(_) => "application response".to_owned(),
        PeerResponse::Compared(evidence) => match evidence.checksum {
            Some(_) if evidence.trusted => "checksum".to_owned(),
            _ => "no checksum".to_owned(),
        },
        PeerResponse::Repair(Ok(())) => "repair started".to_owned(),
        PeerResponse::Repair(Err(why)) => format!("repair rejected: {why}"),
        PeerResponse::Changed(Ok(())) => "changed".to_owned(),
        PeerResponse::Changed(Err(error)) => format!("not changed: {}", error.clone().error()),
        PeerResponse::NodeInfo(info) => format!("info of node {}", info.node),
        other => format!("{other:?}"),
    }
}
