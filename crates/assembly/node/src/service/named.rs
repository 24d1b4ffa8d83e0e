//! The handle of a database, which holds none of its resources.
//!
//! Invariant: once a call has reached a database, no later call reaches another one. Before that,
//! the handle follows its name, because it was looked up in a catalog that may have been outdated.

use super::database::DatabaseService;
use super::named_services::NamedServices;
use super::rewind::Rewind;
use crate::files::find_missing_parts;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{Binding, DatabaseId, ReadError, WriteError};
use sqlrep_engine::activity::QueuedWrite;
use sqlrep_engine::peer::unopened;
use sqlrep_engine::session::SessionRouter;
use sqlrep_env::Lock;
use sqlrep_service::catalog::{DatabaseAdmin, DatabaseError, NamedDatabase};
use sqlrep_service::monitor::{Caller, Listing};
use sqlrep_service::{
    Backup, BackupOptions, BatchedWrite, ByteStream, ChangeFeed, CommitKind, CommitOptions,
    Committed, ConnectionDefaults, Database, End, FileError, FoundCommit, LoadOptions, Loaded,
    OpenOptions, QueryOptions, Response, RewindOptions, Rewound, RunOptions, Session, SessionError,
    SessionId, SessionOptions, Sessions, WriteOptions,
};
use sqlrep_sql::{Counters, Reply, Request};
use std::sync::Arc;
use std::time::Duration;

/// Limits for the attempts of one call while the leader's catalog lags behind this node's.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The error type of a call.
trait CallError {
    /// Whether the call had no effect, because the database must be looked up again.
    fn is_unbound(&self) -> bool;

    /// Converts a failure to find or open the database.
    fn unopened(error: ReadError) -> Self;
}

impl CallError for ReadError {
    fn is_unbound(&self) -> bool {
        *self == Self::Unbound
    }

    fn unopened(error: ReadError) -> Self {
        error
    }
}

impl CallError for WriteError {
    fn is_unbound(&self) -> bool {
        *self == Self::Unbound
    }

    fn unopened(error: ReadError) -> Self {
        match unopened(error) {
            // A queue would retry that error forever.
            Self::Unbound => Self::Unsupported {
                what: Self::Unbound.to_string(),
            },
            other => other,
        }
    }
}

impl CallError for SessionError {
    fn is_unbound(&self) -> bool {
        matches!(
            self,
            Self::Read(ReadError::Unbound) | Self::Write(WriteError::Unbound)
        )
    }

    fn unopened(error: ReadError) -> Self {
        WriteError::unopened(error).into()
    }
}

#[derive(Clone, Copy)]
struct Target {
    binding: Binding,
    /// Whether a call has reached the database, or has been promised to.
    is_fixed: bool,
}

pub(super) struct Named {
    named_services: Arc<NamedServices>,
    name: String,
    target: Lock<Target>,
}

impl Named {
    pub(super) fn new(named_services: Arc<NamedServices>, name: &str, binding: Binding) -> Self {
        let is_fixed = false;
        Self {
            named_services,
            name: name.to_owned(),
            target: Lock::new(Target { binding, is_fixed }),
        }
    }

    /// Looks the name up again, after `failed` has turned out to be outdated on some node.
    async fn rebind(&self, failed: Binding) -> Result<(), ReadError> {
        if failed.id == DatabaseId::DEFAULT {
            return Ok(());
        }
        self.named_services.refresh().await?;
        let (found, mut target) = (self.named_services.find(&self.name), self.target.lock());
        match found {
            _ if target.binding != failed => {}
            Some(found) if found == failed || !target.is_fixed => target.binding = found,
            _ => return Err(ReadError::Unbound),
        }
        Ok(())
    }

