//! Shows the results of the checks in the log and among the node's problems.

use sqlrep_alter::rebuild::Mismatch;
use sqlrep_core::DatabaseId;
use sqlrep_env::Lock;
use sqlrep_service::monitor::{Problem, ProblemKind};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of indexes that the problems name. The log names all of them.
const LISTED_MAX: usize = 20;

/// The messages about the stale indexes of each database.
#[derive(Default)]
pub(crate) struct Report(Lock<BTreeMap<DatabaseId, BTreeSet<String>>>);

impl Report {
    /// Replaces the results for a database, and logs what is new.
    pub(super) fn update(&self, id: DatabaseId, database: &str, found: &[Mismatch]) {
        let before = self.0.lock().get(&id).cloned().unwrap_or_default();
        let mut stale = BTreeSet::new();
        for mismatch in found {
            let (index, repair) = (&mismatch.index.name, mismatch.index.repair());
            match &mismatch.unverified {
                None => stale.extend([format!(
                    "the index {index:?} of the database {database:?} doesn't match the results of \
                     this node's SQLite, so queries may miss rows; run `{repair}`, in the \
                     application if one uses the table through a mount"
                )]),
                Some(reason) if before.is_empty() => tracing::warn!(
                    database,
                    index,
                    reason,
                    "failed to verify an index; if it is stale, `{repair}` repairs it"
                ),
                Some(_) => {}
            }
        }
        for message in stale.difference(&before) {
            tracing::warn!("{message}");
        }
        if !stale.is_empty() {
            self.0.lock().insert(id, stale);
        } else if !before.is_empty() {
            self.forget(id);
            tracing::info!(database, "the database no longer has a stale index");
        }
    }

    pub(super) fn forget(&self, id: DatabaseId) {
        self.0.lock().remove(&id);
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let all = self.0.lock();
        let mut messages = all.values().flatten();
        let mut listed = Vec::from_iter(messages.by_ref().take(LISTED_MAX).cloned());
        let more = messages.count();
        listed.extend((more > 0).then(|| format!("the log names {more} more stale indexes")));
        let problem = |message| ProblemKind::StaleIndex.with(message);
        listed.into_iter().map(problem).collect()
    }
}
