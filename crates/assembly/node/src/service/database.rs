//! The components of a database, and its implementation of [`Database`] and [`Sessions`].

use crate::files::{Downloads, Loads, Vacuum, is_vacuum};
use sqlrep_async_impl::async_impl;
use sqlrep_core::{Cancellation, ReadError, WriteError};
use sqlrep_engine::activity::{QueuedWrite, Tracker};
use sqlrep_engine::machine::Member;
use sqlrep_engine::peer::Peers;
use sqlrep_engine::requests::{InitialDataGate, Queries, Writes};
use sqlrep_engine::session::{SessionOpener, SessionRouter, canceled};
use sqlrep_engine::storage::Storage;
use sqlrep_service::monitor::{ActivityKind, Caller, Listing};
use sqlrep_service::{
    BatchedWrite, CommitOptions, Committed, ConnectionDefaults, Database, FoundCommit, OpenOptions,
    QueryOptions, Response, RunOptions, Session, SessionError, SessionId, SessionKind,
    SessionOptions, Sessions, WriteOptions,
};
use sqlrep_sql::{Begin, Reply, Request};
use std::sync::Arc;

/// The components that every database has.
pub(crate) struct DatabaseService {
    pub(crate) member: Member,
    pub(crate) peers: Peers,
    pub(crate) storage: Storage,
    pub(crate) gate: Arc<InitialDataGate>,
    pub(crate) tracker: Arc<Tracker>,
    pub(crate) queries: Arc<Queries>,
    pub(crate) writes: Arc<Writes>,
    pub(crate) sessions: SessionOpener,
    /// The router that serves a session once it is open.
    pub(crate) router: SessionRouter,
    pub(crate) loads: Arc<Loads>,
    pub(crate) downloads: Downloads,
    pub(crate) vacuum: Vacuum,
}

impl DatabaseService {
    /// Executes as many of the first `writes` as can be submitted together.
    async fn write_batch(
        &self,
        mut writes: Vec<BatchedWrite>,
    ) -> Vec<Result<Response, WriteError>> {
        // The batch ends before a write that is too large, which fails once it is the first.
        let too_large = |(index, write): (usize, &BatchedWrite)| {
            Some((index, self.writes.check_size(&write.request).err()?))
        };
        match writes.iter().enumerate().find_map(too_large) {
            Some((0, error)) => return vec![Err(error)],
            Some((index, _)) => writes.truncate(index),
            None => {}
        }

        // A VACUUM is sent alone, because it may take many log entries.
        let vacuum = writes.iter().position(|write| is_vacuum(&write.request));
        writes.truncate(vacuum.map_or(usize::MAX, |index| index.max(1)));

        // The batch also ends before a write that an operator has canceled.
        let begin = |write: &mut BatchedWrite| {
            let listed = write.listing.take().and_then(|it| it.downcast().ok());
            let listed = listed.unwrap_or_else(|| {
                QueuedWrite::new(&self.tracker, &write.request, Caller::default())
            });
            let may_begin = listed.begin_attempt(&write.key, self.member.binding().id);
            may_begin.then_some(listed)
        };
        let attempted: Vec<_> = writes.iter_mut().map_while(begin).collect();
        writes.truncate(attempted.len());

        let mut results = match (attempted.first(), vacuum) {
            (None, _) => return vec![Err(Cancellation::withdrawn())],
            (Some(listed), Some(0)) => {
                let write = writes.swap_remove(0);
                let options = WriteOptions {
                    key: Some(write.key),
                    run_max: write.run_max,
                    ..WriteOptions::default()
                };
                let vacuum = self
                    .vacuum
                    .write(write.request, options, listed.cancellation());
                vec![Box::pin(vacuum).await]
            }
            _ => self.writes.write_batch(writes).await,
        };
        let mut each = results.iter_mut();
        for listed in &attempted {
            listed.end_attempt(each.next());
        }
        results
    }
}

#[async_impl]
impl Database for DatabaseService {
    async fn execute(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Response, WriteError> {
        let mut options = self.gate.admit_write(options).await?;
        let caller = std::mem::take(&mut options.caller);
        let run = async |request, cancellation| match is_vacuum(&request) {
            true => Box::pin(self.vacuum.write(request, options, cancellation)).await,
            false => self.writes.write(request, options, cancellation).await,
        };
        self.tracker.track_write(request, caller, run).await.0
    }

    async fn execute_batch(&self, writes: Vec<BatchedWrite>) -> Vec<Result<Response, WriteError>> {
        match self.gate.admit_batch().await {
            Ok(()) if writes.is_empty() => Vec::new(),
            Ok(()) => self.write_batch(writes).await,
            Err(error) => vec![Err(error)],
        }
    }

    fn list_queued(&self, request: &Request, caller: &Caller) -> Option<Listing> {
        Some(QueuedWrite::new(&self.tracker, request, caller.clone()))
    }

    fn check_limits(&self, request: &Request) -> Result<(), WriteError> {
        self.writes.check_size(request)?;
        self.writes.check_statement_count(request)
    }

    async fn query(
        &self,
        request: Request,
        mut options: QueryOptions,
    ) -> Result<Response, ReadError> {
        let caller = std::mem::take(&mut options.caller);
        let tracked = self.tracker.track(ActivityKind::Query, &request, caller);
        let query = std::pin::pin!(self.queries.query(&request, options));
        let result = tracked.unless_canceled(query).await.unwrap_or_else(|| {
            Ok(Response {
                reply: Reply::interrupted(),
                entry: None,
                served_by: None,
                replayed: false,
                failed: false,
            })
        });
        match &result {
            Ok(response) if response.reply.needs_writer() => tracked.passed(),
            Ok(response) => tracked.replied(&response.reply),
            Err(_) => tracked.failed(false),
        }
        result
    }

    async fn is_read_only(&self, request: &Request) -> bool {
        self.queries.is_read_only(request).await
    }

    async fn begin(&self, options: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        Ok(self.router.handle(self.open(options.into()).await?))
    }
}

#[async_impl]
impl Sessions for DatabaseService {
    async fn open(&self, options: OpenOptions) -> Result<SessionId, SessionError> {
        let mut session = options.session;
        let open = async {
            match options.kind {
                SessionKind::Locking => self.sessions.open_locking(session, None).await,
                SessionKind::Writer(wait) => {
                    session.begin = Begin::Immediate;
                    self.sessions.open_locking(session, Some(wait)).await
                }
                SessionKind::Optimistic => self.sessions.open_optimistic(&session).await,
                SessionKind::Temporary(earlier) => {
                    self.sessions.open_temporary(&session, earlier).await
                }
            }
        };

        // The BEGIN is listed, because it may wait for the writer.
        let tracked = self.tracker.track_control(None, "BEGIN", options.caller);
        let opened = tracked.unless_canceled(Box::pin(open)).await;
        match &opened {
            Some(Ok(session)) => tracked.opened(*session),
            _ => tracked.failed(opened.is_none()),
        }
        opened.unwrap_or_else(|| Err(SessionError::Ended(canceled())))
    }

    fn connection_defaults(&self) -> ConnectionDefaults {
        self.storage.settings.get().connection_defaults()
    }

    async fn run(
        &self,
        session: SessionId,
        request: Request,
        options: RunOptions,
    ) -> Result<Reply, SessionError> {
        self.router.run(session, request, options).await
    }

    async fn commit(
        &self,
        session: SessionId,
        options: CommitOptions,
    ) -> Result<Committed, SessionError> {
        Box::pin(self.router.commit(session, options)).await
    }

    async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        self.router.find_commit(name).await
    }

    async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        self.router.rollback(session).await
    }
}
