//! The components of a database, and its implementation of [`Database`] and [`Sessions`].

use crate::activity::{QueuedWrite, Tracker};
use crate::files::{Downloads, Loads, Vacuum, is_vacuum};
use crate::machine::Member;
use crate::peer::{Peers, SessionCall};
use crate::requests::{InitialDataGate, Queries, Writes};
use crate::session::{SessionOpener, SessionRouter, canceled};
use crate::storage::Storage;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{Cancellation, IdempotencyKey, ReadError, WriteError};
use sqlrep_service::monitor::{ActivityKind, Listing};
use sqlrep_service::{
    CallNumber, CommitName, Committed, ConnectionDefaults, Database, Executed, FoundCommit,
    QueryOptions, Response, Session, SessionError, SessionId, SessionOptions, Sessions,
    WriteOptions, WriterWait,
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
    /// Executes one request. The reply may still be marked as partly applied.
    async fn write(&self, request: Request, options: WriteOptions) -> Result<Response, WriteError> {
        let options = self.gate.admit_write(options).await?;
        let run = async |request, cancellation| match is_vacuum(&request) {
            true => Box::pin(self.vacuum.write(request, options, cancellation)).await,
            false => self.writes.write(request, options, cancellation).await,
        };
        self.tracker.track_write(request, run).await.0
    }

    /// Lists a BEGIN while `open` runs, which may wait for the writer.
    async fn track_open(
        &self,
        open: impl Future<Output = Result<SessionId, SessionError>>,
    ) -> Result<SessionId, SessionError> {
        let tracked = self.tracker.track_control(None, "BEGIN");
        let opened = tracked.unless_canceled(open).await;
        match &opened {
            Some(Ok(session)) => tracked.opened(*session),
            _ => tracked.failed(opened.is_none()),
        }
        opened.unwrap_or_else(|| Err(SessionError::Ended(canceled())))
    }

    /// Executes as many of the first `writes` as can be submitted together.
    async fn write_batch(
        &self,
        mut writes: Vec<(Request, IdempotencyKey)>,
        listed: Vec<Option<Listing>>,
    ) -> Vec<Result<Executed, WriteError>> {
        let too_large = |(index, (request, _)): (usize, &(Request, _))| {
            Some((index, self.writes.check_size(request).err()?))
        };
        match writes.iter().enumerate().find_map(too_large) {
            Some((0, error)) => return vec![Err(error)],
            Some((index, _)) => writes.truncate(index),
            None => {}
        }
        // A VACUUM is sent alone, because it may take many log entries.
        let vacuum = writes.iter().position(|(request, _)| is_vacuum(request));
        writes.truncate(vacuum.map_or(usize::MAX, |index| index.max(1)));
        let mut listed = listed.into_iter();
        let begin = |(request, key): &(Request, _)| {
            let write = listed.next().flatten().and_then(|it| it.downcast().ok());
            let write = write.unwrap_or_else(|| QueuedWrite::new(&self.tracker, request));
            write
                .begin_attempt(key, self.member.binding().id)
                .then_some(write)
        };
        let attempted: Vec<_> = writes.iter().map_while(begin).collect();
        writes.truncate(attempted.len());
        let mut results = match (attempted.first(), vacuum) {
            (None, _) => return vec![Err(Cancellation::withdrawn())],
            (Some(write), Some(0)) => {
                let (request, key) = writes.swap_remove(0);
                let (wait_max, key) = (None, Some(key));
                let (options, cancellation) =
                    (WriteOptions { wait_max, key }, write.cancellation());
                let transaction = request.is_transaction();
                let response = Box::pin(self.vacuum.write(request, options, cancellation)).await;
                vec![response.map(|response| Executed::new(response, transaction))]
            }
            _ => self.writes.write_batch(writes).await,
        };
        let mut each = results.iter_mut();
        for write in &attempted {
            write.end_attempt(each.next());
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
        let mut response = self.write(request, options).await?;
        response.reply.take_partly_applied();
        Ok(response)
    }

    async fn execute_with_effect(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Executed, WriteError> {
        let transaction = request.is_transaction();
        let response = self.write(request, options).await?;
        Ok(Executed::new(response, transaction))
    }

    async fn execute_batch(
        &self,
        writes: Vec<(Request, IdempotencyKey)>,
    ) -> Vec<Result<Executed, WriteError>> {
        self.execute_listed(writes, Vec::new()).await
    }

    fn list_queued(&self, request: &Request) -> Option<Listing> {
        Some(QueuedWrite::new(&self.tracker, request))
    }

    async fn execute_listed(
        &self,
        writes: Vec<(Request, IdempotencyKey)>,
        listed: Vec<Option<Listing>>,
    ) -> Vec<Result<Executed, WriteError>> {
        match self.gate.admit_batch().await {
            Ok(()) if writes.is_empty() => Vec::new(),
            Ok(()) => self.write_batch(writes, listed).await,
            Err(error) => vec![Err(error)],
        }
    }

    fn check_limits(&self, request: &Request) -> Result<(), WriteError> {
        self.writes.check_size(request)?;
        self.writes.check_statement_count(request)
    }

    async fn query(&self, request: Request, options: QueryOptions) -> Result<Response, ReadError> {
        let tracked = self.tracker.track(ActivityKind::Query, &request);
        let query = std::pin::pin!(self.queries.query(&request, options));
        let result = tracked.unless_canceled(query).await.unwrap_or_else(|| {
            Ok(Response {
                reply: Reply::interrupted(),
                entry: None,
                served_by: None,
                replayed: false,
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
        Ok(self.router.handle(self.open(options).await?))
    }
}

#[async_impl]
impl Sessions for DatabaseService {
    async fn open(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        (self.track_open(Box::pin(self.sessions.open_locking(options, None)))).await
    }

    async fn open_writer(
        &self,
        options: SessionOptions,
        wait: WriterWait,
    ) -> Result<SessionId, SessionError> {
        let begin = Begin::Immediate;
        let options = SessionOptions { begin, ..options };
        (self.track_open(Box::pin(self.sessions.open_locking(options, Some(wait))))).await
    }

    fn connection_defaults(&self) -> ConnectionDefaults {
        self.storage.settings.get().connection_defaults()
    }

    async fn open_private(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        (self.track_open(Box::pin(self.sessions.open_optimistic(&options)))).await
    }

    async fn run(&self, session: SessionId, request: Request) -> Result<Reply, SessionError> {
        self.router.run(session, request, None).await
    }

    async fn run_once(
        &self,
        session: SessionId,
        number: CallNumber,
        request: Request,
    ) -> Result<Reply, SessionError> {
        self.router.run(session, request, Some(number)).await
    }

    async fn commit(&self, session: SessionId) -> Result<Committed, SessionError> {
        self.router.commit(session, SessionCall::Commit).await
    }

    async fn commit_once(&self, session: SessionId) -> Result<Committed, SessionError> {
        Box::pin(self.router.commit_once(session, None)).await
    }

    async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        self.router.find_commit(name).await
    }

    async fn commit_named(
        &self,
        session: SessionId,
        name: CommitName,
    ) -> Result<Committed, SessionError> {
        Box::pin(self.router.commit_once(session, Some(name))).await
    }

    async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        self.router.rollback(session).await
    }
}
