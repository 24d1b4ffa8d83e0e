//! The files and the catalog of a mounted directory, which its connections and tasks share.

use super::placeholders::Placeholders;
use sqlrep_core::{CatalogError, Retry};
use sqlrep_pages_wire::{Failure, FailureKind};
use sqlrep_service::Admin;
use sqlrep_service::catalog::{Catalog, DatabaseError};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::watch;

/// Maximum number of files that the node's problem names.
const LISTED_MAX: usize = 10;

pub(super) fn rejected(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Rejected, why.to_string())
}

pub(super) fn unavailable(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Unavailable, why.to_string())
}

/// The library repeats an open after an unknown outcome, but not a deletion or a renaming.
pub(super) fn failure(error: DatabaseError) -> Failure {
    match error {
        // Another client has changed the name since it was looked up.
        DatabaseError::Change(CatalogError::Exists | CatalogError::Unbound)
        | DatabaseError::Read(_) => unavailable(error),
        _ => match error.retry() {
            Retry::Safe => unavailable(error),
            Retry::Ambiguous => Failure::new(FailureKind::Unknown, error.to_string()),
            Retry::Useless => rejected(error),
        },
    }
}

pub(super) struct Contents {
    pub(super) admin: Arc<dyn Admin>,
    placeholders: Mutex<Placeholders>,
    /// What is wrong with each file. The empty name stands for the whole directory.
    problems: Mutex<BTreeMap<String, String>>,
    summary: watch::Sender<Option<String>>,
}

impl Contents {
    pub(super) fn new(
        admin: Arc<dyn Admin>,
        placeholders: Placeholders,
        summary: watch::Sender<Option<String>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            admin,
            placeholders: Mutex::new(placeholders),
            problems: Mutex::default(),
            summary,
        })
    }

    pub(super) fn catalog(&self) -> &dyn Catalog {
        self.admin.catalog().expect("every node has a catalog")
    }

    /// Runs `job` with a catalog that is at least as new as that of every earlier job.
    pub(super) async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&mut Placeholders, &sqlrep_core::Catalog) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let contents = self.clone();
        let run = move || {
            let placeholders = contents.placeholders.lock();
            let mut placeholders = placeholders.unwrap_or_else(PoisonError::into_inner);
            let catalog = contents.catalog().watch().borrow().clone();
            job(&mut placeholders, &catalog)
        };
        tokio::task::spawn_blocking(run).await?
    }

    /// Like [`with_files`](Self::with_files), for a request that concerns one name.
    pub(super) async fn with_name<T: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        job: impl FnOnce(&mut Placeholders, &sqlrep_core::Catalog, &str) -> io::Result<T>
        + Send
        + 'static,
    ) -> Result<T, Failure> {
        let name = name.to_owned();
        let done = self.with_files(move |files, catalog| job(files, catalog, &name));
        done.await.map_err(rejected)
    }

    /// Sets or clears the problem of a file.
    pub(super) fn report(&self, name: &str, problem: Option<String>) {
        let mut problems = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        match problem {
            Some(problem) => problems.insert(name.to_owned(), problem),
            None => problems.remove(name),
        };
        let listed = problems.iter().take(LISTED_MAX);
        let mut parts = Vec::from_iter(listed.map(|(name, why)| match &**name {
            "" => why.clone(),
            _ => format!("{name:?} in the mounted directory: {why}"),
        }));
        let others = problems.len() - parts.len();
        parts.extend((others > 0).then(|| format!("{others} more files have problems")));
        self.summary
            .send_replace((!parts.is_empty()).then(|| parts.join(". ")));
    }
}
