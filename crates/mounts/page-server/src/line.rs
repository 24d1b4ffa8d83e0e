//! The clients that take turns at one position in the leader's queue. The clients of a socket that
//! accept undecided commits are in one line. Any other has a line to itself.
//!
//! Invariant: the writer is passed from client to client for at most [`PASSING_TIME`]. The next
//! client then joins the end of the leader's queue, so other nodes and HTTP clients get their turn.
//!
//! The leader knows only of the line's position, so `sqlrep activity` shows only its first client.

use super::chain::{Chain, Left};
use super::hold_client::HoldClient;
use super::state::Mounts;
use sqlrep_engine::invariant;
use sqlrep_env::Lock;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Time after the first commit of a hold during which further transactions may begin.
const PASSING_TIME: Duration = Duration::from_millis(15);

#[derive(Default)]
pub(super) struct Line(Lock<State>);

#[derive(Default)]
struct State {
    /// Whether a [`Turn`] exists.
    is_taken: bool,
    /// The longest wait first. A connection has at most one open entry. Each join removes the
    /// closed ones.
    waiting: VecDeque<Waiter>,
}

struct Waiter {
    since: Instant,
    turn: oneshot::Sender<Turn>,
}

/// The front of a line. Dropping it gives the next client its turn, and releases the hold in the
/// background unless a chain needs it.
pub(super) struct Turn {
    /// `None` once the turn has been passed on.
    line: Option<Arc<Line>>,
    pub(super) hold: Arc<HoldClient>,
    /// The commits that precede this turn. The hold is theirs until they are decided.
    pub(super) chain: Option<Arc<Chain>>,
    passes_until: Option<Instant>,
}

impl Line {
    /// Returns the turn if the line is empty, and otherwise its future. Dropping that leaves the
    /// line. The client has been trying to obtain the writer `since` that time.
    pub(super) fn join(
        self: &Arc<Self>,
        mounts: &Arc<Mounts>,
        since: Instant,
    ) -> Result<Turn, oneshot::Receiver<Turn>> {
        let mut state = self.0.lock();
        if !std::mem::replace(&mut state.is_taken, true) {
            return Ok(Turn::new(self.clone(), mounts.clone()));
        }
        let (turn, coming) = oneshot::channel();
        state.waiting.retain(|other| !other.turn.is_closed());
        let at = state.waiting.partition_point(|other| other.since <= since);
        state.waiting.insert(at, Waiter { since, turn });
        Err(coming)
    }

    fn is_awaited(&self) -> bool {
        self.0.lock().waiting.iter().any(|it| !it.turn.is_closed())
    }

    fn next(&self) -> Option<oneshot::Sender<Turn>> {
        let mut state = self.0.lock();
        invariant!(
            state.is_taken,
            "only the one turn of a line passes itself on"
        );
        let next = std::iter::from_fn(|| state.waiting.pop_front())
            .map(|it| it.turn)
            .find(|it| !it.is_closed());
        state.is_taken = next.is_some();
        next
    }
}

impl Turn {
    fn new(line: Arc<Line>, mounts: Arc<Mounts>) -> Self {
        Self {
            line: Some(line),
            hold: HoldClient::new(mounts),
            chain: None,
            passes_until: None,
        }
    }

    /// Returns whether another client is waiting, and may still be given the writer.
    pub(super) fn may_pass(&mut self) -> bool {
        self.line.as_deref().is_some_and(Line::is_awaited) && self.has_time()
    }

    fn has_time(&mut self) -> bool {
        let now = Instant::now();
        now < *self.passes_until.get_or_insert(now + PASSING_TIME)
    }

    /// Ends the turn, and waits for the release of its hold.
    pub(super) async fn end(mut self) {
        if self.pass_on() {
            self.hold.release().await;
        }
    }

    /// Returns whether the hold is no longer needed.
    fn pass_on(&mut self) -> bool {
        let Some(line) = self.line.take() else {
            return false;
        };
        let (next, chain) = (line.next(), self.chain.take());
        let left = match &chain {
            Some(chain) => chain.leave(next.is_some() && self.has_time()),
            None => Left::Decided,
        };
        if let Some(next) = next {
            let turn = match left {
                Left::Offered => Self {
                    line: Some(line),
                    hold: self.hold.clone(),
                    chain,
                    passes_until: self.passes_until,
                },
                Left::Closed | Left::Decided => Self::new(line, self.hold.mounts.clone()),
            };
            // If that client has just left, dropping its turn passes it on.
            drop(next.send(turn));
        }
        left == Left::Decided
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if self.pass_on() {
            self.hold.abandon();
        }
    }
}
