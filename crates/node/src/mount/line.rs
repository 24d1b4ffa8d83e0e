//! The clients that take turns at one place in the leader's queue. With chained commits, all
//! clients of a socket are in one line. Otherwise each has a line to itself.
//!
//! Invariant: the writer is passed from client to client for at most [`PASSING_TIME`]. The next
//! client then joins the end of the leader's queue, so other nodes and HTTP clients get their turn.

use super::chain::{Chain, Left};
use super::seat::{HoldAt, Seat};
use super::state::Mounts;
use sqlrep_env::Lock;
use std::collections::BTreeMap;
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
    tickets: u64,
    /// A connection has at most one entry.
    waiting: BTreeMap<u64, oneshot::Sender<Turn>>,
}

/// A position in a line. Dropping it leaves the line.
pub(super) struct Place {
    line: Arc<Line>,
    ticket: u64,
    turn: oneshot::Receiver<Turn>,
}

/// The front of a line. Dropping it gives the next client its turn.
pub(super) struct Turn {
    /// `None` once the turn has been passed on.
    line: Option<Arc<Line>>,
    pub(super) seat: Arc<Seat>,
    /// The commits that precede this turn. The seat is theirs until they are decided.
    pub(super) chain: Option<Arc<Chain>>,
    passes_until: Option<Instant>,
}

impl Line {
    /// Returns the turn if the line is empty, and otherwise a place at its end.
    pub(super) fn join(self: &Arc<Self>, mounts: &Arc<Mounts>) -> Result<Turn, Place> {
        let (line, mut state) = (self.clone(), self.0.lock());
        if !std::mem::replace(&mut state.is_taken, true) {
            return Ok(Turn::new(line, mounts.clone()));
        }
        state.tickets += 1;
        let (ticket, (sender, turn)) = (state.tickets, oneshot::channel());
        state.waiting.insert(ticket, sender);
        Err(Place { line, ticket, turn })
    }

    fn next(&self) -> Option<oneshot::Sender<Turn>> {
        let mut state = self.0.lock();
        let next = state.waiting.pop_first();
        state.is_taken = next.is_some();
        next.map(|(_, sender)| sender)
    }
}

impl Place {
    /// Waits for the turn. This method is cancel safe.
    pub(super) async fn turn(&mut self) -> Turn {
        let turn = (&mut self.turn).await;
        turn.expect("a place is removed from its line only to receive the turn")
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.line.0.lock().waiting.remove(&self.ticket);
        self.turn.close();
        if let Ok(turn) = self.turn.try_recv() {
            turn.abandon();
        }
    }
}

impl Turn {
    fn new(line: Arc<Line>, mounts: Arc<Mounts>) -> Self {
        Self {
            line: Some(line),
            seat: Seat::new(mounts),
            chain: None,
            passes_until: None,
        }
    }

    /// Returns whether another client is waiting, and may still be given the writer.
    pub(super) fn may_pass(&mut self) -> bool {
        let is_awaited = |line: &Arc<Line>| !line.0.lock().waiting.is_empty();
        self.line.as_ref().is_some_and(is_awaited) && self.has_time()
    }

    fn has_time(&mut self) -> bool {
        let now = Instant::now();
        now < *self.passes_until.get_or_insert(now + PASSING_TIME)
    }

    /// Ends the turn. Returns the hold that the caller must release, unless a chain needs it.
    pub(super) fn end(mut self) -> Option<HoldAt> {
        self.pass_on()
    }

    /// Ends the turn, and releases its hold in the background.
    pub(super) fn abandon(mut self) {
        if let Some(at) = self.pass_on() {
            self.seat.mounts.abandon_hold(at);
        }
    }

    fn pass_on(&mut self) -> Option<HoldAt> {
        let line = self.line.take()?;
        let (next, chain) = (line.next(), self.chain.take());
        let left = match &chain {
            Some(chain) => chain.leave(next.is_some() && self.has_time()),
            None => Left::Decided,
        };
        if let Some(next) = next {
            let turn = match left {
                Left::Offered => Self {
                    line: Some(line),
                    seat: self.seat.clone(),
                    chain,
                    passes_until: self.passes_until,
                },
                Left::Closed | Left::Decided => Self::new(line, self.seat.mounts.clone()),
            };
            if let Err(unwanted) = next.send(turn) {
                unwanted.abandon();
            }
        }
        (left == Left::Decided).then(|| self.seat.take())?
    }
}

impl Drop for Turn {
    /// A turn that has a hold is dropped only together with its node, so the lease ends that hold.
    fn drop(&mut self) {
        self.pass_on();
    }
}
