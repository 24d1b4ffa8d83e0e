//! Serves a [mounted directory](sqlrep_pages_wire::directory).
//!
//! Invariant: an application gets a database only if the directory has its placeholder, or has had
//! no other file for it than an [imported](super::imports) one. A program that has deleted, emptied
//! or overwritten the file without `libsqlrep` expects other contents than the database has.

use super::contents::{Contents, failure, rejected, unavailable};
use super::first_request;
use super::imports::Imports;
use super::placeholders::{Found, Placeholders, unsuitable};
use super::verdict::{self, Verdict};
use sqlrep_core::{CatalogError, DatabaseId};
use sqlrep_node::{MountedDatabase, NamedMounts, PageService, PageServiceOptions};
use sqlrep_pages_wire::directory::{OpenMode, Request};
use sqlrep_pages_wire::{Failure, FailureKind, Message, Response};
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError, check_name};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;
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

fn check_file_name(name: &str) -> Result<(), Failure> {
    if name == DEFAULT_DATABASE {
        return Err(rejected("the default database needs --mount"));
    }
    check_name(name).map_err(rejected)?;
    unsuitable(name).map_or(Ok(()), |why| Err(rejected(why)))
}

/// The program that opens a database.
#[derive(Clone, Copy)]
struct Opener {
    mode: OpenMode,
    uid: u32,
    /// See [`Request::Open`].
    is_writer: bool,
}

pub(super) struct Directory {
    contents: Arc<Contents>,
    imports: Imports,
    source: NamedMounts,
    options: PageServiceOptions,
    connections: Semaphore,
    /// Whether the modification times include the changes from before the start.
    has_touched: AtomicBool,
}

impl Directory {
    pub(super) fn new(
        contents: Arc<Contents>,
        imports: Imports,
        source: NamedMounts,
        options: PageServiceOptions,
    ) -> Arc<Self> {
        Arc::new(Self {
            contents,
            imports,
            source,
            connections: Semaphore::new(options.connections_max.min(Semaphore::MAX_PERMITS)),
            options,
            has_touched: AtomicBool::new(false),
        })
    }

    fn catalog(&self) -> &dyn Catalog {
        self.contents.catalog()
    }

