//! The clock, entropy and executor that a node runs with.

use crate::inline::InlineExecutor;
use crate::real::{OsEntropy, SystemClock, ThreadExecutor};
use crate::simulated::{SimulatedClock, SimulatedEntropy, SimulatedExecutor, Timer};
use crate::{Clock, Entropy, Executor};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// The clock, entropy source and executor of a node.
#[derive(Clone)]
pub struct Env {
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The executor for blocking work.
    pub executor: Arc<dyn Executor>,
}

impl Env {
    /// Returns the production environment: the system's clocks and randomness, and one thread per
    /// worker.
    #[must_use]
    pub fn real() -> Self {
        Self {
            clock: Arc::new(SystemClock::start()),
            entropy: Arc::new(OsEntropy),
            executor: Arc::new(ThreadExecutor),
        }
    }

    /// Returns an environment for single-threaded tests. Its clock advances only when it is read,
    /// its entropy is seeded, and turns run inside `wake`.
    #[must_use]
    pub fn inline(seed: u64) -> Self {
        Self {
            clock: Arc::new(SimulatedClock::counting()),
            entropy: Arc::new(SimulatedEntropy::new(seed)),
            executor: Arc::new(InlineExecutor),
        }
    }

    /// Returns a deterministic environment that runs on `timer`. `cost` returns the duration of one
    /// turn of the named worker.
    #[must_use]
    pub fn simulated(
        seed: u64,
        timer: Arc<dyn Timer>,
        cost: impl Fn(&'static str) -> Duration + Send + Sync + 'static,
    ) -> Self {
        Self {
            clock: Arc::new(SimulatedClock::on(timer.clone())),
            entropy: Arc::new(SimulatedEntropy::new(seed)),
            executor: Arc::new(SimulatedExecutor::new(timer, cost)),
        }
    }
}

impl fmt::Debug for Env {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Env")
    }
}
