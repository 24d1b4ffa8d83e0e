//! Leadership confirmation rounds that are shared by all waiting reads (safety rule 43: shared read
//! indexes).
//!
//! ```text
//!   read ─┐             ┌ round 1 ──► the reads that arrived before round 1 started
//!   read ─┼─► queue ────┤
//!   read ─┘             └ round 2 ──► the reads that arrived during round 1
//! ```
//!
//! Invariant 1: a read gets the result of a round that started after the read arrived.
//!
//! A round may be delayed briefly to include the next reads of clients that just got a response
//! (see `CommitDelay`).

use crate::state::CommitDelay;
use crate::{EntryId, ReadError};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

type Waiter = oneshot::Sender<Result<EntryId, ReadError>>;

/// The handle through which reads join a round.
#[derive(Clone)]
pub(crate) struct Rounds {
    waiting: mpsc::Sender<Waiter>,
    begun: Arc<AtomicU64>,
    commit_delay: Arc<CommitDelay>,
}

/// Runs the rounds. When it is dropped, waiting reads fail with `Stopped`.
pub(crate) struct RoundRunner {
    waiting: mpsc::Receiver<Waiter>,
    begun: Arc<AtomicU64>,
    commit_delay: Arc<CommitDelay>,
}

/// Creates a queue for at most `waiting_max` waiting reads.
pub(crate) fn rounds(waiting_max: usize) -> (Rounds, RoundRunner) {
    let (sender, receiver) = mpsc::channel(waiting_max);
    let (begun, commit_delay) = (Arc::new(AtomicU64::new(0)), Arc::<CommitDelay>::default());
    let rounds = Rounds {
        waiting: sender,
        begun: begun.clone(),
        commit_delay: commit_delay.clone(),
    };
    let runner = RoundRunner {
        waiting: receiver,
        begun,
        commit_delay,
    };
    (rounds, runner)
}

impl Rounds {
    /// Joins the next round, which starts after this call. The future resolves to the read index.
    pub(crate) fn join(&self) -> impl Future<Output = Result<EntryId, ReadError>> + use<> {
        let (waiter, response) = oneshot::channel();
        let joined = self.waiting.try_send(waiter);
        self.commit_delay.record_request();
        async move {
            match joined {
                Ok(()) => response.await.unwrap_or(Err(ReadError::Stopped)),
                Err(mpsc::error::TrySendError::Full(_)) => Err(ReadError::Overloaded),
                Err(mpsc::error::TrySendError::Closed(_)) => Err(ReadError::Stopped),
            }
        }
    }

    /// Returns the number of rounds started so far.
    pub(crate) fn begun(&self) -> u64 {
        self.begun.load(Ordering::Relaxed)
    }
}

impl RoundRunner {
    /// Runs rounds back to back. Each round serves all reads that are waiting when it starts.
    pub(crate) async fn run<F>(mut self, round: impl Fn() -> F)
    where
        F: Future<Output = Result<EntryId, ReadError>>,
    {
        let mut waiters = Vec::new();
        while self.waiting.recv_many(&mut waiters, usize::MAX).await > 0 {
            self.commit_delay.wait_for_clients().await;
            while let Ok(waiter) = self.waiting.try_recv() {
                waiters.push(waiter);
            }
            waiters.retain(|waiter: &Waiter| !waiter.is_closed());
            if waiters.is_empty() {
                continue;
            }
            self.begun.fetch_add(1, Ordering::Relaxed);
            let began = Instant::now();
            let response = round().await;
            self.commit_delay.record_latency(began.elapsed());
            self.commit_delay.record_responses(waiters.len());
            for waiter in waiters.drain(..) {
                waiter.send(response.clone()).ok();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogIndex, Term};
    use std::time::Duration;

    /// Rule 43: a read that arrives during a round waits for the next round.
    #[tokio::test(start_paused = true)]
    async fn waiting_reads_share_a_round_that_began_after_them() {
        let (rounds, runner) = rounds(16);
        let counter = rounds.clone();
        tokio::spawn(runner.run(move || {
            let index = LogIndex(counter.begun());
            async move {
                tokio::time::sleep(Duration::from_millis(10)).await;
                let term = Term(1);
                Ok(EntryId { term, index })
            }
        }));
        let index = |response: Result<EntryId, ReadError>| response.unwrap().index.0;
        let first = tokio::spawn(rounds.join());
        tokio::time::sleep(Duration::from_millis(5)).await;
        let (second, third) = (rounds.join(), rounds.join());
        assert_eq!(index(first.await.unwrap()), 1);
        assert_eq!((index(second.await), index(third.await)), (2, 2));
        assert_eq!(rounds.begun(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_rejects_reads_immediately() {
        let (rounds, runner) = rounds(1);
        let _waits = rounds.join();
        assert_eq!(rounds.join().await, Err(ReadError::Overloaded));
        drop(runner);
        assert_eq!(rounds.join().await, Err(ReadError::Stopped));
    }
}
