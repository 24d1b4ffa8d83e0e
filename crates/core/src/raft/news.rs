//! News of commits on their way to the followers, which apply an entry once they hear that it is committed.
//!
//! The next entries tell of it too. So a request that brings nothing else waits a moment for them, and where writes follow each other
//! neither it nor its answer is sent. Another member that asked this node for something relies on the answer, and has to have heard of
//! the commit by then: while it waits no news do, nor any of what was applied when it got its answer.
//!
//! It doesn't do: heartbeats, which tell of commits by themselves.

use super::TypeConfig;
use crate::LogIndex;
use futures_util::stream::FusedStream;
use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::sync::watch;

/// How long news wait for entries: less than a follower needs to notice that it is behind.
const WAIT_MAX: Duration = Duration::from_millis(1);

/// One that another member has asked.
pub(crate) struct Question<'a>(&'a News);

impl Question<'_> {
    /// It gets its answer, with this entry applied here.
    pub(crate) fn answered(self, applied: LogIndex) {
        let behind = applied.next().0;
        let News(hurry) = self.0;
        hurry.send_modify(|hurry| hurry.behind = hurry.behind.max(behind));
    }
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        let News(hurry) = self.0;
        hurry.send_modify(|hurry| hurry.asked -= 1);
    }
}

/// Which news may not wait.
#[derive(Default)]
pub(crate) struct News(watch::Sender<Hurry>);

#[derive(Clone, Copy, Default)]
struct Hurry {
    /// Members' questions that have no answer yet.
    asked: usize,
    /// Behind the last entry whose commit has to be told at once.
    behind: u64,
}

impl Hurry {
    fn is_on(&self, committed: u64) -> bool {
        self.asked > 0 || self.behind >= committed
    }
}

impl News {
    /// Another member asks for something, and waits while the question lives.
    pub(crate) fn asked(&self) -> Question<'_> {
        self.0.send_modify(|hurry| hurry.asked += 1);
        Question(self)
    }

    /// Returns when a follower that was told of commits up to this one may have to hear of more at once.
    pub(super) async fn urgent_behind(&self, told: LogIndex) {
        let mut hurry = self.0.subscribe();
        let untold = told.next();
        // The sender is a field of `self`.
        drop(hurry.wait_for(|hurry| hurry.is_on(untold.next().0)).await);
    }

    /// The next request to send. openraft takes the answer to one for those before it, too.
    pub(super) async fn next<S>(&self, input: &mut S) -> Option<AppendEntriesRequest<TypeConfig>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + FusedStream + Unpin,
    {
        let mut request = input.next().await?;
        if !request.entries.is_empty() {
            return Some(request);
        }
        let mut hurry = self.0.subscribe();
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
                // The sender is a field of `self`.
                _ = hurry.wait_for(|hurry| hurry.is_on(committed)) => break,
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
    use futures_util::stream;
    use openraft::EntryPayload;
    use tokio::time::Instant;

    fn id(index: u64) -> EntryId {
        EntryId {
            term: Term(1),
            index: LogIndex(index),
        }
    }

    /// A request that tells of a commit, with an entry or without.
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

    /// What leaves and when, in us, if each request comes at its time.
    async fn leave(
        news: &News,
        coming: Vec<(u64, AppendEntriesRequest<TypeConfig>)>,
    ) -> Vec<(u64, u64, usize)> {
        let begun = Instant::now();
        let coming = stream::iter(coming).then(|(at, request)| async move {
            tokio::time::sleep_until(begun + Duration::from_millis(at)).await;
            request
        });
        let (mut coming, mut left) = (Box::pin(coming).fuse(), Vec::new());
        while let Some(request) = news.next(&mut coming).await {
            let at = u64::try_from(begun.elapsed().as_millis()).unwrap();
            let committed = request.leader_commit.unwrap().index();
            left.push((at, committed, request.entries.len()));
        }
        left
    }

    #[tokio::test(start_paused = true)]
    async fn news_travel_with_the_next_entries_or_leave_alone_soon() {
        let news = News::default();
        let together = vec![(0, request(4, None)), (1, request(4, Some(5)))];
        assert_eq!(leave(&news, together).await, [(1, 4, 1)]);
        let alone = vec![(0, request(4, None)), (50, request(4, Some(5)))];
        assert_eq!(leave(&news, alone).await, [(1, 4, 0), (50, 4, 1)]);
        let last = vec![(0, request(4, None))];
        assert_eq!(leave(&news, last).await, [(0, 4, 0)], "no more come");
    }

    #[tokio::test(start_paused = true)]
    async fn what_somebody_was_told_of_is_told_at_once() {
        let news = News::default();
        news.asked().answered(LogIndex(4));
        let coming = vec![
            (0, request(4, None)),
            (10, request(5, None)),
            (50, request(5, Some(6))),
        ];
        assert_eq!(
            leave(&news, coming).await,
            [(0, 4, 0), (11, 5, 0), (50, 5, 1)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_waits_while_another_member_does() {
        let news = News::default();
        let question = news.asked();
        let coming = || vec![(0, request(4, None)), (10, request(5, Some(6)))];
        assert_eq!(leave(&news, coming()).await, [(0, 4, 0), (10, 5, 1)]);
        drop(question);
        assert_eq!(leave(&news, coming()).await, [(1, 4, 0), (10, 5, 1)]);
    }
}
