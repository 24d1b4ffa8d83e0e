//! Consecutive commits of this node's clients that share a log entry (safety rule 51: commit
//! chains). A commit without a waiting successor is a chain of one.
//!
//! ```text
//!   commit ─► offer ─► the next transaction ─► commit ─► … ─► closed ─► sent ─► decided
//! ```
//!
//! The connection of the first commit sends the chain, and the others wait for their outcomes. If a
//! transaction is still open at that time, the leader keeps the writer for it.
//!
//! # Invariants
//!
//! 1. Only the client that has the writer receives undecided pages.
//! 2. The commits that take effect are a prefix of the chain, and no transaction that has seen a
//!    commit ends before that commit is decided.
//! 3. A commit that the leader may reject is alone in its chain, so it gets its own error and
//!    nobody builds on it.
//! 4. Only the last commit of an entry learns the state after that entry.
//! 5. A commit waits for its successors for at most [`WAIT_MAX`].

use super::head::Head;
use super::holds::PendingCommit;
use super::state::Mounts;
use sqlrep_engine::invariant;
use sqlrep_env::Lock;
use sqlrep_pages_wire::chain::Undecided;
use sqlrep_pages_wire::{Failure, FailureKind, State};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// Maximum time for which the first commit waits for successors.
const WAIT_MAX: Duration = Duration::from_millis(25);

/// Time that a successor has to begin. It may need an interpreter's lock, which the committing
/// thread holds.
const OFFER_MAX: Duration = Duration::from_millis(2);

/// The state after a commit if that is known, or the reason why the commit failed.
pub(super) type Decision = Result<Option<State>, Failure>;

pub(super) struct Chain {
    links: Lock<Links>,
    closed: Notify,
    decisions: watch::Receiver<Vec<Decision>>,
}

struct Links {
    commits: Vec<PendingCommit>,
    /// The database after the commits, for as long as another commit may follow them.
    head: Option<Head>,
    /// The time at which the successor was given its turn, until it begins.
    offered: Option<Instant>,
    has_successor: bool,
    is_decided: bool,
    /// Whether the successor is the client of the chain's only commit.
    is_exclusive: bool,
}

/// What becomes of a chain when a turn ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Left {
    /// The next client continues it.
    Offered,
    /// It is sent as it is, and releases the writer.
    Closed,
    /// It no longer needs the writer.
    Decided,
}

/// The future decision about one commit.
pub(super) struct Outcome {
    decisions: watch::Receiver<Vec<Decision>>,
    position: usize,
}

/// The duty to send a chain, and to report the decisions.
pub(super) struct Sender {
    pub(super) chain: Arc<Chain>,
    decisions: watch::Sender<Vec<Decision>>,
}

impl Chain {
    /// Begins a chain. With a `head`, which includes `first`, other commits may follow.
    pub(super) fn begin(first: PendingCommit, head: Option<Head>) -> (Sender, Outcome) {
        let (sender, decisions) = watch::channel(Vec::new());
        let links = Links {
            commits: vec![first],
            head,
            offered: None,
            has_successor: false,
            is_decided: false,
            is_exclusive: false,
        };
        let chain = Arc::new(Self {
            links: Lock::new(links),
            closed: Notify::new(),
            decisions,
        });
        let (decisions, outcome) = (sender, chain.outcome(0));
        (Sender { chain, decisions }, outcome)
    }

    /// Returns a chain of one commit, after which the same client keeps the writer.
    pub(super) fn begin_exclusive(commit: PendingCommit) -> (Sender, Outcome) {
        let (sender, outcome) = Self::begin(commit, None);
        let mut links = sender.chain.links.lock();
        (links.has_successor, links.is_exclusive) = (true, true);
        drop(links);
        (sender, outcome)
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.links.lock().is_exclusive
    }

    fn outcome(&self, position: usize) -> Outcome {
        let decisions = self.decisions.clone();
        Outcome {
            decisions,
            position,
        }
    }

