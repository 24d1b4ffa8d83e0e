//! Serves a [mounted directory](sqlrep_pages_wire::directory).
//!
//! Invariant: an application gets a database only if the directory has its placeholder, or has had
//! no other file for it. A program that has deleted, emptied or overwritten the file without
//! `libsqlrep` expects other contents than the database has.

use super::files::MountFiles;
use super::first_request;
use super::placeholders::{Found, Placeholders, unsuitable};
use sqlrep_core::{CatalogError, Retry};
use sqlrep_node::{NamedMounts, PageService, PageServiceOptions};
use sqlrep_pages_wire::directory::{OpenMode, Request};
use sqlrep_pages_wire::{Failure, FailureKind, Message, Response};
use sqlrep_service::Admin;
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError, check_name};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

/// Minimum interval between two comparisons of the directory with the whole catalog.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(20);

const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Maximum time until a new connection sends its request.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(60);

fn rejected(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Rejected, why.to_string())
}

fn unavailable(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Unavailable, why.to_string())
}

/// Every request can be repeated after an unknown outcome.
fn failure(error: DatabaseError) -> Failure {
    match error {
        // Another client has changed the name since it was looked up.
        DatabaseError::Change(CatalogError::Exists | CatalogError::Unbound)
        | DatabaseError::Read(_) => unavailable(error),
        _ if error.retry() == Retry::Useless => rejected(error),
        _ => unavailable(error),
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
        let (mut catalog, mut scans) = (self.catalog().watch(), true);
        loop {
            catalog.mark_unchanged();
            let followed = self.with_files(move |files, catalog| files.follow(catalog, scans));
            let error = followed.await.err();
            problem.send_replace(error.as_ref().map(io::Error::to_string));
            if error.is_some() {
                sleep(RETRY_DELAY).await;
                continue;
            }
            scans = false;
            sleep(FOLLOW_INTERVAL).await;
            if catalog.changed().await.is_err() {
                return std::future::pending().await;
            }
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
            Ok(service) => (Response::Released, service),
            Err(failure) => (Response::Failed(failure), None),
        };
        if let (Ok(()), Some(service)) = (
            first_request::respond(&mut stream, &response).await,
            service,
        ) {
            service.serve(stream).await;
        }
    }

    async fn handle(self: &Arc<Self>, request: Request) -> Result<Option<PageService>, Failure> {
        match request {
            Request::Open { name, mode } => self.open(name, mode).await.map(Some),
            Request::Delete { name } => self.delete(name).await.map(|()| None),
            Request::Rename { from, to } => self.rename(from, to).await.map(|()| None),
        }
    }

    async fn open(self: &Arc<Self>, name: String, mode: OpenMode) -> Result<PageService, Failure> {
        check_file_name(&name)?;
        let mut found = self.source.find(&name).await;
        if mode != OpenMode::Again && matches!(found, Ok(_) | Err(DatabaseError::NotFound)) {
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
        (found.map_err(failure)?.serve(self.options.clone())).map_err(unavailable)
    }

    /// Checks the invariant, and returns whether the file was empty.
    async fn check_file(self: &Arc<Self>, name: String) -> Result<bool, Failure> {
        let inspect = move |files: &mut Placeholders, catalog: &sqlrep_core::Catalog| {
            let (found, id) = (
                files.find(&name)?,
                catalog.find(&name).map(|row| row.binding.id),
            );
            let was_there = id.is_some() && files.known(&name) == id;
            files.follow_name(catalog, &name)?;
            Ok((found, was_there))
        };
        match self.with_files(inspect).await.map_err(rejected)? {
            (Found::Other, _) => Err(rejected(
                "the file isn't replicated; move it out of the mounted directory, and use `sqlrep \
                 db create` and `sqlrep load --database`",
            )),
            (Found::Copy, _) => Err(rejected(
                "the file is a copy of another database's placeholder, and contains no data; use \
                 `sqlrep db fork`, VACUUM INTO or SQLite's backup API",
            )),
            (Found::Nothing | Found::Empty, true) => Err(rejected(
                "the file was deleted or emptied without libsqlrep, so its database still has its \
                 data; run `sqlrep db delete`, or restart the node to get the file back",
            )),
            (found, _) => Ok(found == Found::Empty),
        }
    }

    async fn follow_name(self: &Arc<Self>, name: String) -> Result<(), Failure> {
        let followed = self.with_files(move |files, catalog| files.follow_name(catalog, &name));
        followed.await.map_err(rejected)
    }

    async fn delete(self: &Arc<Self>, name: String) -> Result<(), Failure> {
        check_file_name(&name)?;
        match self.catalog().delete(&name).await {
            Ok(id) => tracing::info!(name, %id, "an application deleted a database"),
            Err(DatabaseError::NotFound) => {}
            Err(error) => return Err(failure(error)),
        }
        self.follow_name(name).await
    }

    async fn rename(self: &Arc<Self>, from: String, to: String) -> Result<(), Failure> {
        check_file_name(&from)?;
        check_file_name(&to)?;
        // The target must stay if there is no source, as after an attempt that has succeeded.
        self.catalog().describe(&from).await.map_err(failure)?;
        if from == to {
            return Ok(());
        }
        let target = to.clone();
        let found = self.with_files(move |files, _| files.find(&target)).await;
        if matches!(found.map_err(rejected)?, Found::Copy | Found::Other) {
            return Err(rejected(
                "a database can't replace a local file; delete that file first",
            ));
        }
        self.delete(to.clone()).await?;
        self.catalog().rename(&from, &to).await.map_err(failure)?;
        self.follow_name(from).await?;
        self.follow_name(to).await
    }
}
