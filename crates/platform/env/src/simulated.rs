//! Deterministic time, randomness and workers. A seed fixes the order of all events, which run on
//! one thread.
//!
//! [`SimulatedExecutor`] runs each turn as an event in simulated time, so that a whole cluster can
//! run in one process.

use crate::lock::Lock;
use crate::{Clock, Entropy, Executor, Moment, Turn, UnixMillis, Wake, Worker};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The time source of a simulation, such as a paused tokio runtime or the simulator's event queue.
///
/// Requirements for an implementation:
/// 1. `now` never decreases.
/// 2. `after` calls `event` exactly once, no earlier than `delay` from now, on the simulation's
///    thread, and never from within `after` itself.
/// 3. Events that are due at the same instant run in the order in which they were scheduled.
pub trait Timer: Send + Sync {
    /// Returns the simulated time since the start of the simulation.
    fn now(&self) -> Duration;
    /// Schedules `event` to be called after `delay`.
    fn after(&self, delay: Duration, event: Box<dyn FnOnce() + Send>);
}

/// A clock that a simulation controls. Each reading adds a microsecond (requirement 3 of
/// [`Clock`]).
pub struct SimulatedClock {
    timer: Option<Arc<dyn Timer>>,
    readings: AtomicU64,
    /// Added to the wall clock, so that tests can make it jump.
    wall_offset_ms: AtomicU64,
}

/// The initial time of the simulated wall clock: 2026-01-01T00:00:00Z.
const WALL_START_MS: u64 = 1_767_225_600_000;

impl SimulatedClock {
    /// Returns a clock that advances only when it is read.
    #[must_use]
    pub fn counting() -> Self {
        Self {
            timer: None,
            readings: AtomicU64::new(0),
            wall_offset_ms: AtomicU64::new(0),
        }
    }

    /// Returns a clock that follows `timer`, plus one microsecond for each reading.
    #[must_use]
    pub fn on(timer: Arc<dyn Timer>) -> Self {
        Self {
            timer: Some(timer),
            ..Self::counting()
        }
    }

    /// Moves the wall clock forward by `by`, as an operator or NTP might.
    pub fn jump(&self, by: Duration) {
        let by_ms =
            u64::try_from(by.as_millis()).expect("a jump is shorter than 500 million years");
        self.wall_offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }
}

impl Clock for SimulatedClock {
    fn now(&self) -> Moment {
        let read = Duration::from_micros(self.readings.fetch_add(1, Ordering::Relaxed) + 1);
        let base = self
            .timer
            .as_ref()
            .map_or(Duration::ZERO, |timer| timer.now());
        Moment(base + read)
    }

    fn wall(&self) -> UnixMillis {
        let passed = u64::try_from(self.now().0.as_millis())
            .expect("a simulation is shorter than 500 million years");
        UnixMillis(WALL_START_MS + passed + self.wall_offset_ms.load(Ordering::Relaxed))
    }
}

/// A seeded pseudorandom generator (SplitMix64: Steele, Lea, Flood, OOPSLA 2014). It is not
/// suitable for secrets.
pub struct SimulatedEntropy(AtomicU64);

impl SimulatedEntropy {
    /// Returns a generator for `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }
}

impl Entropy for SimulatedEntropy {
    fn next(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut word = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }
}

