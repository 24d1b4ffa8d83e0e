//! Judges how a service runs, from what systemd says about its units.

use crate::systemd::Unit;
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// A service that has been active this long has started successfully.
const LASTING: Duration = Duration::from_secs(20);

/// Time after which a service that isn't active is reported.
const START_MAX: Duration = Duration::from_secs(30);

/// A crash loop has this many automatic restarts within this time.
const LOOP_RESTARTS: usize = 3;
const LOOP_TIME: Duration = Duration::from_secs(300);

/// Each text completes a sentence about the application.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Starting,
    Lasting,
    /// Something is wrong that another machine wouldn't do better.
    Ailing(String),
    Looping(String),
    /// The service has stopped, and systemd won't restart it.
    Down(String),
}

pub(super) struct Progress {
    restarts: BTreeMap<String, Restarts>,
    /// The time of the turn's start, or the last at which the service was lasting.
    lasted: Instant,
    /// The current run, as systemd's timestamp and as a time.
    run: Option<(u64, Instant)>,
    active_since: Option<Instant>,
    was_down: bool,
}

/// The automatic restarts of one unit.
struct Restarts {
    count: u64,
    /// The times of the last few.
    recent: Vec<Instant>,
}

impl Restarts {
    fn observe(&mut self, count: u64, now: Instant) {
        // A start by hand resets systemd's counter.
        let added = count.checked_sub(self.count).unwrap_or(count);
        self.count = count;
        self.recent
            .extend((0..added).take(LOOP_RESTARTS).map(|_| now));
        self.recent.retain(|at| now - *at < LOOP_TIME);
        let excess = self.recent.len().saturating_sub(LOOP_RESTARTS);
        self.recent.drain(..excess);
    }

    /// A loop is over once its last run has lasted.
    fn is_looping(&self, now: Instant) -> bool {
        (self.recent.get(LOOP_RESTARTS - 1)).is_some_and(|last| now - *last < LASTING)
    }
}

/// Converts one of systemd's monotonic timestamps, which are in microseconds.
fn time_of(timestamp: u64, now: Instant) -> Instant {
    let clock = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    let age = clock.saturating_sub(Duration::from_micros(timestamp));
    now.checked_sub(age).unwrap_or(now)
}

fn describe(unit: &Unit, event: &str) -> String {
    let name = &unit.name;
    format!("fails on this machine: {name} {event}; see journalctl -u {name}")
}

