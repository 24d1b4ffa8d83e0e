//! The reports of ordinary SQLite files next to mounts, from the server and from FUSE daemons.

use sqlrep_env::Lock;
use sqlrep_service::monitor::{Problem, ProblemKind};
use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;
use tokio::time::Instant;

/// Time after which a report that isn't repeated ends, because its daemon has stopped.
const VALID_FOR: Duration = Duration::from_secs(30);

const DIRECTORIES_MAX: usize = 64;

type Reports = BTreeMap<String, (Instant, String)>;

#[derive(Default)]
pub struct Unreplicated(Lock<Reports>);

impl Unreplicated {
    fn current(&self) -> MutexGuard<'_, Reports> {
        let mut reports = self.0.lock();
        reports.retain(|_, (at, _)| at.elapsed() < VALID_FOR);
        reports
    }

    pub fn report(&self, directory: String, problem: Option<String>) {
        let mut reports = self.current();
        reports.remove(&directory);
        if let Some(problem) = problem.filter(|_| reports.len() < DIRECTORIES_MAX) {
            reports.insert(directory, (Instant::now(), problem));
        }
    }

    pub fn problems(&self) -> Vec<Problem> {
        let problem =
            |(_, message): &(_, String)| ProblemKind::UnreplicatedFile.with(message.clone());
        self.current().values().map(problem).collect()
    }
}