    /// Adds a commit, or returns it if it has to wait for the decisions.
    pub(super) fn append(
        &self,
        commit: PendingCommit,
        mounts: &Mounts,
    ) -> Result<Outcome, PendingCommit> {
        let mut links = self.links.lock();
        let head = links.head.take();
        let Some(head) = head.and_then(|head| head.after(&commit, mounts)) else {
            return Err(commit);
        };
        invariant!(
            !links.is_decided && !links.commits.is_empty(),
            "no commit joins a chain that has been sent"
        );
        links.head = Some(head).filter(Head::has_room);
        links.commits.push(commit);
        Ok(self.outcome(links.commits.len() - 1))
    }

    /// Records the end of a turn. The next client continues the chain only if it `may_follow`.
    pub(super) fn leave(&self, may_follow: bool) -> Left {
        let mut links = self.links.lock();
        links.has_successor = may_follow && links.head.is_some();
        if links.has_successor {
            links.offered = Some(Instant::now());
            return Left::Offered;
        }
        links.head = None;
        self.closed.notify_one();
        match links.is_decided {
            true => Left::Decided,
            false => Left::Closed,
        }
    }

    /// Returns what the successor needs to begin on the chain, and the outcome of its last commit.
    /// Returns `None` if the chain is closed, or doesn't follow `pinned`.
    pub(super) fn show(&self, pinned: &State) -> Option<(Undecided, Outcome)> {
        let mut links = self.links.lock();
        let undecided = links.head.as_ref()?.describe(pinned)?;
        invariant!(
            links.has_successor,
            "only the next writer sees undecided pages"
        );
        links.offered = None;
        Some((undecided, self.outcome(links.commits.len() - 1)))
    }

    /// Makes the chain leave without waiting for its successor, and waits for the decisions.
    pub(super) async fn finish(&self) {
        self.links.lock().head = None;
        self.closed.notify_one();
        self.decided().await;
    }

    /// Waits until the chain no longer needs the hold.
    pub(super) async fn decided(&self) {
        let mut decisions = self.decisions.clone();
        while decisions.changed().await.is_ok() {}
    }

    /// Returns whether a transaction needs the writer after this chain.
    pub(super) fn has_successor(&self) -> bool {
        self.links.lock().has_successor
    }
}

impl Sender {
    /// Waits until the chain is closed or must leave (invariant 5), and returns its commits.
    pub(super) async fn collect(&self) -> Vec<PendingCommit> {
        let limit = Instant::now() + WAIT_MAX;
        loop {
            let now = Instant::now();
            let due = {
                let mut links = self.chain.links.lock();
                // Polling saves each successor from waking this task.
                let due = limit.min(links.offered.unwrap_or(now) + OFFER_MAX);
                if links.head.is_none() || due <= now {
                    links.head = None;
                    return std::mem::take(&mut links.commits);
                }
                due
            };
            // The next iteration tells the two results apart.
            timeout_at(due, self.chain.closed.notified()).await.ok();
        }
    }

    /// Reports the decisions about the next commits.
    pub(super) fn report(&self, decisions: impl Iterator<Item = Decision>) {
        self.decisions.send_modify(|all| all.extend(decisions));
        invariant!(
            self.decisions.borrow().is_sorted_by_key(Result::is_err),
            "the commits that take effect are a prefix of their chain"
        );
    }

    /// Gives the hold to the successor. Returns false if there is none.
    pub(super) fn hand_over(&self) -> bool {
        let mut links = self.chain.links.lock();
        (links.head, links.is_decided) = (None, true);
        links.has_successor
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.hand_over();
    }
}

impl Outcome {
    pub(super) async fn decision(mut self) -> Decision {
        let position = self.position;
        match self.decisions.wait_for(|all| all.len() > position).await {
            Ok(all) => all[position].clone(),
            Err(_) => Err(Failure::new(
                FailureKind::Unknown,
                "the node stopped before the commit completed",
            )),
        }
    }
}
