//! Commit-index propagation. A follower applies an entry only once it learns that the entry is
//! committed.
//!
//! Every append request carries the commit index. An empty append request is therefore delayed by
//! up to 1 ms, so that the commit index can piggyback on the next entries. With back-to-back writes
//! this saves the request and its response.
//!
//! A member that has sent a request to this node needs the commit index in order to act on the
//! response. The delay is therefore skipped while a recent request is pending. It is also skipped
//! for entries that this node had already applied when it sent a response.
//!
//! Heartbeats also carry the commit index, and are not affected by this module.

use super::TypeConfig;
use crate::LogIndex;
use futures_util::stream::FusedStream;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum delay of a commit notification. It is too short for a follower to consider itself
/// lagging.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// Time for which a pending request skips the delay. An older one has little to gain, and may wait
/// for a rare event: a singleton's standby always has such a request.
const URGENT_FOR: Duration = Duration::from_millis(20);

/// A guard for a pending request from another member.
pub(crate) struct PendingRequest<'a> {
    urgency: &'a watch::Sender<Urgency>,
    number: u64,
}

impl PendingRequest<'_> {
    /// Marks the request as completed, with `applied` as the last entry applied on this node.
    pub(crate) fn complete(self, applied: LogIndex) {
        let urgent_end = applied.next().0;
        self.urgency
            .send_modify(|urgency| urgency.urgent_end = urgency.urgent_end.max(urgent_end));
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.urgency.send_modify(|urgency| {
            urgency.pending.remove(&self.number);
        });
    }
}

/// Decides which commit notifications must be sent without delay.
#[derive(Default)]
pub(crate) struct CommitNotifier(watch::Sender<Urgency>);

#[derive(Default)]
struct Urgency {
    /// When each pending request from another member arrived, numbered in the order of arrival.
    pending: BTreeMap<u64, Instant>,
    /// One past the last entry whose commit must be announced immediately.
    urgent_end: u64,
}

impl Urgency {
    fn is_urgent(&self, committed: u64) -> bool {
        let newest = self.pending.values().next_back();
        self.urgent_end >= committed || newest.is_some_and(|since| since.elapsed() < URGENT_FOR)
    }
}

