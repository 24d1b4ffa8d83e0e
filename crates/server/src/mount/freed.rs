//! The names in a mounted directory that have recently lost their databases.

use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Time for which a file that takes the name of a database is imported without being opened.
const FREED_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Time that another machine gets to import a file in place of a database that it has removed.
const IMPORT_GRACE: Duration = Duration::from_secs(3);

/// Who has deleted or renamed a database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    ThisMachine,
    Unknown,
}

#[derive(Default)]
pub(super) struct FreedNames(BTreeMap<String, (Instant, Cause)>);

impl FreedNames {
    pub(super) fn insert(&mut self, name: &str, cause: Cause) {
        self.0.insert(name.to_owned(), (Instant::now(), cause));
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Returns whether another machine may be about to import a file under `name`.
    pub(super) fn may_be_imported_elsewhere(&self, name: &str) -> bool {
        let freed = self.0.get(name);
        freed.is_some_and(|(at, cause)| *cause == Cause::Unknown && at.elapsed() < IMPORT_GRACE)
    }

    pub(super) fn expire(&mut self) {
        self.0.retain(|_, (at, _)| at.elapsed() < FREED_MAX);
    }
}