type Cost = Arc<dyn Fn(&'static str) -> Duration + Send + Sync>;

/// Runs each turn as an event in simulated time, delayed by the time that the turn's I/O would
/// take.
pub struct SimulatedExecutor {
    timer: Arc<dyn Timer>,
    cost: Cost,
}

impl SimulatedExecutor {
    /// Creates an executor. `cost` returns the duration of one turn of the named worker.
    #[must_use]
    pub fn new(
        timer: Arc<dyn Timer>,
        cost: impl Fn(&'static str) -> Duration + Send + Sync + 'static,
    ) -> Self {
        Self {
            timer,
            cost: Arc::new(cost),
        }
    }
}

struct Scheduled {
    name: &'static str,
    timer: Arc<dyn Timer>,
    cost: Cost,
    state: Lock<Schedule>,
}

/// Invariant: at most one scheduled event is valid at a time, and `generation` identifies it. An
/// event of an older generation has been superseded by a wake and does nothing.
struct Schedule {
    /// `None` while a turn is running, and permanently once the worker has stopped.
    worker: Option<Box<dyn Worker>>,
    scheduled: bool,
    pending: bool,
    running: bool,
    generation: u64,
}

impl Executor for SimulatedExecutor {
    fn start(&self, name: &'static str, worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        let state = Schedule {
            worker: Some(worker),
            scheduled: false,
            pending: false,
            running: false,
            generation: 0,
        };
        let (timer, cost) = (self.timer.clone(), self.cost.clone());
        Arc::new(SimulatedWake(Arc::new(Scheduled {
            name,
            timer,
            cost,
            state: Lock::new(state),
        })))
    }
}

struct SimulatedWake(Arc<Scheduled>);

impl Wake for SimulatedWake {
    fn wake(&self) {
        let mut state = self.0.state.lock();
        if state.running {
            state.pending = true;
        } else if !state.scheduled && state.worker.is_some() {
            state.scheduled = true;
            Scheduled::schedule(&self.0, &mut state, Duration::ZERO);
        }
    }
}

impl Scheduled {
    /// Schedules the next turn after `pause` plus the cost of the turn.
    fn schedule(this: &Arc<Self>, state: &mut Schedule, pause: Duration) {
        state.generation += 1;
        let (own, generation) = (this.clone(), state.generation);
        let delay = pause + (this.cost)(this.name);
        this.timer
            .after(delay, Box::new(move || Self::event(&own, generation)));
    }

    fn event(this: &Arc<Self>, generation: u64) {
        let worker = {
            let mut state = this.state.lock();
            if state.generation != generation {
                return;
            }
            state.scheduled = false;
            state.pending = false;
            state.running = true;
            state.worker.take()
        };
        let Some(mut worker) = worker else { return };
        let turn = worker.turn();
        let mut state = this.state.lock();
        state.running = false;
        if turn == Turn::Stop {
            return;
        }
        state.worker = Some(worker);
        if state.pending || turn == Turn::Again {
            state.scheduled = true;
            Self::schedule(this, &mut state, Duration::ZERO);
        } else if let Turn::After(pause) = turn {
            // `scheduled` stays false, so that a wake can end the pause early by starting a new
            // generation.
            Self::schedule(this, &mut state, pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Env};
    use std::collections::BTreeMap;

    type Event = Box<dyn FnOnce() + Send>;

    /// A minimal timer: a sorted list of events that the test runs explicitly.
    #[derive(Default)]
    struct EventQueue(Lock<QueueState>);

    /// The current time, the number of events scheduled so far, and the pending events by time and
    /// order.
    type QueueState = (Duration, u64, BTreeMap<(Duration, u64), Event>);

    impl Timer for EventQueue {
        fn now(&self) -> Duration {
            self.0.lock().0
        }
        fn after(&self, delay: Duration, event: Event) {
            let mut queue = self.0.lock();
            queue.1 += 1;
            let key = (queue.0 + delay, queue.1);
            queue.2.insert(key, event);
        }
    }

    impl EventQueue {
        fn run(&self) -> Vec<Duration> {
            let mut times = Vec::new();
            loop {
                let event = {
                    let mut queue = self.0.lock();
                    let Some((key, event)) = queue.2.pop_first() else {
                        return times;
                    };
                    queue.0 = key.0;
                    event
                };
                times.push(self.now());
                event();
            }
        }
    }

    #[test]
    fn requests_are_batched_during_a_slow_turn() {
        let queue = Arc::new(EventQueue::default());
        let env = Env::simulated(1, queue.clone(), |_| Duration::from_millis(4));
        let batches = Arc::new(Lock::new(Vec::new()));
        let actor = Actor::start(&*env.executor, "slow", 64, batches.clone());
        for number in 0..3 {
            actor
                .send(move |batches| batches.lock().push(number))
                .unwrap();
        }
        assert!(
            batches.lock().is_empty(),
            "a turn runs only after its cost has elapsed"
        );
        assert_eq!(
            queue.run(),
            [Duration::from_millis(4)],
            "three wakes are coalesced into one turn"
        );
        assert_eq!(*batches.lock(), [0, 1, 2]);
    }

    #[test]
    fn a_wake_ends_a_pause_and_cancels_its_event() {
        struct Pausing(Arc<Lock<u32>>);
        impl Worker for Pausing {
            fn turn(&mut self) -> Turn {
                *self.0.lock() += 1;
                if *self.0.lock() == 1 {
                    Turn::After(Duration::from_secs(1))
                } else {
                    Turn::Idle
                }
            }
        }
        let queue = Arc::new(EventQueue::default());
        let executor = SimulatedExecutor::new(queue.clone(), |_| Duration::ZERO);
        let turns = Arc::new(Lock::new(0));
        let wake = executor.start("pausing", Box::new(Pausing(turns.clone())));
        wake.wake();
        let timer: &dyn Timer = &*queue;
        let again = wake.clone();
        timer.after(Duration::from_millis(10), Box::new(move || again.wake()));
        queue.run();
        assert_eq!(*turns.lock(), 2);
    }

    #[test]
    fn entropy_is_reproducible_and_each_reading_advances_time() {
        let (a, b) = (Env::inline(5), Env::inline(5));
        for _ in 0..100 {
            assert_eq!(a.entropy.next(), b.entropy.next());
        }
        assert!(a.clock.now() < a.clock.now());
    }
}
