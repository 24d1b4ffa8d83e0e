//! Serves a [mounted directory](sqlrep_pages_wire::directory).
//!
//! Invariant: an application gets a database only if the directory has its placeholder, or has had
//! no other file for it. A program that has deleted, emptied or overwritten the file without
//! `libsqlrep` expects other contents than the database has.

use super::files::MountFiles;
use super::first_request;
use super::placeholders::{Found, Placeholders, unsuitable};
use sqlrep_core::{CatalogError, DatabaseId, Retry};
use sqlrep_node::{MountedDatabase, NamedMounts, PageService, PageServiceOptions};
use sqlrep_pages_wire::directory::{OpenMode, Request};
use sqlrep_pages_wire::{Failure, FailureKind, Message, Response};
use sqlrep_service::Admin;
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError, check_name};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

/// Minimum interval between two comparisons of the directory with the whole catalog.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum time by which a placeholder's modification time precedes the database's last change.
const TOUCH_INTERVAL: Duration = Duration::from_secs(2);

/// The age from which a program may have chosen a placeholder for its modification time.
const OLD: Duration = Duration::from_secs(60);

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Maximum time until a new connection sends its request.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(60);

fn rejected(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Rejected, why.to_string())
}

fn unavailable(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Unavailable, why.to_string())
}

