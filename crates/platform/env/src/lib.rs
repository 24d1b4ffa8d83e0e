//! Abstractions for time, randomness and threads, with real and simulated implementations.
//!
//! Storage, SQLite's VFS, the log and Raft all build on this crate, so it is synchronous and
//! doesn't depend on tokio. Files and sockets have their own abstractions, `sqlrep-disk` and
//! `sqlrep_core::Transport`. The crate also has a few utilities that many crates share:
//! [`MemoryBudget`], [`Latency`], [`Retry`], and parsers for durations and sizes.
//!
//! # Workers and turns
//!
//! All blocking work is owned by a [`Worker`]. Other code queues work for the worker and calls
//! [`Wake::wake`]. The [`Executor`] then calls [`Worker::turn`], which processes the queued work
//! and returns. One such call is a *turn*. A turn never waits for a queue or for another worker, so
//! the same code can be the body of a thread's loop in production and a single event in a
//! simulation.
//!
//! ```text
//!   Actor::send(job) ──► bounded queue ──► turn() on the worker ──► callback with the result
//!      └─ Wake::wake ───────────────────────▲
//! ```
//!
//! # Simulated time
//!
//! [`SimulatedExecutor`] runs all workers on the thread that drives the simulation. A wake
//! schedules a turn after the time that the turn's I/O would take, so requests accumulate during a
//! slow sync just as they do in production. Time comes from a [`Timer`] that the simulation
//! supplies, such as a paused tokio clock. Each call of [`Clock::now`] advances it by at least a
//! microsecond.
//!
//! # What a simulation controls
//!
//! A node gets time, randomness and threads only from this crate and from its tokio runtime, and
//! opens the files of its data directory only through `sqlrep-disk`. The exceptions need a real
//! path: SQLite's checks of a scratch copy or a damaged page, loadable extensions, and the files
//! with which `sqlrep-server` downloads or takes over initial data.
//!
//! Only the names that the manual shows are stable. The rest of this crate is internal to sqlrep.
#![forbid(unsafe_code)]
#![allow(clippy::missing_errors_doc, reason = "the crate is internal")]

mod actor;
mod backoff;
mod budget;
mod capacity;
mod database_id;
mod env;
mod fair_queue;
mod inline;
mod latency;
mod lock;
pub mod memory;
mod pool;
mod pooled;
mod real;
mod retry;
mod shares;
mod simulated;
mod units;
mod variables;

pub use actor::{Actor, Closed, QueueFull};
pub use backoff::Backoff;
pub use budget::{MemoryBudget, Reservation};
pub use capacity::Capacity;
pub use database_id::DatabaseId;
pub use env::Env;
pub use fair_queue::FairQueue;
pub use inline::InlineExecutor;
pub use latency::{Latency, LatencyCounts};
pub use lock::Lock;
pub use pool::Pool;
pub use pooled::PooledExecutor;
pub use real::{OsEntropy, SystemClock, ThreadExecutor};
pub use retry::Retry;
pub use shares::{PoolLimit, PoolShare, Shares};
pub use simulated::{SimulatedClock, SimulatedEntropy, SimulatedExecutor, Timer};
pub use units::{ParseUnitError, parse_duration, parse_size};
pub use variables::expand_variables;

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// Monotonic time since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub Duration);

impl Moment {
    /// Returns the time from `earlier` to this moment, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns this moment plus `by`.
    #[must_use]
    pub fn after(self, by: Duration) -> Self {
        Self(self.0.saturating_add(by))
    }
}

/// Wall-clock time in milliseconds since the Unix epoch. It can jump forward or backward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub u64);

/// A source of time. The clock itself never blocks: asynchronous code waits with tokio's timers or
/// an [`Alarm`], and workers return [`Turn::After`].
///
/// Requirements for an implementation:
/// 1. `now` never decreases, and agrees with the tokio timers of the same runtime, even if they are
///    paused.
/// 2. `wall` may jump in either direction. No safety property depends on it.
/// 3. In a simulation, every call of `now` advances time by at least 1 us. Otherwise a deadline
///    that is checked inside one long SQLite call would never expire.
pub trait Clock: Send + Sync {
    /// Returns the monotonic time.
    fn now(&self) -> Moment;
    /// Returns the wall-clock time.
    fn wall(&self) -> UnixMillis;
    /// Returns a monotonic time that also advances while the machine is suspended, for leases. A
    /// clock that has none always returns `None`, and tokio's time is used instead.
    fn continuous(&self) -> Option<Moment> {
        None
    }
    /// Returns a future that completes after the given time, or `None` if this clock has no timer
    /// that is cheaper than tokio's for an idle thread. It is meant for periodic background work.
    fn alarm(&self, _after: Duration) -> Option<Alarm> {
        None
    }
}

impl fmt::Debug for dyn Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

/// A future that completes at its deadline, and never earlier.
pub type Alarm = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A source of random bits.
///
/// Requirements for an implementation:
/// 1. In a simulation, the same seed produces the same sequence.
/// 2. In production, the bits are secure enough for session tokens.
pub trait Entropy: Send + Sync {
    /// Returns the next 64 random bits.
    fn next(&self) -> u64;

    /// Fills `bytes` with random bits. Override it if one large request is cheaper than many small
    /// ones.
    fn fill(&self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next().to_le_bytes()[..chunk.len()]);
        }
    }
}

/// The result of a worker's turn, which tells the executor when to run the worker again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    /// There is no queued work. Run the worker again when it is woken.
    Idle,
    /// There is more work. Run the worker again after yielding to other workers.
    Again,
    /// Run the worker again after this time, or earlier if it is woken.
    After(Duration),
    /// The worker has finished and should be dropped.
    Stop,
}

/// The owner of some blocking work, such as the log writer, the applier, the page-mode writer, the
/// checkpointer or a reader connection.
///
/// Requirements for an implementation:
/// 1. A turn processes the queued work and returns. It never waits for a queue, for a lock that is
///    held across a turn, or for another worker.
/// 2. Results are delivered through callbacks, which do nothing but pass on a value.
/// 3. Dropping the worker releases its files and connections.
pub trait Worker: Send {
    /// Processes the queued work.
    fn turn(&mut self) -> Turn;
}

/// A handle that wakes a worker. A wake is cheap and can be called from anywhere, including the
/// worker's own turn. Several wakes before a turn are coalesced.
pub trait Wake: Send + Sync {
    /// Schedules a turn.
    fn wake(&self);
}

/// Runs workers. In production, each worker has its own thread. In a simulation, all turns are
/// events on a single thread.
///
/// Requirements for an implementation:
/// 1. Turns of one worker never overlap.
/// 2. A wake is never lost: some turn begins after it.
/// 3. A simulated executor lets the time for a turn's I/O pass *before* the turn, so that requests
///    accumulate during a slow sync as they do in production.
/// 4. A panic in a turn aborts the process, because the worker's state is then unknown.
pub trait Executor: Send + Sync {
    /// Starts `worker`. `name` becomes the name of its thread.
    fn start(&self, name: &'static str, worker: Box<dyn Worker>) -> Arc<dyn Wake>;
    /// Returns the value of a limit, which is at least 1. Only a simulation changes it.
    fn capacity(&self, of: Capacity) -> usize {
        of.standard()
    }
    /// Returns whether `count` is above a limit. A simulation records that it has reached it.
    fn exceeds(&self, capacity: Capacity, count: usize) -> bool {
        count > self.capacity(capacity)
    }
}
