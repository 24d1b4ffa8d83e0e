//! The mounts of a node as an operator sees them: their connections, and the state of their
//! application.
//!
//! An application that writes to another file than its mount gets no error. Its supervisor
//! therefore reports to the node, which notices a program that never connects, and an application
//! that has no supervisor.

use sqlrep_env::Lock;
use sqlrep_pages_wire::opening::Application;
use sqlrep_service::monitor::{
    ApplicationState, ApplicationStatus, MountStatus, Problem, ProblemKind,
};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Time after which a report ends. A supervisor repeats it every five seconds.
const REPORT_VALID_FOR: Duration = Duration::from_secs(12);

/// Time that an application has to get a supervisor, and that a program has to open its mount.
const START_MAX: Duration = Duration::from_secs(30);

/// The record of one mount. The node lists it for as long as it exists.
pub struct MountRecord {
    path: String,
    database: Option<String>,
    application: Option<String>,
    state: Lock<State>,
}

struct State {
    connections: u64,
    last_connected: Option<Instant>,
    report: Option<Application>,
    /// The time of `report`, or else of the record's creation.
    reported: Instant,
}

impl MountRecord {
    pub(super) fn add_connection(&self) {
        let mut state = self.state.lock();
        state.connections += 1;
        state.last_connected = Some(Instant::now());
    }

    pub(super) fn remove_connection(&self) {
        self.state.lock().connections -= 1;
    }

    /// Stores a supervisor's report. Returns whether its program has opened the mount.
    pub(super) fn report(&self, mut report: Application) -> bool {
        let mut state = self.state.lock();
        if let (Some(running_ms), Some(connected)) = (report.running_ms, state.last_connected) {
            report.has_opened |= connected.elapsed() <= Duration::from_millis(running_ms);
        }
        let has_opened = report.has_opened;
        state.report = Some(report);
        state.reported = Instant::now();
        has_opened
    }

    fn status(&self) -> MountStatus {
        let state = self.state.lock();
        let application_state = match state.current_report() {
            Some(report) if report.running_ms.is_some() => ApplicationState::Running,
            Some(_) => ApplicationState::Waiting,
            None => ApplicationState::Stopped,
        };
        MountStatus {
            path: self.path.clone(),
            database: self.database.clone(),
            connections: state.connections,
            application: self.application.clone().map(|name| ApplicationStatus {
                name,
                state: application_state,
            }),
        }
    }

    fn problem(&self) -> Option<Problem> {
        let name = self.application.as_ref()?;
        let state = self.state.lock();
        // All mounts have the same supervisor, so one of them reports its absence.
        if self.database.is_none() && state.reported.elapsed() >= START_MAX {
            return Some(ProblemKind::ApplicationStopped.with(format!(
                "{name} isn't running under sqlrep on this machine; start its service, or see why \
                 it fails in its log; if it was started in another way, stop it, because its \
                 writes may not be replicated"
            )));
        }
        let report = state.current_report()?;
        let running = Duration::from_millis(report.running_ms?);
        (!report.has_opened && running >= START_MAX).then(|| {
            ProblemKind::MountUnused.with(format!(
                "{name} is running, but hasn't opened {}; send it a request that needs the \
                 database; if this problem stays, it uses another file, which isn't replicated",
                report.path
            ))
        })
    }
}

impl State {
    fn current_report(&self) -> Option<&Application> {
        let is_current = self.reported.elapsed() < REPORT_VALID_FOR;
        self.report.as_ref().filter(|_| is_current)
    }
}

#[derive(Default)]
pub struct Listing(Lock<Vec<Weak<MountRecord>>>);

impl Listing {
    pub fn add(
        &self,
        path: String,
        database: Option<String>,
        application: Option<String>,
    ) -> Arc<MountRecord> {
        let record = Arc::new(MountRecord {
            path,
            database,
            application,
            state: Lock::new(State {
                connections: 0,
                last_connected: None,
                report: None,
                reported: Instant::now(),
            }),
        });
        self.0.lock().push(Arc::downgrade(&record));
        record
    }

    fn records(&self) -> Vec<Arc<MountRecord>> {
        let mut records = self.0.lock();
        records.retain(|record| record.strong_count() > 0);
        records.iter().filter_map(Weak::upgrade).collect()
    }

    pub fn statuses(&self) -> Vec<MountStatus> {
        self.records().iter().map(|it| it.status()).collect()
    }

    pub fn problems(&self) -> Vec<Problem> {
        let records = self.records();
        records.iter().filter_map(|it| it.problem()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    fn report(running: Option<Duration>, has_opened: bool) -> Application {
        Application {
            path: "/srv/notes.db".to_owned(),
            running_ms: running.map(|it| it.as_secs() * 1000),
            has_opened,
        }
    }

    fn kinds(listing: &Listing) -> Vec<String> {
        listing.problems().into_iter().map(|it| it.kind).collect()
    }

    fn state(listing: &Listing) -> ApplicationState {
        listing.statuses()[0].application.as_ref().unwrap().state
    }

    #[tokio::test(start_paused = true)]
    async fn an_application_without_a_supervisor_is_reported_once() {
        let listing = Listing::default();
        let name = || Some("notes".to_owned());
        let record = listing.add("a".to_owned(), None, name());
        let _named = listing.add("b".to_owned(), Some("b".to_owned()), name());
        let _plain = listing.add("c".to_owned(), None, None);
        assert!(kinds(&listing).is_empty());
        advance(START_MAX).await;
        assert_eq!(kinds(&listing), ["application_stopped"]);

        record.report(report(None, false));
        assert!(kinds(&listing).is_empty());
        assert_eq!(state(&listing), ApplicationState::Waiting);
        advance(REPORT_VALID_FOR).await;
        assert_eq!(state(&listing), ApplicationState::Stopped);
        assert!(kinds(&listing).is_empty());
        advance(START_MAX).await;
        assert_eq!(kinds(&listing), ["application_stopped"]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_since_its_start_counts_for_a_program() {
        let listing = Listing::default();
        let record = listing.add("a".to_owned(), None, Some("notes".to_owned()));
        record.add_connection();
        advance(2 * START_MAX).await;
        assert!(!record.report(report(Some(START_MAX / 2), false)));
        assert!(kinds(&listing).is_empty());
        assert!(!record.report(report(Some(START_MAX), false)));
        assert_eq!(kinds(&listing), ["mount_unused"]);
        assert_eq!(state(&listing), ApplicationState::Running);

        // The supervisor remembers a connection from before the node's restart.
        assert!(record.report(report(Some(START_MAX), true)));
        assert!(kinds(&listing).is_empty());

        record.add_connection();
        record.remove_connection();
        assert!(record.report(report(Some(START_MAX), false)));
        assert_eq!(listing.statuses()[0].connections, 1);
        drop(record);
        assert!(listing.statuses().is_empty());
    }
}
