//! Handling of incoming Raft requests.
//!
//! A [sidelined](Raft::is_sidelined) node closes a link at its next request. The leader keeps
//! opening new links, whose tasks and entries would otherwise pile up until the disk returns.
//!
//! It does the same with a member that an upgrade has shut out (see `cluster::upgrade`), except for
//! the election that completes a leadership transfer.

use super::snapshot;
use super::wire::{
    AppendRequest, AppendResponse, ControlRequest, ControlResponse, HeartbeatResponse, ballot_out,
    transfer_out,
};
use super::{
    OpenRaft, Raft, RaftEntry, RaftShared, RaftVote, TypeConfig, entry_id, vote_in, vote_out,
};
use crate::codec::{self, CodecError};
use crate::log_store::ENTRY_FRAME_BYTES;
use crate::{
    FrameReceiver, Lane, Link, LogIndex, LogStore, NodeId, StateMachine, Term, TransportError,
};
use futures_util::{Stream, StreamExt, stream};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::Instant;

/// The reason why an incoming link was closed.
#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Codec(#[from] CodecError),
    #[error("Raft has stopped: {0}")]
    Stopped(String),
    #[error("no space in the log for the entries; the leader will retry")]
    Full,
    #[error("the log's disk is stalled; the leader will retry")]
    Stalled,
    #[error("the caller runs the previous release, and most voters are upgraded")]
    ShutOut,
}

fn stopped(error: impl std::fmt::Display) -> ServeError {
    ServeError::Stopped(error.to_string())
}

impl<M: StateMachine> Raft<M> {
    /// Serves one link on a Raft lane until it closes.
    pub(crate) async fn serve(&self, from: NodeId, lane: Lane, link: Link) {
        let (raft, shared) = (&self.openraft, &self.shared);
        let served = match lane {
            Lane::Append | Lane::Snapshot if self.is_sidelined() => Err(ServeError::Stalled),
            Lane::Append => serve_appends(from, link, self).await,
            Lane::Control => serve_control(from, link, self).await,
            Lane::Snapshot => {
                snapshot::receive(link, raft, shared).await;
                Ok(())
            }
            Lane::Client => unreachable!("the client lane is handled by member::serve"),
        };
        if let Err(error) = served {
            tracing::debug!(%from, ?lane, %error, "an incoming Raft connection failed");
        }
    }
}

/// Handles pipelined append requests: openraft processes the next request while the log syncs the
/// previous one.
async fn serve_appends<M: StateMachine>(
    from: NodeId,
    link: Link,
    raft: &Raft<M>,
) -> Result<(), ServeError> {
    let shared = &raft.shared;
    let Link {
        mut sender,
        receiver,
    } = link;
    // One past the highest commit index reported on this link, or 0 if there is none yet.
    let commit_end = Arc::new(AtomicU64::new(0));
    let reported = commit_end.clone();
    let requests = request_stream(from, receiver, raft.clone()).inspect(move |request| {
        let end = current_commit(request).map_or(0, |index| index.next().0);
        reported.fetch_max(end, Ordering::Relaxed);
    });
    let responses = raft.openraft.stream_append(requests).fuse();
    let mut responses = std::pin::pin!(responses);
    while let Some(response) = responses.next().await {
        let response = response.map_err(stopped)?;
        if let Ok(stored) = &response {
            (shared.state.frontier.raise(stored.as_ref().map(entry_id))).await;
            let committed = commit_end.load(Ordering::Relaxed).checked_sub(1);
            shared.state.contact.record_append(committed.map(LogIndex));
        }
        sender
            .send(codec::encode(&AppendResponse::out(&response)))
            .await?;
    }
    Ok(())
}