/// The library repeats an open after an unknown outcome, but not a deletion or a renaming.
fn failure(error: DatabaseError) -> Failure {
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

fn check_file_name(name: &str) -> Result<(), Failure> {
    if name == DEFAULT_DATABASE {
        return Err(rejected("the default database needs --mount"));
    }
    check_name(name).map_err(rejected)?;
    unsuitable(name).map_or(Ok(()), |why| Err(rejected(why)))
}

pub(super) struct Directory {
    admin: Arc<dyn Admin>,
    source: NamedMounts,
    options: PageServiceOptions,
    connections: Semaphore,
    placeholders: Mutex<Placeholders>,
    /// Whether the modification times include the changes from before the start.
    has_touched: AtomicBool,
}

impl Directory {
    pub(super) fn new(
        admin: Arc<dyn Admin>,
        source: NamedMounts,
        options: PageServiceOptions,
        files: MountFiles,
    ) -> Arc<Self> {
        Arc::new(Self {
            admin,
            source,
            connections: Semaphore::new(options.connections_max.min(Semaphore::MAX_PERMITS)),
            options,
            placeholders: Mutex::new(Placeholders::new(files)),
            has_touched: AtomicBool::new(false),
        })
    }

    fn catalog(&self) -> &dyn Catalog {
        self.admin.catalog().expect("every node has a catalog")
    }

    /// Runs `job` with a catalog that is at least as new as that of every earlier job.
    async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&mut Placeholders, &sqlrep_core::Catalog) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = self.clone();
        let run = move || {
            let placeholders = directory.placeholders.lock();
            let mut placeholders = placeholders.unwrap_or_else(PoisonError::into_inner);
            let catalog = directory.catalog().watch().borrow().clone();
            job(&mut placeholders, &catalog)
        };
        tokio::task::spawn_blocking(run).await?
    }

    /// Keeps the placeholders up to date, and reports why it can't. Never returns.
    pub(super) async fn follow_catalog(self: &Arc<Self>, problem: watch::Sender<Option<String>>) {
        // An outdated catalog would remove the placeholders of live databases.
        loop {
            match self.catalog().describe(DEFAULT_DATABASE).await {
                Ok(_) if self.catalog().is_enabled_here() => break,
                Ok(_) => drop(problem.send_replace(Some(DatabaseError::Disabled.to_string()))),
                Err(error) => tracing::debug!(%error, "the mounted directory waits for a leader"),
            }
            sleep(RETRY_DELAY).await;
        }
        let mut catalog = self.catalog().watch();
        loop {
            catalog.mark_unchanged();
            let error = self.with_files(Placeholders::follow).await.err();
            problem.send_replace(error.as_ref().map(io::Error::to_string));
            if error.is_some() {
                sleep(RETRY_DELAY).await;
                continue;
            }
            sleep(FOLLOW_INTERVAL).await;
            if catalog.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Touches the placeholder of each database that changes, because a cleanup by age would
    /// otherwise delete one that is in use. Any of them may have changed before the start.
    pub(super) async fn follow_changes(self: &Arc<Self>) {
        let (mut seen, mut earlier) = (None, BTreeMap::new());
        loop {
            sleep(seen.map_or(RETRY_DELAY, |_| TOUCH_INTERVAL)).await;
            let applied = self.admin.applied_index();
            if applied == seen {
                continue;
            }
            // Without a leader, nothing changes, and the next turn tries again.
            let Ok(mut rows) = self.catalog().list().await else {
                continue;
            };
            rows.retain(|row| row.deleted_ms.is_none());
            let now = rows.iter().map(|row| (row.id, row.clone())).collect();
            rows.retain(|row| earlier.get(&row.id) != Some(row));
            let touch = move |files: &mut Placeholders, _: &sqlrep_core::Catalog| {
                let results = rows.iter().map(|row| files.touch(&row.name));
                results.fold(Ok(()), Result::and)
            };
            if let Err(error) = self.with_files(touch).await {
                tracing::warn!(%error, "failed to set the modification time of a placeholder");
            }
            (seen, earlier) = (applied, now);
            self.has_touched.store(true, Ordering::Relaxed);
        }
    }

    /// Serves one connection until the client closes it.
    pub(super) async fn serve(self: Arc<Self>, mut stream: UnixStream) {
        let permit = self.connections.try_acquire();
        let Ok(Ok(body)) = timeout(REQUEST_WAIT_MAX, first_request::receive(&mut stream)).await
        else {
            return;
        };
        let max = self.options.connections_max;
        let handled = match (&permit, Request::decode(&body)) {
            (Err(_), _) => Err(unavailable(format!(
                "the node already has {max} connections on this socket"
            ))),
            (_, Err(error)) => Err(Failure::new(FailureKind::Incompatible, error.to_string())),
            (_, Ok(request)) => self.handle(request).await,
        };
        let (response, service) = match handled {
            Ok(Some((id, service))) => (Response::Status(id.to_string()), Some(service)),
            Ok(None) => (Response::Status(String::new()), None),
            Err(failure) => (Response::Failed(failure), None),
        };
        if let (Ok(()), Some(service)) = (
            first_request::respond(&mut stream, &response).await,
            service,
        ) {
            service.serve(stream).await;
        }
    }

    async fn handle(
        self: &Arc<Self>,
        request: Request,
    ) -> Result<Option<(DatabaseId, PageService)>, Failure> {
        let database = match request {
            Request::Open { name, mode, id } if id.is_empty() => self.open(name, mode).await?,
            Request::Open { name, id, .. } => self.reopen(&name, &id).await?,
            Request::Delete { name } => return self.delete(name).await.map(|()| None),
            Request::Rename { from, to, replaces } => {
                return self.rename(from, to, replaces).await.map(|()| None);
            }
        };
        let id = database.id();
        let service = database.serve(self.options.clone()).map_err(unavailable)?;
        Ok(Some((id, service)))
    }

    async fn open(
        self: &Arc<Self>,
        name: String,
        mode: OpenMode,
    ) -> Result<MountedDatabase, Failure> {
        check_file_name(&name)?;
        let mut found = self.source.find(&name).await;
        if matches!(found, Ok(_) | Err(DatabaseError::NotFound)) {
            let is_empty = self.check_file(name.clone()).await?;
            if found.is_err() && (mode == OpenMode::Create || is_empty) {
                match self.catalog().create(&name).await {
                    Ok(_) | Err(DatabaseError::Change(CatalogError::Exists)) => {}
                    Err(error) => return Err(failure(error)),
                }
                found = self.source.find(&name).await;
                self.follow_name(name).await?;
            }
        }
        found.map_err(failure)
    }

    async fn reopen(&self, name: &str, id: &str) -> Result<MountedDatabase, Failure> {
        check_file_name(name)?;
        match self.source.find(name).await {
            Ok(database) if database.id().to_string() == id => Ok(database),
            Ok(_) | Err(DatabaseError::NotFound) => Err(rejected(
                "the database was deleted or renamed after this connection opened it",
            )),
            Err(error) => Err(failure(error)),
        }
    }

    /// Checks the invariant, and returns whether the file was empty.
    async fn check_file(self: &Arc<Self>, name: String) -> Result<bool, Failure> {
        let inspect = move |files: &mut Placeholders, catalog: &sqlrep_core::Catalog| {
            let (found, id) = (
                files.find(&name)?,
                catalog.find(&name).map(|row| row.binding.id),
            );
            let was_there = id.is_some() && files.known(&name) == id;
            if found == Found::Placeholder && id.is_none() && files.is_foreign(&name) {
                return Ok((Found::Copy, false));
            }
            files.follow_name(catalog, &name)?;
            Ok((found, was_there))
        };
        match self.with_files(inspect).await.map_err(rejected)? {
            (Found::Other, _) => Err(rejected(
                "the file isn't replicated; move it out of the mounted directory, and use `sqlrep \
                 db create` and `sqlrep load --database`",
            )),
            (Found::Copy, _) => Err(rejected(
                "the file is a copy of a placeholder, and contains no data; delete it, and use \
                 `sqlrep db fork`, `sqlrep db undelete`, VACUUM INTO or SQLite's backup API",
            )),
            (Found::Nothing | Found::Empty, true) => Err(rejected(
                "the file was deleted or emptied, but its database still has its data; restart the \
                 node to get the file back, or run `sqlrep db delete` to discard the data",
            )),
            (found, _) => Ok(found == Found::Empty),
        }
    }

    async fn follow_name(self: &Arc<Self>, name: String) -> Result<(), Failure> {
        let followed = self.with_files(move |files, catalog| files.follow_name(catalog, &name));
        followed.await.map_err(rejected)
    }

    /// Fails if an old placeholder lacks changes that this node has missed. A cleanup by age
    /// would otherwise delete a database that is in use on other machines.
    async fn check_age(self: &Arc<Self>, name: &str) -> Result<(), Failure> {
        let has_touched = self.has_touched.load(Ordering::Relaxed);
        let (seen, own) = (self.catalog().describe_here(name), name.to_owned());
        let age = self.with_files(move |files, _| files.age(&own)).await;
        if age.map_err(rejected)? < OLD {
            return Ok(());
        }
        match self.catalog().describe(name).await {
            Ok(now) if has_touched && seen.as_ref() == Some(&now) => Ok(()),
            Ok(_) => Err(unavailable(
                "the file was out of date on this machine; check that it is still to be deleted",
            )),
            Err(DatabaseError::NotFound) => Ok(()),
            Err(error) => Err(failure(error)),
        }
    }

    async fn delete(self: &Arc<Self>, name: String) -> Result<(), Failure> {
        check_file_name(&name)?;
        self.check_age(&name).await?;
        match self.catalog().delete(&name).await {
            Ok(id) => tracing::info!(name, %id, "an application deleted a database"),
            Err(DatabaseError::NotFound | DatabaseError::Change(CatalogError::Unbound)) => {}
            Err(error) => return Err(failure(error)),
        }
        self.follow_name(name).await
    }

    async fn rename(
        self: &Arc<Self>,
        from: String,
        to: String,
        replaces: bool,
    ) -> Result<(), Failure> {
        check_file_name(&from)?;
        check_file_name(&to)?;
        if from == to {
            let found = self.catalog().describe(&from).await;
            return found.map(drop).map_err(failure);
        }
        let target = to.clone();
        let found = self.with_files(move |files, _| files.find(&target)).await;
        if matches!(found.map_err(rejected)?, Found::Copy | Found::Other) {
            return Err(rejected(
                "a database can't replace a local file; delete that file first",
            ));
        }
        let name = from.clone();
        let is_wal = self.with_files(move |files, _| Ok(files.wal_mode_path(&name).exists()));
        let is_wal = is_wal.await.map_err(rejected)?;
        let renamed = match replaces {
            true => self.catalog().replace(&from, &to).await,
            false => self.catalog().rename(&from, &to).await,
        };
        let keeps_wal = is_wal && renamed.is_ok();
        let follow = move |files: &mut Placeholders, catalog: &sqlrep_core::Catalog| {
            files.follow_name(catalog, &from)?;
            files.follow_name(catalog, &to)?;
            keeps_wal.then(|| files.set_wal_mode(&to)).transpose()
        };
        self.with_files(follow).await.map_err(rejected)?;
        renamed.map_err(|error| match error {
            DatabaseError::Change(CatalogError::Exists) if !replaces => rejected(error),
            _ => failure(error),
        })
    }
}