    /// Runs `call`, and repeats it while only an outdated catalog or a snapshot stands in its way.
    async fn call<T, E: CallError, F: Future<Output = Result<T, E>>>(
        &self,
        call: impl Fn(Arc<DatabaseService>) -> F,
    ) -> Result<T, E> {
        for attempt in 0..ATTEMPTS_MAX {
            let binding = self.target.lock().binding;
            match self.named_services.service(binding).await {
                Ok(service) => {
                    let result = call(service).await;
                    if !result.as_ref().is_err_and(E::is_unbound) {
                        self.target.lock().is_fixed = true;
                        return result;
                    }
                    // After a snapshot, even a node without a leader can open the database again.
                    if attempt == 0 {
                        continue;
                    }
                }
                Err(ReadError::Unbound) => {}
                Err(error) => return Err(E::unopened(error)),
            }
            Box::pin(self.rebind(binding)).await.map_err(E::unopened)?;
            if attempt > 1 {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        let what = "the leader hasn't applied the last change of this database's name".to_owned();
        Err(E::unopened(ReadError::Failed { what }))
    }

    /// Calls a session, which must belong to this database. That needs none of the database's
    /// components, so the session can still say why it has ended after the database was deleted.
    async fn in_session<T, F: Future<Output = Result<T, SessionError>>>(
        &self,
        call: impl Fn(SessionRouter) -> F,
    ) -> Result<T, SessionError> {
        let binding = self.binding();
        let result = call(self.router()).await;
        // A node whose catalog is newer may have opened the session.
        let is_unknown = matches!(result, Err(SessionError::NotFound));
        if is_unknown && self.rebind(binding).await.is_ok() && self.binding() != binding {
            return call(self.router()).await;
        }
        result
    }

    fn router(&self) -> SessionRouter {
        self.named_services
            .default
            .router
            .for_sessions_of(self.binding().id, &self.name)
    }

    /// Returns the components for a COMMIT that may be a retry, so that a failure decides nothing.
    async fn for_commit(&self) -> Result<Arc<DatabaseService>, SessionError> {
        let found: Result<_, ReadError> = self.call(async |service| Ok(service)).await;
        found.map_err(|error| SessionError::Ended(End::Unknown(error.to_string())))
    }

    /// Returns the components for an operation that can't be repeated.
    async fn current(&self, is_local: bool) -> Result<Arc<DatabaseService>, FileError> {
        let binding = self.target.lock().binding;
        let found = async {
            if !is_local {
                self.rebind(binding).await?;
            }
            self.call(async |service| Ok(service)).await
        };
        found.await.map_err(|error| match error {
            ReadError::Unbound | ReadError::Failed { .. } => FileError::Failed(error.to_string()),
            _ => FileError::NoLeader,
        })
    }
}

#[async_impl]
impl NamedDatabase for Named {
    async fn vacuum(&self) -> Result<(), FileError> {
        Box::pin(self.current(false).await?.vacuum.run()).await
    }
}

#[async_impl]
impl DatabaseAdmin for Named {
    fn binding(&self) -> Binding {
        self.target.lock().binding
    }

    fn has_name(&self) -> bool {
        self.named_services.find(&self.name) == Some(self.binding())
    }

    async fn change_feed(&self) -> Result<Arc<dyn ChangeFeed>, DatabaseError> {
        self.rebind(self.binding()).await?;
        self.target.lock().is_fixed = true;
        Ok(self.named_services.feed.of(self.binding()))
    }

    async fn delete(&self) -> Result<(), DatabaseError> {
        self.named_services.delete(self.binding()).await.map(drop)
    }

    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError> {
        let service = self.current(options.local).await?;
        service.downloads.stream(options).await
    }

    async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<(Loaded, Counters), FileError> {
        self.current(false).await?.loads.load(file, options).await
    }

    async fn missing_parts(&self) -> Result<Vec<String>, FileError> {
        find_missing_parts(&self.current(true).await?.storage.replica).await
    }

    async fn rewind(&self, options: RewindOptions) -> Result<Rewound, FileError> {
        let (database, backups) = (&*self.current(false).await?, &*self.named_services.backups);
        Rewind { database, backups }.run(options).await
    }
}

#[async_impl]
impl Database for Named {
    async fn execute(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Response, WriteError> {
        let (request, options) = (&request, &options);
        (self.call(|it| async move { it.execute(request.clone(), options.clone()).await })).await
    }

    fn list_queued(&self, request: &Request, caller: &Caller) -> Option<Listing> {
        // The write is about to be acknowledged, for the database that has the name now.
        self.target.lock().is_fixed = true;
        Some(QueuedWrite::new(
            &self.router().tracker,
            request,
            caller.clone(),
        ))
    }

    async fn execute_batch(&self, writes: Vec<BatchedWrite>) -> Vec<Result<Response, WriteError>> {
        let writes = &writes;
        let attempt = self.call(|it| async move {
            let results = it.execute_batch(writes.clone()).await;
            match results.first() {
                Some(Err(WriteError::Unbound)) => Err(WriteError::Unbound),
                _ => Ok(results),
            }
        });
        attempt.await.unwrap_or_else(|error| vec![Err(error)])
    }

    fn check_limits(&self, request: &Request) -> Result<(), WriteError> {
        self.named_services.default.check_limits(request)
    }

    async fn query(&self, request: Request, options: QueryOptions) -> Result<Response, ReadError> {
        let (request, options) = (&request, &options);
        (self.call(|it| async move { it.query(request.clone(), options.clone()).await })).await
    }

    async fn is_read_only(&self, request: &Request) -> bool {
        let binding = self.target.lock().binding;
        // The path of a write also handles reads, and reports why the database is missing.
        match self.named_services.service(binding).await {
            Ok(service) => service.is_read_only(request).await,
            Err(_) => false,
        }
    }

    async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        let session = self.open(options.into()).await?;
        Ok(self.router().handle(session))
    }
}

#[async_impl]
impl Sessions for Named {
    async fn open(&self, options: OpenOptions) -> Result<SessionId, SessionError> {
        let options = &options;
        (self.call(|it| async move { it.open(options.clone()).await })).await
    }

    fn connection_defaults(&self) -> ConnectionDefaults {
        self.named_services.default.connection_defaults()
    }

    async fn run(
        &self,
        session: SessionId,
        request: Request,
        options: RunOptions,
    ) -> Result<Reply, SessionError> {
        let (request, options) = (&request, &options);
        self.in_session(|it| async move { it.run(session, request.clone(), options.clone()).await })
            .await
    }

    async fn commit(
        &self,
        session: SessionId,
        options: CommitOptions,
    ) -> Result<Committed, SessionError> {
        // The outcome of a repeatable COMMIT is in the database's keys, so it must be open.
        if options.kind != CommitKind::Plain {
            return self.for_commit().await?.commit(session, options).await;
        }
        let options = &options;
        self.in_session(|it| async move { it.commit(session, options.clone()).await })
            .await
    }

    async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        self.call(|it| async move { it.find_commit(name).await })
            .await
    }

    async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        (self.in_session(|it| async move { it.rollback(session).await })).await
    }
}