/// Returns the stream of requests on a link. It ends when the link closes, at the first invalid
/// request, once the node is sidelined, or at the first request for which the log has no space,
/// because openraft treats a failed append as fatal.
fn request_stream<M: StateMachine>(
    from: NodeId,
    receiver: Box<dyn FrameReceiver>,
    raft: Raft<M>,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send {
    stream::unfold((receiver, raft), move |(mut receiver, raft)| async move {
        match receive_request(from, &mut *receiver, &raft).await {
            Ok(request) => request.map(|request| {
                disable_elections_if_foreign(&request, &raft);
                withhold_votes(&request, &raft.shared);
                (request, (receiver, raft))
            }),
            Err(error) => {
                tracing::debug!(%error, "an incoming log replication connection failed");
                None
            }
        }
    })
}

/// Makes the promise that an acknowledgement of `request` implies. This must happen before Raft
/// sees the request, or a vote could slip in between. If this node has already voted for another
/// leader, Raft rejects the request.
fn withhold_votes<M: StateMachine>(
    request: &AppendEntriesRequest<TypeConfig>,
    shared: &RaftShared<M>,
) {
    shared.vote_guard.promise(vote_out(&request.vote).term);
}

/// Disables elections if `request` contains a membership that has a different data directory under
/// this node's id. This must happen before Raft sees the entry (see `divergence::quarantine`).
fn disable_elections_if_foreign<M: StateMachine>(
    request: &AppendEntriesRequest<TypeConfig>,
    raft: &Raft<M>,
) {
    let shared = &raft.shared;
    let other = |entry: &&RaftEntry| match &entry.payload {
        EntryPayload::Membership(members) => members
            .get_node(&shared.state.node.get())
            .is_some_and(|known| known.directory != shared.state.directory),
        EntryPayload::Blank | EntryPayload::Normal(_) => false,
    };
    if let Some(entry) = request.entries.iter().rfind(other) {
        shared
            .foreign_membership
            .fetch_max(entry.log_id.index, Ordering::Release);
        raft.enable_elections(false);
    }
}

async fn receive_request<M: StateMachine>(
    from: NodeId,
    receiver: &mut dyn FrameReceiver,
    raft: &Raft<M>,
) -> Result<Option<AppendEntriesRequest<TypeConfig>>, ServeError> {
    let Some(frame) = receiver.receive().await? else {
        return Ok(None);
    };
    if raft.is_sidelined() {
        return Err(ServeError::Stalled);
    }
    if raft.state().upgrade.shuts_out(from) {
        return Err(ServeError::ShutOut);
    }
    let request = codec::decode::<AppendRequest>(&frame)?.into_raft()?;
    check_space(&request, &*raft.shared.state.log)?;
    Ok(Some(request))
}

fn check_space(
    request: &AppendEntriesRequest<TypeConfig>,
    log: &dyn LogStore,
) -> Result<(), ServeError> {
    let bytes = |entry: &RaftEntry| match &entry.payload {
        EntryPayload::Normal(command) => command.0.len() as u64 + ENTRY_FRAME_BYTES,
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_FRAME_BYTES,
    };
    let (entries, bytes) = (&request.entries, request.entries.iter().map(bytes).sum());
    // A new leader serves no read until its blank entry is committed. While it searches for the
    // end of this log, it also sends entries that are here already.
    let is_essential = |entry: &RaftEntry| {
        matches!(entry.payload, EntryPayload::Blank)
            || (log.state().last).is_some_and(|last| entry.log_id.index <= last.index.0)
    };
    if entries.is_empty()
        || log.has_room(bytes)
        || (entries.iter().all(is_essential) && log.fits(bytes))
    {
        Ok(())
    } else {
        Err(ServeError::Full)
    }
}

/// Handles control requests one at a time.
async fn serve_control<M: StateMachine>(
    from: NodeId,
    mut link: Link,
    raft: &Raft<M>,
) -> Result<(), ServeError> {
    let shared = &*raft.shared;
    // The peer sends a request only after the handshake, or after the previous response.
    let mut not_before = Instant::now();
    while let Some(frame) = link.receiver.receive().await? {
        let request = codec::decode(&frame)?;
        if raft.is_sidelined() {
            // The leader is alive, so this node must not start an election when its disk returns.
            if let ControlRequest::Heartbeat(append) = &request {
                shared.vote_guard.promise(append.vote.term);
            }
            return Err(ServeError::Stalled);
        }
        let is_transfer = matches!(&request, ControlRequest::Vote(ballot) if ballot.transfer);
        if shared.state.upgrade.shuts_out(from) && !is_transfer {
            return Err(ServeError::ShutOut);
        }
        let response = handle_request(request, not_before, &raft.openraft, shared).await?;
        not_before = Instant::now();
        link.sender.send(codec::encode(&response)).await?;
    }
    Ok(())
}

async fn handle_request<M: StateMachine>(
    request: ControlRequest,
    not_before: Instant,
    raft: &OpenRaft<M>,
    shared: &RaftShared<M>,
) -> Result<ControlResponse, ServeError> {
    let is_promised = || !shared.vote_guard.remaining().is_zero();
    Ok(match request {
        ControlRequest::Heartbeat(append) => {
            let request = append.into_raft()?;
            check_space(&request, &*shared.state.log)?;
            withhold_votes(&request, shared);
            let committed = current_commit(&request);
            let response = raft.append_entries(request).await;
            let response = response.map_err(stopped)?;
            if response.is_ok() {
                shared.state.contact.record_heartbeat(not_before, committed);
                shared.timers.record_heartbeat();
                shared.is_outdated.store(false, Ordering::Relaxed);
            } else if matches!(response, Err(AppendError::Conflict { .. })) {
                // A heartbeat names the last entry that this node has acknowledged.
                shared.is_outdated.store(true, Ordering::Relaxed);
            }
            ControlResponse::Heartbeat(HeartbeatResponse::out(&response))
        }
        ControlRequest::Vote(ballot) if ballot.transfer || !is_promised() => {
            let (term, is_transfer) = (ballot.vote.term, ballot.transfer);
            let mut request = ballot.into_raft()?;
            if is_transfer {
                request.leadership_transfer_from = transferring_leader(term, raft).await?;
            }
            let mut response = raft.vote(request).await.map_err(stopped)?;
            if response.vote_granted {
                response.vote_granted = shared.vote_guard.allow_vote(term, is_transfer);
            }
            debug_assert!(
                !response.vote_granted || is_transfer || shared.gate.is_expired(),
                "a node doesn't vote during the leases that it has granted"
            );
            ballot_out(&response, &shared.lease)
        }
        ControlRequest::Vote(ballot) => {
            // A pre-vote provides the rest of the rejection, without changing the term.
            let mut response = raft.pre_vote(ballot.into_raft()?).await.map_err(stopped)?;
            response.vote_granted = false;
            ballot_out(&response, &shared.lease)
        }
        ControlRequest::PreVote(ballot) => {
            let mut response = raft.pre_vote(ballot.into_raft()?).await.map_err(stopped)?;
            response.vote_granted &= !is_promised() && shared.election_pace.allows_pre_vote();
            ballot_out(&response, &shared.lease)
        }
        ControlRequest::Transfer { from, to, last } => {
            let request =
                TransferLeaderRequest::new(vote_in(from)?, to.get(), last.map(super::log_id));
            transfer_out(
                &raft
                    .handle_transfer_leader(request)
                    .await
                    .map_err(stopped)?,
            )
        }
    })
}

/// Returns the vote of the leader whose transfer has started the election of `term`, if this node
/// follows that leader. Openraft overrides its lease only for that vote, which isn't on the wire.
/// The target campaigns in the term after its leader's, and a term has at most one leader.
async fn transferring_leader<M: StateMachine>(
    term: Term,
    raft: &OpenRaft<M>,
) -> Result<Option<RaftVote>, ServeError> {
    // The metrics show a vote only after it is stored.
    let own = raft.with_raft_state(|state| *state.vote_ref()).await;
    let own = own.map_err(stopped)?;
    let is_previous = term.0.checked_sub(1) == Some(vote_out(&own).term.0);
    Ok((own.committed && is_previous).then_some(own))
}

/// Returns the leader's commit index, provided that the leader has committed an entry of its own
/// term. Until then the index may be far too low: after a restart it is the leader's last
/// checkpoint.
fn current_commit(request: &AppendEntriesRequest<TypeConfig>) -> Option<LogIndex> {
    let committed = entry_id(request.leader_commit.as_ref()?);
    (committed.term == vote_out(&request.vote).term).then_some(committed.index)
}
