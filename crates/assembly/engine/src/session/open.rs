//! Opens sessions. A session that may lock the writer is opened on the leader, whichever node
//! receives the request.

use super::context::SessionContext;
use super::lock::lock_wait_max;
use super::locking::LockingTransaction;
use super::optimistic::OptimisticTransaction;
use super::read_only::ReadTransaction;
use super::registry::Registry;
use super::replayed::ReplayedTransaction;
use super::routing::{GRACE, session_response, unexpected_response};
use super::transaction::Transaction;
use crate::peer::{self, PeerRequest, Peers, SessionResponse};
use crate::requests::InitialDataGate;
use crate::{Mode, QUERY_WAIT_MAX};
use sqlrep_core::{NodeId, WriteError};
use sqlrep_service::{
    SESSION_MAX, SessionError, SessionId, SessionOptions, WRITER_WAIT_MAX, WriterWait,
};
use sqlrep_sql::Begin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Delay between attempts to open a session on the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The concurrency control of a session that may write.
enum Concurrency {
    /// The session writes to a private copy until it commits.
    Optimistic,
    /// Like `Optimistic`, with the TEMP objects of this earlier session, if any.
    Temporary(Option<SessionId>),
    /// The session locks the leader's writer.
    Locking(Option<WriterWait>),
}

/// Opens sessions on the database.
pub struct SessionOpener {
    peers: Peers,
    gate: Arc<InitialDataGate>,
    registry: Arc<Registry>,
    context: Arc<SessionContext>,
}

impl SessionOpener {
    pub fn new(
        peers: Peers,
        gate: Arc<InitialDataGate>,
        registry: Arc<Registry>,
        context: SessionContext,
    ) -> Self {
        Self {
            peers,
            gate,
            registry,
            context: Arc::new(context),
        }
    }

    /// Begins the type of transaction that the options select.
    async fn transaction(
        &self,
        options: &SessionOptions,
        concurrency: Concurrency,
    ) -> Result<Box<dyn Transaction>, SessionError> {
        let context = self.context.clone();
        if options.begin == Begin::Read {
            return Ok(Box::new(ReadTransaction::begin(context, options).await?));
        }
        let options = options.clone();
        let is_immediate = options.begin == Begin::Immediate;
        Ok(match (concurrency, context.mode, is_immediate) {
            (Concurrency::Optimistic, _, true) => {
                Box::new(OptimisticTransaction::immediate(context, options).await?)
            }
            (Concurrency::Optimistic, _, false) => {
                Box::new(OptimisticTransaction::deferred(context, options))
            }
            (Concurrency::Temporary(earlier), ..) => {
                Box::new(OptimisticTransaction::temporary(context, options, earlier).await?)
            }
            (Concurrency::Locking(wait), Mode::Page, true) => {
                Box::new(LockingTransaction::immediate(context, options, wait).await?)
            }
            (Concurrency::Locking(_), Mode::Page, false) => {
                Box::new(LockingTransaction::deferred(context, options).await?)
            }
            (Concurrency::Locking(wait), Mode::Statement, true) => {
                Box::new(ReplayedTransaction::immediate(context, options, wait).await?)
            }
            (Concurrency::Locking(_), Mode::Statement, false) => {
                Box::new(ReplayedTransaction::deferred(context, options))
            }
        })
    }

    async fn open_locally(
        &self,
        options: &SessionOptions,
        concurrency: Concurrency,
    ) -> Result<SessionId, SessionError> {
        let slot = self.registry.reserve(self.peers.member.binding().id)?;
        let options = SessionOptions {
            idle_max: options.idle_max.min(SESSION_MAX),
            total_max: options.total_max.min(SESSION_MAX),
            ..options.clone()
        };
        let transaction = Box::pin(self.transaction(&options, concurrency)).await?;
        Ok(self.registry.spawn(slot, transaction, &options))
    }

    /// Opens a session on this node that never blocks other writers.
    pub async fn open_optimistic(
        &self,
        options: &SessionOptions,
    ) -> Result<SessionId, SessionError> {
        self.gate.admit_session(options).await?;
        self.open_locally(options, Concurrency::Optimistic).await
    }