impl Progress {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            restarts: BTreeMap::new(),
            lasted: now,
            run: None,
            active_since: None,
            was_down: false,
        }
    }

    /// Returns when the current run began, which is before its program could open a database.
    pub(super) fn started(&self) -> Option<std::time::Instant> {
        self.run.map(|(_, at)| at.into_std())
    }

    /// The first of the `units` is the service's own.
    pub(super) fn observe(&mut self, units: &[Unit], now: Instant) -> Verdict {
        let own = &units[0];
        self.follow_run(own, now);
        // A service that has ended without an error is started again by its socket.
        let is_idle = own.property("ActiveState") == "inactive"
            && units.iter().any(|it| it.is_socket() && it.is_active());
        let is_lasting = is_idle || self.active_since.is_some_and(|at| now - at >= LASTING);
        if is_lasting {
            self.lasted = now;
        }
        let looping = Vec::from_iter(units.iter().map(|unit| self.is_looping(unit, now)));

        // During an operator's stop, the service is down a moment before the intent ends.
        let is_down = own.is_down() && !is_idle;
        if std::mem::replace(&mut self.was_down, is_down) && is_down {
            let event = match own.property("Result") {
                "success" if !own.is_on("ConditionResult") => "has an unmet condition".to_owned(),
                result => format!("has ended with the result {result:?}"),
            };
            return Verdict::Down(describe(own, &event));
        }
        if looping[0] {
            return Verdict::Looping(describe(own, "keeps crashing"));
        }
        if !own.is_active() && now - self.lasted >= START_MAX {
            let event = format!(
                "isn't active, but in the state {}",
                own.property("SubState")
            );
            return Verdict::Ailing(describe(own, &event));
        }
        let mut others = units.iter().zip(looping).skip(1);
        match others.find(|(unit, loops)| *loops || unit.property("ActiveState") == "failed") {
            Some((unit, _)) => Verdict::Ailing(describe(unit, "doesn't keep running")),
            None if is_lasting => Verdict::Lasting,
            None => Verdict::Starting,
        }
    }

    fn follow_run(&mut self, unit: &Unit, now: Instant) {
        let is_between = ["inactive", "failed"].contains(&unit.property("ActiveState"))
            || unit.property("SubState").starts_with("auto-restart");
        let timestamp = unit.property("InactiveExitTimestampMonotonic").parse().ok();
        let timestamp = timestamp.filter(|_| !is_between);
        if timestamp != self.run.map(|(timestamp, _)| timestamp) {
            self.run = timestamp.map(|it| (it, time_of(it, now)));
            self.active_since = None;
        }
        self.active_since = unit.is_active().then(|| self.active_since.unwrap_or(now));
    }

    fn is_looping(&mut self, unit: &Unit, now: Instant) -> bool {
        let count = unit.property("NRestarts").parse().unwrap_or(0);
        let restarts = self.restarts.entry(unit.name.clone()).or_insert(Restarts {
            count,
            recent: Vec::new(),
        });
        restarts.observe(count, now);
        restarts.is_looping(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Service {
        progress: Progress,
        began: Instant,
        other: Option<(&'static str, &'static str)>,
    }

    impl Service {
        fn new() -> Self {
            let began = Instant::now();
            Self {
                progress: Progress::new(began),
                began,
                other: None,
            }
        }

        /// Returns the verdict as text.
        fn at(&mut self, seconds: u64, state: &str, restarts: u64) -> String {
            let shown = format!(
                "ActiveState={state}\nNRestarts={restarts}\nResult=exit-code\n\
                 InactiveExitTimestampMonotonic={restarts}"
            );
            let mut units = vec![Unit::new("a.service", &shown)];
            let other = |(name, state)| Unit::new(name, &format!("ActiveState={state}"));
            units.extend(self.other.map(other));
            let now = self.began + Duration::from_secs(seconds);
            format!("{:?}", self.progress.observe(&units, now))
        }
    }

    #[test]
    fn rare_crashes_are_left_to_systemd_and_frequent_ones_are_a_loop() {
        let mut service = Service::new();
        for restarts in 0..5 {
            assert_eq!(service.at(200 * restarts, "active", restarts), "Starting");
            assert_eq!(
                service.at(200 * restarts + 20, "active", restarts),
                "Lasting"
            );
        }
        assert!(service.at(830, "active", 5).starts_with("Looping"));
        assert_eq!(service.at(850, "active", 5), "Lasting");
    }

    #[test]
    fn a_service_is_down_only_without_a_job_and_at_the_second_look() {
        let mut service = Service::new();
        assert_eq!(service.at(1, "inactive\nJob=7", 0), "Starting");
        assert_eq!(service.at(2, "failed", 0), "Starting");
        assert!(service.at(3, "failed", 0).contains("exit-code"));
    }

    #[test]
    fn a_start_that_never_ends_is_reported_without_a_handover() {
        let mut service = Service::new();
        assert_eq!(service.at(29, "activating", 0), "Starting");
        assert!(service.at(30, "activating", 0).starts_with("Ailing"));
        assert_eq!(service.at(31, "active", 0), "Starting");
        assert_eq!(service.at(51, "active", 0), "Lasting");
    }

    #[test]
    fn an_idle_service_behind_a_socket_is_fine_and_a_failed_worker_is_not() {
        let mut service = Service::new();
        service.other = Some(("a.socket", "active"));
        assert_eq!(
            [60, 61].map(|at| service.at(at, "inactive", 0)),
            ["Lasting"; 2]
        );
        service.other = Some(("worker.service", "failed"));
        let verdict = service.at(62, "active", 0);
        assert!(verdict.starts_with("Ailing") && verdict.contains("worker.service"));
    }
}
