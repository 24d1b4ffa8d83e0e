//! The operating system's clocks, randomness and threads. No other code in the workspace may use
//! them directly.
#![allow(
    clippy::disallowed_methods,
    reason = "this module wraps these calls for the whole workspace"
)]

use crate::lock::Lock;
use crate::{Clock, Entropy, Executor, Moment, Turn, UnixMillis, Wake, Worker};
use std::sync::{Arc, Condvar, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The system's clocks. Monotonic time is measured from [`start`](Self::start).
#[derive(Debug)]
pub struct SystemClock {
    started: Instant,
}

impl SystemClock {
    /// Returns a clock whose monotonic time starts at zero now.
    #[must_use]
    pub fn start() -> Self {
        Self {
            started: Instant::now(),
        }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Moment {
        Moment(self.started.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        // A clock that is set before 1970 reads as 1970. No safety property depends on it.
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or(Duration::ZERO);
        UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    // FreeBSD has clocks of both names, but they stop while the machine is suspended.
    #[cfg(any(target_os = "linux", target_os = "macos"))]
    fn continuous(&self) -> Option<Moment> {
        #[cfg(target_os = "linux")]
        let clock = rustix::time::ClockId::Boottime;
        // `Instant` uses `CLOCK_UPTIME_RAW`, which excludes sleep.
        #[cfg(target_os = "macos")]
        let clock = rustix::time::ClockId::Monotonic;
        let now = rustix::time::clock_gettime(clock);
        Duration::try_from(now).ok().map(Moment)
    }
}

/// The operating system's random number generator.
#[derive(Debug)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn next(&self) -> u64 {
        getrandom::u64().expect("the operating system provides randomness after boot")
    }

    fn fill(&self, bytes: &mut [u8]) {
        getrandom::fill(bytes).expect("the operating system provides randomness after boot");
    }
}

/// An executor that runs each worker on its own thread.
#[derive(Debug)]
pub struct ThreadExecutor;

/// The signal that an idle worker's thread waits for.
///
/// Invariant: a wake sets `pending`, and only the worker's thread clears it, before the turn that
/// handles the wake.
#[derive(Default)]
struct WakeSignal {
    pending: Lock<bool>,
    condvar: Condvar,
}

impl Wake for WakeSignal {
    fn wake(&self) {
        *self.pending.lock() = true;
        self.condvar.notify_one();
    }
}

impl WakeSignal {
    /// Waits for a wake, or until `limit` has elapsed.
    fn wait(&self, limit: Option<Duration>) {
        let pending = self.pending.lock();
        let mut pending = match limit {
            None => self
                .condvar
                .wait_while(pending, |pending| !*pending)
                .unwrap_or_else(PoisonError::into_inner),
            Some(limit) => {
                self.condvar
                    .wait_timeout_while(pending, limit, |pending| !*pending)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            }
        };
        *pending = false;
    }
}

/// Aborts the process if a turn panics (requirement 4 of [`Executor`]). The worker's state is
/// unknown after a panic, and a node that kept running without its log writer would appear healthy.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

impl Executor for ThreadExecutor {
    fn start(&self, name: &'static str, mut worker: Box<dyn Worker>) -> Arc<dyn Wake> {
        let signal = Arc::new(WakeSignal::default());
        let own = signal.clone();
        let run = move || {
            let _guard = AbortOnPanic;
            loop {
                match worker.turn() {
                    Turn::Idle => own.wait(None),
                    Turn::Again => std::thread::yield_now(),
                    Turn::After(limit) => own.wait(Some(limit)),
                    Turn::Stop => return,
                }
            }
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(run)
            .expect("failed to start a worker thread, without which the node can't run");
        signal
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Actor, Env};
    use std::sync::mpsc;

    #[test]
    fn a_thread_runs_jobs_and_ends_when_the_last_handle_is_dropped() {
        let env = Env::real();
        let (sender, receiver) = mpsc::channel();
        let actor = Actor::start(&*env.executor, "test", 1024, sender);
        for number in 0..100 {
            actor
                .send(move |sender| sender.send(number).unwrap())
                .unwrap();
        }
        drop(actor);
        // The iterator ends only when the worker has dropped its state, which is the sender.
        assert!(receiver.iter().eq(0..100));
    }

    #[test]
    fn monotonic_time_advances_and_wall_time_is_plausible() {
        let clock = SystemClock::start();
        let before = clock.now();
        while clock.now() == before {}
        assert!(clock.now().since(before) > Duration::ZERO);
        assert!(clock.wall() > UnixMillis(1_700_000_000_000));
    }
}
