//! Simulated time on a tokio runtime with a paused clock. One task runs the events in time order
//! until the runtime shuts down.
//!
//! The caller must pause the clock. With a running clock, events are delayed by scheduling latency.

use sqlrep_env::{Lock, Timer};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

type Event = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Schedule {
    /// Pending events, ordered by due time and then by the order of the `after` calls.
    events: BTreeMap<(Duration, u64), Event>,
    next: u64,
}

/// A timer that follows the clock of the tokio runtime in which it was created.
pub struct RuntimeTimer {
    start: Instant,
    schedule: Lock<Schedule>,
    changed: Notify,
}

impl RuntimeTimer {
    /// Starts a timer on the current runtime.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub fn begin() -> Arc<Self> {
        let timer = Arc::new(Self {
            start: Instant::now(),
            schedule: Lock::default(),
            changed: Notify::new(),
        });
        let own = timer.clone();
        tokio::spawn(async move { own.run().await });
        timer
    }

    async fn run(&self) {
        loop {
            let first = self.schedule.lock().events.keys().next().copied();
            let Some((due, number)) = first else {
                self.changed.notified().await;
                continue;
            };
            if due > self.start.elapsed() {
                tokio::select! {
                    biased;
                    () = self.changed.notified() => {}
                    () = tokio::time::sleep_until(self.start + due) => {}
                }
                continue;
            }
            let event = self.schedule.lock().events.remove(&(due, number));
            event.expect("only this task removes events")();
        }
    }
}

impl Timer for RuntimeTimer {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn after(&self, delay: Duration, event: Event) {
        let due = self.start.elapsed() + delay;
        let mut schedule = self.schedule.lock();
        schedule.next += 1;
        let number = schedule.next;
        schedule.events.insert((due, number), event);
        drop(schedule);
        self.changed.notify_one();
    }
}
