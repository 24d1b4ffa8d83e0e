//! Serves the opens, deletions and renamings of applications.

use super::decision::{Action, Trigger};
use super::failures::{failure, rejected, unavailable};
use super::names::Names;
use super::placeholders::{Found, unsuitable};
use super::sweep;
use super::task::Keeper;
use crate::files::MountFiles;
use crate::first_request;
use sqlrep_core::{CatalogError, DatabaseId};
use sqlrep_node::{MountedDatabase, NamedMounts, PageService, PageServiceOptions};
use sqlrep_pages_wire::directory::{OpenMode, Request};
use sqlrep_pages_wire::opening::Opening;
use sqlrep_pages_wire::{Failure, FailureKind, Message, Response};
use sqlrep_service::Admin;
use sqlrep_service::catalog::{Catalog, DEFAULT_DATABASE, DatabaseError, check_name};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::timeout;

/// The age from which a program may have chosen a placeholder for its modification time.
const OLD: Duration = Duration::from_secs(60);

/// Time after which an open is told to ask again. The library waits 5 seconds for any response.
const IMPORT_WAIT_MAX: Duration = Duration::from_secs(3);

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

pub(crate) struct Directory {
    keeper: Keeper,
    source: NamedMounts,
    options: PageServiceOptions,
    connections: Semaphore,
}

impl Directory {
    /// Returns the directory, and its background work, which publishes what is wrong as `problem`.
    pub(crate) fn start(
        admin: Arc<dyn Admin>,
        files: &MountFiles,
        source: NamedMounts,
        options: PageServiceOptions,
        problem: watch::Sender<Option<String>>,
    ) -> (Arc<Self>, impl Future<Output = ()> + Send + use<>) {
        let (keeper, task) = Keeper::start(admin, Names::new(files.clone()), problem);
        let sweep = sweep::run(keeper.clone(), files.marker_path().with_file_name(""));
        let directory = Arc::new(Self {
            keeper,
            source,
            connections: Semaphore::new(options.connections_max.min(Semaphore::MAX_PERMITS)),
            options,
        });
        (directory, async { tokio::join!(task, sweep).0 })
    }

    fn catalog(&self) -> &dyn Catalog {
        self.keeper.catalog()
    }

    /// Serves one connection until the client closes it.
    pub(crate) async fn serve(self: Arc<Self>, mut stream: UnixStream) {
        let permit = self.connections.try_acquire();
        let Ok(Ok(body)) = timeout(REQUEST_WAIT_MAX, first_request::receive(&mut stream)).await
        else {
            return;
        };
        if let Ok(Opening::Supervise(request)) = Opening::decode(&body) {
            if let Some(reply) = self.source.supervise(request).await {
                // The supervisor repeats a request that gets no response.
                first_request::respond(&mut stream, &reply).await.ok();
            }
            return;
        }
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
            #[cfg(target_os = "linux")]
            crate::sharing::serve(&service, stream, None).await;
            #[cfg(not(target_os = "linux"))]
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
        let check = move |names: &mut Names, catalog: &sqlrep_core::Catalog, name: &str| {
            Ok((
                names.examine(catalog, name, Trigger::Open)?,
                names.is_written_by_other(name, opener.uid),
            ))
        };
        let (action, is_written) = self.keeper.with_name(name, check).await?;
        let creates = match action {
            Action::Wait(why) => return Err(unavailable(why)),
            Action::Reject(why) => return Err(rejected(why)),
            Action::Import | Action::Create if is_written => {
                return Err(unavailable(
                    "another user's program is still writing the file",
                ));
            }
            Action::Import => {
                self.import(name, opener.is_writer).await?;
                return Box::pin(self.open(name, opener)).await;
            }
            Action::Create => true,
            Action::Open => opener.mode == OpenMode::Create,
            _ => return Err(rejected("the file is a mount of its own")),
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
        if is_new || action == Action::Create {
            self.keeper.with_name(name, Names::claim).await?;
        }
        Ok(found)
    }

    async fn import(&self, name: &str, is_opener_writer: bool) -> Result<(), Failure> {
        let (reply, result) = oneshot::channel();
        let queued = self.keeper.with_name(name, move |names, _, name| {
            names.queue_import(name, Some((reply, is_opener_writer)));
            Ok(())
        });
        queued.await?;
        let done = timeout(IMPORT_WAIT_MAX, result)
            .await
            .ok()
            .and_then(Result::ok);
        done.unwrap_or_else(|| Err(unavailable("the import of the file hasn't finished yet")))
    }

    async fn create(&self, name: &str) -> Result<(), Failure> {
        let must_wait = |names: &mut Names, _: &sqlrep_core::Catalog, name: &str| {
            Ok(names.may_be_imported_elsewhere(name))
        };
        if self.keeper.with_name(name, must_wait).await? {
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
        let has_touched = self
            .keeper
            .with_name(name, |names, _, _| Ok(names.has_touched))
            .await?;
        let seen = self.catalog().describe_here(name).filter(|_| has_touched);
        let age = self
            .keeper
            .with_name(name, |names, _, it| names.placeholders.age(it));
        let is_old = age.await? >= OLD;
        let deleted = match self.catalog().describe(name).await {
            Ok(now) if is_old && seen.as_ref() != Some(&now) => {
                return Err(unavailable(
                    "the file was out of date on this machine; check that it is still to be \
                     deleted",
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
        self.keeper.with_name(name, Names::free).await
    }

    async fn rename(&self, from: String, to: String, replaces: bool) -> Result<(), Failure> {
        check_file_name(&from)?;
        check_file_name(&to)?;
        let found = self.keeper.with_name(&to, |names, _, it| names.find(it));
        if matches!(found.await?, Found::Copy | Found::Mount | Found::Other) {
            return Err(rejected(
                "a database can't replace a local file; delete that file first",
            ));
        }
        let is_wal = (self.keeper)
            .with_name(&from, |names, _, it| {
                Ok(names.placeholders.wal_mode_path(it).exists())
            })
            .await?;
        let renamed = match replaces {
            true => self.catalog().replace(&from, &to).await,
            false => self.catalog().rename(&from, &to).await,
        };
        let is_renamed = renamed.is_ok();
        let follow = move |names: &mut Names, catalog: &sqlrep_core::Catalog| {
            names.free(catalog, &from)?;
            match is_renamed {
                true => names.claim(catalog, &to)?,
                false => names.follow_name(catalog, &to)?,
            }
            (is_wal && is_renamed)
                .then(|| names.placeholders.set_wal_mode(&to))
                .transpose()
        };
        self.keeper.with_names(follow).await.map_err(rejected)?;
        renamed.map_err(|error| match error {
            DatabaseError::Change(CatalogError::Exists) if !replaces => rejected(error),
            _ => failure(error),
        })
    }
}
