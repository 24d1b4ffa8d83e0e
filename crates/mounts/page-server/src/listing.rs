//! The mounts of a node as an operator sees them: their connections, and the state of their
//! application.
//!
//! An application that writes to another file than its mount gets no error. Its supervisor
//! therefore reports to the node, which notices a program that never connects, and an application
//! that has no supervisor. A supervisor that exits with its program can't see a crash loop, so the
//! node counts the starts too.

use super::starts::Starts;
use sqlrep_engine::settings::ServiceRevision;
use sqlrep_env::Lock;
use sqlrep_pages_wire::TEXT_BYTES_MAX;
use sqlrep_pages_wire::opening::{Application, Troubles};
use sqlrep_service::monitor::{
    ApplicationState, ApplicationStatus, MountStatus, Problem, ProblemKind,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Time after which a report ends. A supervisor repeats it every five seconds.
const REPORT_VALID_FOR: Duration = Duration::from_secs(12);

/// Time that an application has to get a supervisor, and that a program has to open its mount.
const START_MAX: Duration = Duration::from_secs(30);

/// Maximum number of paths that wait for a supervisor to fetch them.
const WRITTEN_MAX: usize = 64;

/// The record of one mount. The node lists it for as long as it exists.
pub struct MountRecord {
    path: String,
    database: Option<String>,
    application: Option<String>,
    /// The revision of the application's set-up on this machine.
    revision: u64,
    state: Lock<State>,
}

struct State {
    connections: u64,
    last_connected: Option<Instant>,
    report: Option<Application>,
    /// The time of `report`, or else of the record's creation.
    reported: Instant,
    starts: Starts,
    /// They end together with `report`.
    troubles: Troubles,
    /// The ordinary databases that the application's programs have written.
    written: BTreeSet<String>,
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
        if let Some(running_ms) = report.running_ms {
            state.starts.observe(Duration::from_millis(running_ms));
        }
        if state.current_report().is_none() {
            state.troubles = Troubles::default();
        }
        let has_opened = report.has_opened;
        state.report = Some(report);
        state.reported = Instant::now();
        has_opened
    }

    pub(super) fn report_troubles(&self, troubles: Troubles) {
        self.state.lock().troubles = troubles;
    }

    pub(super) fn note_written(&self, path: String) {
        let written = &mut self.state.lock().written;
        if written.len() < WRITTEN_MAX && path.len() < TEXT_BYTES_MAX {
            written.insert(path);
        }
    }

    /// Removes as many paths as fit into one text, and returns that text.
    pub(super) fn take_written(&self) -> String {
        let mut text = String::new();
        self.state.lock().written.retain(|path| {
            let fits = text.len() + path.len() < TEXT_BYTES_MAX;
            if fits {
                text.extend([path, "\0"]);
            }
            !fits
        });
        text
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

    /// Returns the problems of the application as a whole.
    fn application_problems(&self, name: &str, latest: ServiceRevision) -> Vec<Problem> {
        let state = self.state.lock();
        let mut problems = Vec::new();
        if state.reported.elapsed() >= START_MAX {
            problems.push(ProblemKind::ApplicationStopped.with(format!(
                "{name} isn't running under sqlrep on this machine; start its service, or see why \
                 it fails in its log; if it was started in another way, stop it, because its \
                 writes may not be replicated"
            )));
        }
        let troubles = state.current_report().map(|_| state.troubles.clone());
        let troubles = troubles.unwrap_or_default();
        let outdated = (latest.number > self.revision).then(|| match latest.is_removed {
            true => format!(
                "has moved out on another machine; stop it here, and run sqlrep init move-out \
                 --service {name}"
            ),
            false => "has a newer set-up in the cluster than on this machine; stop it here, run \
                      sqlrep init, and follow its advice"
                .to_owned(),
        });
        let failure = troubles.failure.or_else(|| state.starts.describe_loop());
        for (kind, text) in [
            (ProblemKind::ApplicationFailing, failure),
            (ProblemKind::PortUnreachable, troubles.port),
            (ProblemKind::TakeoverBlocked, outdated.or(troubles.obstacle)),
        ] {
            problems.extend(text.map(|text| kind.with(format!("{name} {text}"))));
        }
        problems
    }

    fn unused_problem(&self, name: &str) -> Option<Problem> {
        let state = self.state.lock();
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
        application: Option<(String, u64)>,
    ) -> Arc<MountRecord> {
        let (application, revision) = application.unzip();
        let record = Arc::new(MountRecord {
            path,
            database,
            application,
            revision: revision.unwrap_or(0),
            state: Lock::new(State {
                connections: 0,
                last_connected: None,
                report: None,
                reported: Instant::now(),
                starts: Starts::default(),
                troubles: Troubles::default(),
                written: BTreeSet::new(),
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

    /// `revision_of` returns the revision of an application's set-up in the cluster.
    pub fn problems(&self, revision_of: impl Fn(&str) -> ServiceRevision) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut applications = BTreeMap::<_, Vec<_>>::new();
        for record in self.records() {
            if let Some(name) = record.application.clone() {
                applications.entry(name).or_default().push(record);
            }
        }
        for (name, mounts) in applications {
            // An application has one supervisor, which sends its troubles to the first mount.
            problems.extend(mounts[0].application_problems(&name, revision_of(&name)));
            // A program may need its further databases only rarely.
            let unused = mounts.iter().map(|it| it.unused_problem(&name));
            let unused: Option<Vec<_>> = unused.collect();
            problems.extend(unused.into_iter().flatten().take(1));
        }
        problems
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

    fn notes() -> Option<(String, u64)> {
        Some(("notes".to_owned(), 0))
    }

    fn kinds(listing: &Listing) -> Vec<String> {
        listing
            .problems(|_| ServiceRevision::default())
            .into_iter()
            .map(|it| it.kind)
            .collect()
    }

    fn state(listing: &Listing) -> ApplicationState {
        listing.statuses()[0].application.as_ref().unwrap().state
    }

    #[tokio::test(start_paused = true)]
    async fn an_application_without_a_supervisor_is_reported_once() {
        let listing = Listing::default();
        let record = listing.add("a".to_owned(), None, notes());
        let _named = listing.add("b".to_owned(), Some("b".to_owned()), notes());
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
    async fn each_application_is_reported_also_without_the_default_database() {
        let listing = Listing::default();
        let _first = listing.add("a".to_owned(), None, notes());
        let wiki = Some(("wiki".to_owned(), 0));
        let _second = listing.add("b".to_owned(), Some("b".to_owned()), wiki);
        advance(START_MAX).await;
        assert_eq!(kinds(&listing), ["application_stopped"; 2]);
    }

    #[tokio::test(start_paused = true)]
    async fn supervisors_that_keep_replacing_each_other_are_a_failure() {
        let listing = Listing::default();
        let record = listing.add("a".to_owned(), None, notes());
        for _ in 0..20 {
            record.report(report(Some(Duration::ZERO), false));
            advance(Duration::from_secs(2)).await;
        }
        assert_eq!(kinds(&listing), ["application_failing"]);
    }

    #[tokio::test(start_paused = true)]
    async fn troubles_end_with_their_supervisor() {
        let listing = Listing::default();
        let record = listing.add("a".to_owned(), None, notes());
        record.report(report(None, false));
        record.report_troubles(Troubles {
            failure: Some("has failed".to_owned()),
            obstacle: Some("can't start".to_owned()),
            port: Some("doesn't listen".to_owned()),
        });
        let all = [
            "application_failing",
            "port_unreachable",
            "takeover_blocked",
        ];
        assert_eq!(kinds(&listing), all);
        assert_eq!(
            listing.problems(|_| ServiceRevision::default())[0].message,
            "notes has failed"
        );
        advance(REPORT_VALID_FOR).await;
        assert!(kinds(&listing).is_empty());
        record.report(report(None, false));
        assert!(kinds(&listing).is_empty());
    }

    #[test]
    fn a_machine_that_has_missed_a_change_is_reported() {
        let listing = Listing::default();
        let _record = listing.add("a".to_owned(), None, Some(("notes".to_owned(), 2)));
        let problems =
            |number, is_removed| listing.problems(|_| ServiceRevision { number, is_removed });
        assert!(problems(2, false).is_empty());
        for is_removed in [false, true] {
            let problem = problems(3, is_removed).remove(0);
            assert_eq!(problem.kind, "takeover_blocked");
            assert_eq!(problem.message.contains("init move-out"), is_removed);
        }
    }

    #[test]
    fn written_paths_are_bounded_and_passed_on_once() {
        let record = Listing::default().add("a".to_owned(), None, notes());
        for number in 0..2 * WRITTEN_MAX {
            record.note_written(format!("/{number:01000}"));
        }
        let texts = std::iter::repeat_with(|| record.take_written());
        let texts = Vec::from_iter(texts.take_while(|text| !text.is_empty()));
        assert!(texts.iter().all(|text| text.len() <= TEXT_BYTES_MAX));
        assert_eq!(texts.concat().split_terminator('\0').count(), WRITTEN_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_connection_since_its_start_counts_for_a_program() {
        let listing = Listing::default();
        let record = listing.add("a".to_owned(), None, notes());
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

    #[tokio::test(start_paused = true)]
    async fn an_application_need_not_open_all_of_its_databases() {
        let listing = Listing::default();
        let [first, second] = ["a", "b"].map(|path| listing.add(path.to_owned(), None, notes()));
        first.report(report(Some(START_MAX), false));
        second.report(report(Some(START_MAX), false));
        assert_eq!(kinds(&listing), ["mount_unused"]);
        second.report(report(Some(START_MAX), true));
        assert_eq!(kinds(&listing), [""; 0]);
    }
}