    /// Opens a session of the kind [`Temporary`](sqlrep_service::SessionKind::Temporary).
    pub async fn open_temporary(
        &self,
        options: &SessionOptions,
        earlier: Option<SessionId>,
    ) -> Result<SessionId, SessionError> {
        self.gate.admit_session(options).await?;
        self.open_locally(options, Concurrency::Temporary(earlier))
            .await
    }

    /// Opens a session that may lock the writer on this node, which must be the leader.
    pub async fn open_as_leader(
        &self,
        options: &SessionOptions,
        wait: Option<WriterWait>,
    ) -> Result<SessionId, SessionError> {
        let name = wait.as_ref().and_then(|wait| wait.attempt_of);
        if let Some(earlier) = name.and_then(|name| {
            self.registry
                .writer_named(self.peers.member.binding().id, name)
        }) {
            self.registry.rollback(earlier).await.or_else(|error| {
                // The session has ended in some other way, so it doesn't hold the writer either.
                let has_ended = matches!(error, SessionError::Ended(_) | SessionError::NotFound);
                has_ended.then_some(()).ok_or(error)
            })?;
        }
        let session = self
            .open_locally(options, Concurrency::Locking(wait))
            .await?;
        self.registry.name_writer(name, session);
        Ok(session)
    }

    /// Opens a session that may lock the writer, if the cluster's settings allow that. Like a
    /// write, it waits for a leader to be elected.
    pub async fn open_locking(
        &self,
        options: SessionOptions,
        mut wait: Option<WriterWait>,
    ) -> Result<SessionId, SessionError> {
        self.gate.admit_session(&options).await?;
        let may_lock =
            self.context.mode == Mode::Page || self.context.shared_settings.get().writers_wait();
        if options.begin == Begin::Read || !may_lock {
            return self.open_locally(&options, Concurrency::Optimistic).await;
        }
        let since = Instant::now();
        let busy_max = wait.as_ref().map_or(Duration::ZERO, |wait| wait.wait_max);
        let until = since + lock_wait_max(busy_max);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let leader = self.peers.member.leader(left).await?;
            let opened = match leader == self.peers.node {
                true => self.open_as_leader(&options, wait.clone()).await,
                false => Box::pin(self.open_remotely(leader, &options, wait.clone())).await,
            };
            match opened {
                Err(SessionError::Write(WriteError::NotLeader { .. } | WriteError::NotDone))
                    if Instant::now() < until =>
                {
                    // The node is no longer the leader, or does not yet know that it has been
                    // elected.
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                opened => return opened,
            }
            if let Some(wait) = &mut wait {
                wait.wait_max = busy_max.saturating_sub(since.elapsed());
            }
        }
    }

    async fn open_remotely(
        &self,
        leader: NodeId,
        options: &SessionOptions,
        wait: Option<WriterWait>,
    ) -> Result<SessionId, SessionError> {
        let options = options.clone();
        let permit_max = options.bound.wait_max.unwrap_or(QUERY_WAIT_MAX);
        let (lock_max, request) = match wait {
            Some(wait) => (
                lock_wait_max(wait.wait_max),
                PeerRequest::OpenWriter { options, wait },
            ),
            None => (WRITER_WAIT_MAX, PeerRequest::Open { options }),
        };
        let wait_max = lock_max + permit_max + GRACE;
        let response = peer::call_leader(&self.peers.member, leader, &request, wait_max).await;
        match session_response(response) {
            Ok(SessionResponse::Opened(session)) => Ok(session),
            Ok(other) => Err(unexpected_response(other)),
            // Nothing was opened: the node is down or still starting. Another leader may be elected
            // soon.
            Err(SessionError::Unreachable(_)) => Err(WriteError::NotLeader { leader: None }.into()),
            // The response was lost, most likely with the leader. If the session was opened anyway,
            // it has no effect and ends at its idle timeout, so another attempt is safe.
            Err(SessionError::Write(WriteError::Unknown { .. })) => {
                Err(WriteError::NotLeader { leader: None }.into())
            }
            Err(error) => Err(error),
        }
    }
}