impl CommitNotifier {
    /// Registers a request from another member. It is pending until the returned guard is dropped.
    pub(crate) fn begin_request(&self) -> PendingRequest<'_> {
        let (urgency, mut number) = (&self.0, 0);
        urgency.send_modify(|Urgency { pending, .. }| {
            number = pending.keys().next_back().map_or(0, |newest| newest + 1);
            pending.insert(number, Instant::now());
        });
        PendingRequest { urgency, number }
    }

    /// Waits until a follower may urgently need a commit index newer than `announced`.
    pub(super) async fn wait_until_urgent(&self, announced: LogIndex) {
        let mut urgency = self.0.subscribe();
        let unannounced = announced.next();
        // This cannot fail, because `self` owns the sender.
        drop(
            urgency
                .wait_for(|urgency| urgency.is_urgent(unannounced.next().0))
                .await,
        );
    }

    /// Returns the next request to send, skipping empty requests that a later request supersedes.
    /// Openraft treats a response as covering all earlier requests too.
    pub(super) async fn next<S>(&self, input: &mut S) -> Option<AppendEntriesRequest<TypeConfig>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + FusedStream + Unpin,
    {
        let mut request = input.next().await?;
        if !request.entries.is_empty() {
            return Some(request);
        }
        let mut urgency = self.0.subscribe();
        let mut over = std::pin::pin!(tokio::time::sleep(WAIT_MAX));
        while request.entries.is_empty() {
            let committed = request
                .leader_commit
                .as_ref()
                .map_or(0, |id| id.index() + 1);
            tokio::select! {
                biased;
                next = input.next() => match next {
                    Some(next) => request = next,
                    None => break,
                },
                // This cannot fail, because `self` owns the sender.
                _ = urgency.wait_for(|urgency| urgency.is_urgent(committed)) => break,
                () = &mut over => break,
            }
        }
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, RaftEntry, log_id, vote_in};
    use super::*;
    use crate::{EntryId, NodeId, Term, Vote};
    use futures_util::{FutureExt, stream};
    use openraft::EntryPayload;

    fn id(index: u64) -> EntryId {
        EntryId {
            term: Term(1),
            index: LogIndex(index),
        }
    }

    /// Creates an append request with the given commit index and an optional entry.
    fn request(committed: u64, entry: Option<u64>) -> AppendEntriesRequest<TypeConfig> {
        let vote = Vote {
            term: Term(1),
            node: NodeId::new(1),
            committed: true,
        };
        let of = |index| RaftEntry {
            log_id: log_id(id(index)),
            payload: EntryPayload::Normal(Command::default()),
        };
        AppendEntriesRequest {
            vote: vote_in(vote).unwrap(),
            prev_log_id: None,
            entries: entry.map(of).into_iter().collect(),
            leader_commit: Some(log_id(id(committed))),
        }
    }

    /// Feeds in each request at its time in milliseconds, and returns the time, commit index and
    /// entry count of each request that is sent.
    async fn collect_sent(
        commit_notifier: &CommitNotifier,
        input: Vec<(u64, AppendEntriesRequest<TypeConfig>)>,
    ) -> Vec<(u64, u64, usize)> {
        let begun = Instant::now();
        let input = stream::iter(input).then(|(at, request)| async move {
            tokio::time::sleep_until(begun + Duration::from_millis(at)).await;
            request
        });
        let (mut input, mut left) = (Box::pin(input).fuse(), Vec::new());
        while let Some(request) = commit_notifier.next(&mut input).await {
            let at = u64::try_from(begun.elapsed().as_millis()).unwrap();
            let committed = request.leader_commit.unwrap().index();
            left.push((at, committed, request.entries.len()));
        }
        left
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_piggybacks_on_entries_or_is_sent_after_a_short_delay() {
        let commit_notifier = CommitNotifier::default();
        let together = vec![(0, request(4, None)), (1, request(4, Some(5)))];
        assert_eq!(collect_sent(&commit_notifier, together).await, [(1, 4, 1)]);
        let alone = vec![(0, request(4, None)), (50, request(4, Some(5)))];
        assert_eq!(
            collect_sent(&commit_notifier, alone).await,
            [(1, 4, 0), (50, 4, 1)]
        );
        let last = vec![(0, request(4, None))];
        assert_eq!(
            collect_sent(&commit_notifier, last).await,
            [(0, 4, 0)],
            "there is no delay at the end of the stream"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn commit_covered_by_a_response_is_sent_immediately() {
        let commit_notifier = CommitNotifier::default();
        commit_notifier.begin_request().complete(LogIndex(4));
        let input = vec![
            (0, request(4, None)),
            (10, request(5, None)),
            (50, request(5, Some(6))),
        ];
        assert_eq!(
            collect_sent(&commit_notifier, input).await,
            [(0, 4, 0), (11, 5, 0), (50, 5, 1)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn no_delay_while_a_peer_request_is_pending() {
        let commit_notifier = CommitNotifier::default();
        let pending = commit_notifier.begin_request();
        let input = || vec![(0, request(4, None)), (10, request(5, Some(6)))];
        assert_eq!(
            collect_sent(&commit_notifier, input()).await,
            [(0, 4, 0), (10, 5, 1)]
        );
        drop(pending);
        assert_eq!(
            collect_sent(&commit_notifier, input()).await,
            [(1, 4, 0), (10, 5, 1)]
        );
    }

    /// A singleton's standby always has a request that waits at the leader.
    #[tokio::test(start_paused = true)]
    async fn a_request_that_keeps_waiting_stops_hurrying_commits() {
        let commit_notifier = CommitNotifier::default();
        let input = || vec![(0, request(4, None)), (1, request(4, Some(5)))];
        let waiting = commit_notifier.begin_request();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(collect_sent(&commit_notifier, input()).await, [(1, 4, 1)]);
        assert!(
            (commit_notifier
                .wait_until_urgent(LogIndex(4))
                .now_or_never())
            .is_none()
        );

        let recent = commit_notifier.begin_request();
        let hurried = [(0, 4, 0), (1, 4, 1)];
        assert_eq!(collect_sent(&commit_notifier, input()).await, hurried);
        drop(recent);
        assert_eq!(collect_sent(&commit_notifier, input()).await, [(1, 4, 1)]);

        waiting.complete(LogIndex(4));
        assert_eq!(collect_sent(&commit_notifier, input()).await, hurried);
    }
}
