//! Orders the daemon's own writers, so that they needn't ask the leader whether the writer is free.
//!
//! The line never grants the writer. It only rejects or delays a request that the leader wouldn't
//! grant yet. Every transaction still passes through the leader's queue, so other nodes get their
//! turns, and wrong information here costs only time.
//!
//! A waiting thread may have something that its own process needs to finish a transaction, such as
//! an interpreter's global lock. It therefore waits only if another thread of that process is
//! inside the daemon too, which such a lock would prevent, and only while the line moves.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::open_views::lock;

/// Time after which a transaction counts as stalled, and may have lost the writer. It also limits
/// each wait, because SQLite doesn't count that toward `busy_timeout`.
const STALL: Duration = Duration::from_millis(100);

/// Time after which the head probably waits for other nodes. The connections after it then take
/// their own places in the leader's queue.
const REQUEST_STALL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Requesting,
    Working,
    Committing,
}

/// The connection that has the writer, or is the next to request it.
#[derive(Clone, Copy)]
struct Head {
    seat: u64,
    process: u64,
    phase: Phase,
    since: Instant,
}

impl Head {
    fn is_moving(&self, now: Instant) -> bool {
        match self.phase {
            Phase::Requesting => now < self.since + REQUEST_STALL,
            Phase::Working | Phase::Committing => now < self.since + STALL,
        }
    }
}

#[derive(Default)]
pub(super) struct Line {
    head: Option<Head>,
    /// The process and the thread of each waiting seat, by the start of its first wait and its ID.
    waiting: BTreeMap<(Instant, u64), (u64, Thread)>,
    seats: u64,
}

/// One connection's access to the line.
pub(super) struct Seat {
    line: Arc<Mutex<Line>>,
    id: u64,
    /// The kernel's ID for the owner of the connection's locks.
    pub process: u64,
    /// The start of the first wait since the connection had the writer. A retry keeps its place.
    arrived: Option<Instant>,
    clock: fn() -> Instant,
}

impl Seat {
    pub(super) fn new(line: &Arc<Mutex<Line>>, clock: fn() -> Instant) -> Self {
        let mut locked = lock(line);
        locked.seats += 1;
        Self {
            line: line.clone(),
            id: locked.seats,
            process: 0,
            arrived: None,
            clock,
        }
    }

    fn as_head(&self, phase: Phase) -> Head {
        Head {
            seat: self.id,
            process: self.process,
            phase,
            since: (self.clock)(),
        }
    }

    /// Returns whether another connection has the writer, or is about to get it.
    pub(super) fn is_behind(&self) -> bool {
        let head = lock(&self.line).head;
        head.is_some_and(|head| head.seat != self.id && head.is_moving((self.clock)()))
    }

    /// Waits for the earlier writers of the same process. Returns whether the connection may then
    /// wait in the leader's queue, after which it must [`lead`](Self::lead) or
    /// [`leave`](Self::leave).
    pub(super) fn wait(&mut self, patience: Duration) -> bool {
        let start = (self.clock)();
        let place = (*self.arrived.get_or_insert(start), self.id);
        let mut line = lock(&self.line);
        let mut is_parallel = line.waiting.values().any(|(it, _)| *it == self.process);
        loop {
            let head = *line.head.get_or_insert(self.as_head(Phase::Requesting));
            if head.seat == self.id || head.process != self.process {
                return true;
            }
            is_parallel |= head.phase != Phase::Working;
            let now = (self.clock)();
            let left = patience.min(STALL).saturating_sub(now - start);
            if !is_parallel || !head.is_moving(now) || left.is_zero() {
                return head.phase == Phase::Requesting;
            }
            line.waiting
                .insert(place, (self.process, thread::current()));
            drop(line);
            thread::park_timeout(left.min(REQUEST_STALL));
            line = lock(&self.line);
            if line.waiting.remove(&place).is_none() {
                return true;
            }
        }
    }

    /// Records that the connection has the writer, whoever was next in the line.
    pub(super) fn lead(&mut self, phase: Phase) {
        self.arrived = None;
        lock(&self.line).head = Some(self.as_head(phase));
    }

    /// Passes the turn on, if the connection has it.
    pub(super) fn leave(&self) {
        let mut line = lock(&self.line);
        if line.head.take_if(|head| head.seat == self.id).is_some()
            && let Some(((_, seat), (process, thread))) = line.waiting.pop_first()
        {
            line.head = Some(Head {
                seat,
                process,
                ..self.as_head(Phase::Requesting)
            });
            drop(line);
            thread.unpark();
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.leave();
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::LazyLock;

    use super::*;

    /// A clock with which nothing stalls, and a wait ends only with its turn.
    pub(in crate::view) fn stopped() -> Instant {
        static NOW: LazyLock<Instant> = LazyLock::new(Instant::now);
        *NOW
    }

    pub(in crate::view) fn stalled() -> Instant {
        stopped() + STALL
    }

    #[test]
    fn turns_pass_in_the_order_of_the_first_waits() {
        let (line, order) = (Arc::default(), &Mutex::new(Vec::new()));
        let [mut head, late, mut early] = [(); 3].map(|()| Seat::new(&line, stopped));
        head.lead(Phase::Committing);
        early.clock = || stopped() - STALL;
        assert!(!early.wait(Duration::ZERO));
        early.clock = stopped;
        thread::scope(|scope| {
            for (ahead, mut seat) in [late, early].into_iter().enumerate() {
                let waiter = scope.spawn(move || {
                    assert!(seat.wait(STALL) && !seat.is_behind());
                    lock(order).push(seat.id);
                });
                while lock(&line).waiting.len() == ahead && !waiter.is_finished() {
                    thread::yield_now();
                }
            }
            drop(head);
        });
        assert_eq!(*lock(order), [3, 2]);
        assert!(lock(&line).head.is_none());
    }

    #[test]
    fn nobody_waits_for_a_head_that_is_stalled_or_may_need_the_waiting_thread() {
        let line = Arc::default();
        let mut head = Seat::new(&line, stopped);
        assert!(head.wait(STALL));
        assert!(Seat::new(&line, stalled).wait(STALL));
        head.lead(Phase::Working);
        assert!(!Seat::new(&line, stopped).wait(STALL));
        head.lead(Phase::Committing);
        assert!(!Seat::new(&line, stalled).wait(STALL));
    }
}