    /// Keeps the placeholders up to date, and reports why it can't. Never returns.
    pub(super) async fn follow_catalog(&self) {
        // An outdated catalog would remove the placeholders of live databases.
        loop {
            match self.catalog().describe(DEFAULT_DATABASE).await {
                Ok(_) if self.catalog().is_enabled_here() => break,
                Ok(_) => self
                    .contents
                    .report("", Some(DatabaseError::Disabled.to_string())),
                Err(error) => tracing::debug!(%error, "the mounted directory waits for a leader"),
            }
            sleep(RETRY_DELAY).await;
        }
        let mut catalog = self.catalog().watch();
        loop {
            catalog.mark_unchanged();
            let error = self.contents.with_files(Placeholders::follow).await.err();
            self.contents
                .report("", error.as_ref().map(io::Error::to_string));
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
    pub(super) async fn follow_changes(&self) {
        let (mut seen, mut earlier) = (None, BTreeMap::new());
        loop {
            sleep(seen.map_or(RETRY_DELAY, |_| TOUCH_INTERVAL)).await;
            let applied = self.contents.admin.applied_index();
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
            if let Err(error) = self.contents.with_files(touch).await {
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
            (_, Ok(request)) => match stream.peer_cred() {
                Ok(peer) => self.handle(request, peer.uid()).await,
                Err(error) => Err(unavailable(error)),
            },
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
        &self,
        request: Request,
        uid: u32,
    ) -> Result<Option<(DatabaseId, PageService)>, Failure> {
        let database = match request {
            Request::Open {
                name,
                mode,
                id,
                is_writer,
            } if id.is_empty() => {
                self.open(
                    &name,
                    Opener {
                        mode,
                        uid,
                        is_writer,
                    },
                )
                .await?
            }
            Request::Open { name, id, .. } => self.reopen(&name, &id).await?,
            Request::Delete { name } => return self.delete(&name).await.map(|()| None),
            Request::Rename { from, to, replaces } => {
                return self.rename(from, to, replaces).await.map(|()| None);
            }
        };
        let id = database.id();
        let service = database.serve(self.options.clone()).map_err(unavailable)?;
        Ok(Some((id, service)))
    }

    async fn open(&self, name: &str, opener: Opener) -> Result<MountedDatabase, Failure> {
        check_file_name(name)?;
        let mut found = self.source.find(name).await;
        if !matches!(
            found,
            Ok(_) | Err(DatabaseError::NotFound | DatabaseError::Reserved)
        ) {
            return found.map_err(failure);
        }
        let check = move |files: &mut Placeholders, catalog: &sqlrep_core::Catalog, name: &str| {
            Ok((
                verdict::check(files, catalog, name)?,
                verdict::is_written_by_other(files, name, opener.uid),
            ))
        };
        let (verdict, is_written) = self.contents.with_name(name, check).await?;
        let creates = match verdict {
            Verdict::Wait(why) => return Err(unavailable(why)),
            Verdict::Refuse(why) => return Err(rejected(why)),
            Verdict::Import | Verdict::Create if is_written => {
                return Err(unavailable(
                    "another user's program is still writing the file",
                ));
            }
            Verdict::Import => {
                self.imports.request(name, opener.is_writer).await?;
                return Box::pin(self.open(name, opener)).await;
            }
            Verdict::Create => true,
            Verdict::Open => opener.mode == OpenMode::Create,
        };
        // An import may have finished since the lookup.
        let exists = self.catalog().describe_here(name).is_some();
        let is_new = matches!(found, Err(DatabaseError::NotFound)) && (exists || creates);
        if is_new {
            if !exists {
                self.create(name).await?;
            }
            found = self.source.find(name).await;
        }
        let found = found.map_err(failure)?;
        if is_new || verdict == Verdict::Create {
            self.contents.with_name(name, Placeholders::claim).await?;
        }
        Ok(found)
    }

    async fn create(&self, name: &str) -> Result<(), Failure> {
        let must_wait = |files: &mut Placeholders, _: &sqlrep_core::Catalog, name: &str| {
            Ok(files.freed.may_be_imported_elsewhere(name))
        };
        if self.contents.with_name(name, must_wait).await? {
            return Err(unavailable(
                "the database has just been deleted or renamed elsewhere",
            ));
        }
        match self.catalog().create(name).await {
            Ok(_) | Err(DatabaseError::Change(CatalogError::Exists)) => Ok(()),
            Err(error) => Err(failure(error)),
        }
    }

    async fn reopen(&self, name: &str, id: &str) -> Result<MountedDatabase, Failure> {
        check_file_name(name)?;
        match self.source.find(name).await {
            Ok(database) if database.id().to_string() == id => Ok(database),
            Ok(_) | Err(DatabaseError::NotFound | DatabaseError::Reserved) => Err(rejected(
                "the database was deleted or renamed after this connection opened it",
            )),
            Err(error) => Err(failure(error)),
        }
    }

    /// Deletes a database, unless its old placeholder lacks changes that this node has missed. A
    /// cleanup by age would otherwise delete a database that is in use on other machines.
    async fn delete(&self, name: &str) -> Result<(), Failure> {
        check_file_name(name)?;
        let has_touched = self.has_touched.load(Ordering::Relaxed);
        let seen = self.catalog().describe_here(name).filter(|_| has_touched);
        let age = self.contents.with_name(name, |files, _, it| files.age(it));
        let is_old = age.await? >= OLD;
        let deleted = match self.catalog().describe(name).await {
            Ok(now) if is_old && seen.as_ref() != Some(&now) => {
                return Err(unavailable(
                    "the file was out of date on this machine; check that it is still to be deleted",
                ));
            }
            Ok(now) => (self.catalog().delete_if(name, now.id).await).map(|()| now.id),
            Err(error) => Err(error),
        };
        match deleted {
            Ok(id) => tracing::info!(name, %id, "an application deleted a database"),
            Err(DatabaseError::NotFound | DatabaseError::Change(CatalogError::Unbound)) => {}
            Err(error) => return Err(failure(error)),
        }
        self.contents.with_name(name, Placeholders::free).await
    }

    async fn rename(&self, from: String, to: String, replaces: bool) -> Result<(), Failure> {
        check_file_name(&from)?;
        check_file_name(&to)?;
        let found = self.contents.with_name(&to, |files, _, it| files.find(it));
        if matches!(found.await?, Found::Copy | Found::Other) {
            return Err(rejected(
                "a database can't replace a local file; delete that file first",
            ));
        }
        let is_wal = (self.contents)
            .with_name(&from, |files, _, it| Ok(files.wal_mode_path(it).exists()))
            .await?;
        let renamed = match replaces {
            true => self.catalog().replace(&from, &to).await,
            false => self.catalog().rename(&from, &to).await,
        };
        let is_renamed = renamed.is_ok();
        let follow = move |files: &mut Placeholders, catalog: &sqlrep_core::Catalog| {
            files.free(catalog, &from)?;
            match is_renamed {
                true => files.claim(catalog, &to)?,
                false => files.follow_name(catalog, &to)?,
            }
            (is_wal && is_renamed)
                .then(|| files.set_wal_mode(&to))
                .transpose()
        };
        self.contents.with_files(follow).await.map_err(rejected)?;
        renamed.map_err(|error| match error {
            DatabaseError::Change(CatalogError::Exists) if !replaces => rejected(error),
            _ => failure(error),
        })
    }
}
