//! Routes session calls to the node that owns the session.

use super::Registry;
use super::resolve_commit::{find_commit, is_uncertain, named_key, resolve, session_key};
use crate::WRITE_WAIT_MAX;
use crate::machine::Member;
use crate::peer::{self, PeerRequest, PeerResponse};
use crate::service::NodeService;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sqlrep_core::{NodeId, PeerError, WriteError};
use sqlrep_service::{
    CallNumber, CommitName, Committed, ConnectionDefaults, FoundCommit, SESSION_MAX, Session,
    SessionError, SessionId, SessionOptions, Sessions, WriterWait,
};
use sqlrep_sql::{Begin, Reply, Request, Rules};
use std::sync::Arc;
use std::time::Duration;

/// Extra time to wait for a response from a session's node, beyond the session's own timeout.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// A call to a session on another node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SessionCall {
    Run(Request),
    Commit,
    Rollback,
    RunOnce(CallNumber, Request),
    CommitOnce,
    CommitNamed(CommitName),
}

/// The response to a session call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SessionResponse {
    Ran(Reply),
    Committed(Committed),
    RolledBack,
    Opened(SessionId),
}

/// Sends calls to local and remote sessions.
pub(super) struct SessionRouter {
    node: NodeId,
    member: Member,
    registry: Arc<Registry>,
}

impl Clone for SessionRouter {
    fn clone(&self) -> Self {
        Self {
            node: self.node,
            member: self.member.clone(),
            registry: self.registry.clone(),
        }
    }
}

impl Registry {
    /// Runs a call on a local session.
    pub(crate) async fn call(
        &self,
        session: SessionId,
        call: SessionCall,
    ) -> Result<SessionResponse, SessionError> {
        match call {
            SessionCall::Run(request) => self
                .run(session, request, None)
                .await
                .map(SessionResponse::Ran),
            SessionCall::RunOnce(number, request) => {
                let ran = self.run(session, request, Some(number));
                ran.await.map(SessionResponse::Ran)
            }
            SessionCall::Commit => self
                .commit(session, None)
                .await
                .map(SessionResponse::Committed),
            SessionCall::CommitOnce => {
                let committed = self.commit(session, Some(session_key(session)));
                committed.await.map(SessionResponse::Committed)
            }
            SessionCall::CommitNamed(name) => {
                let committed = self.commit(session, Some(named_key(name)));
                committed.await.map(SessionResponse::Committed)
            }
            SessionCall::Rollback => self
                .rollback(session)
                .await
                .map(|()| SessionResponse::RolledBack),
        }
    }
}

impl NodeService {
    /// Rolls back a session whose ID never reached its client.
    pub(crate) fn abandon(&self, session: SessionId) {
        self.router().abandon(session);
    }

    fn router(&self) -> SessionRouter {
        SessionRouter {
            node: self.info.node,
            member: self.member.clone(),
            registry: self.sessions.clone(),
        }
    }
}

impl SessionRouter {
    async fn call_peer(
        &self,
        node: NodeId,
        request: &PeerRequest,
        wait_max: Duration,
    ) -> Result<SessionResponse, SessionError> {
        session_response(peer::call(&self.member, node, request, wait_max + GRACE).await)
    }

    async fn session_call(
        &self,
        session: SessionId,
        call: SessionCall,
    ) -> Result<SessionResponse, SessionError> {
        let owner = session.owner();
        if owner == self.node {
            return self.registry.call(session, call).await;
        }
        let wait_max = match call {
            SessionCall::Run(_) | SessionCall::RunOnce(..) => SESSION_MAX,
            // The call may be queued behind a statement that runs until the session's timeout.
            SessionCall::Commit
            | SessionCall::CommitOnce
            | SessionCall::CommitNamed(_)
            | SessionCall::Rollback => WRITE_WAIT_MAX + SESSION_MAX,
        };
        self.call_peer(owner, &PeerRequest::Session { session, call }, wait_max)
            .await
    }

    pub(super) async fn run(
        &self,
        session: SessionId,
        request: Request,
        number: Option<CallNumber>,
    ) -> Result<Reply, SessionError> {
        let call = match number {
            Some(number) => SessionCall::RunOnce(number, request),
            None => SessionCall::Run(request),
        };
        match self.session_call(session, call).await? {
            SessionResponse::Ran(reply) => Ok(reply),
            other => Err(unexpected_response(other)),
        }
    }

    async fn commit(
        &self,
        session: SessionId,
        call: SessionCall,
    ) -> Result<Committed, SessionError> {
        match self.session_call(session, call).await? {
            SessionResponse::Committed(committed) => Ok(committed),
            other => Err(unexpected_response(other)),
        }
    }

    async fn commit_once(
        &self,
        session: SessionId,
        name: Option<CommitName>,
    ) -> Result<Committed, SessionError> {
        let (call, key) = match name {
            Some(name) => (SessionCall::CommitNamed(name), named_key(name)),
            None => (SessionCall::CommitOnce, session_key(session)),
        };
        match self.commit(session, call).await {
            Err(error) if is_uncertain(&error) => resolve(&self.member, session, key, error).await,
            outcome => outcome,
        }
    }

    pub(super) async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        match self.session_call(session, SessionCall::Rollback).await? {
            SessionResponse::RolledBack => Ok(()),
            other => Err(unexpected_response(other)),
        }
    }

    /// Rolls back a session whose only client has disconnected. If the rollback does not reach a
    /// remote session, that session ends at its idle timeout.
    pub(super) fn abandon(&self, session: SessionId) {
        if session.owner() == self.node {
            return self.registry.abandon(session);
        }
        let router = self.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let outcome = router.rollback(session).await;
                tracing::debug!(
                    %session,
                    told = ?outcome,
                    "attempted to roll back an abandoned session"
                );
            });
        }
    }
}

/// Extracts the response to a session call from a peer's response.
pub(super) fn session_response(
    response: Result<PeerResponse, PeerError>,
) -> Result<SessionResponse, SessionError> {
    match response.map_err(peer_error)? {
        PeerResponse::Session(outcome) => outcome,
        PeerResponse::Rejected(what) => Err(SessionError::Unreachable(what)),
        _ => Err(unknown("the session's node sent an unexpected response")),
    }
}

fn unknown(cause: &str) -> SessionError {
    let cause = cause.to_owned();
    WriteError::Unknown { cause }.into()
}

/// Converts a failed peer request into a session error.
fn peer_error(error: PeerError) -> SessionError {
    match error {
        PeerError::Unreachable { .. } => SessionError::Unreachable(error.to_string()),
        PeerError::Overloaded { .. } => WriteError::Overloaded.into(),
        PeerError::Stopped => WriteError::Stopped.into(),
        PeerError::TooLarge { bytes, limit_bytes } => {
            WriteError::TooLarge { bytes, limit_bytes }.into()
        }
        error => unknown(&error.to_string()),
    }
}

pub(super) fn unexpected_response(_: SessionResponse) -> SessionError {
    unknown("the session's node sent a response of the wrong type")
}

#[async_trait]
impl Sessions for NodeService {
    async fn open(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        self.admit_session(&options).await?;
        self.open_locking(options, None).await
    }

    async fn open_writer(
        &self,
        options: SessionOptions,
        wait: WriterWait,
    ) -> Result<SessionId, SessionError> {
        let begin = Begin::Immediate;
        let options = SessionOptions { begin, ..options };
        self.admit_session(&options).await?;
        self.open_locking(options, Some(wait)).await
    }

    fn connection_defaults(&self) -> ConnectionDefaults {
        self.shared_settings.get().connection_defaults()
    }

    async fn open_private(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        self.admit_session(&options).await?;
        self.open_optimistic(&options).await
    }

    async fn run(&self, session: SessionId, request: Request) -> Result<Reply, SessionError> {
        self.router().run(session, request, None).await
    }

    async fn run_once(
        &self,
        session: SessionId,
        number: CallNumber,
        request: Request,
    ) -> Result<Reply, SessionError> {
        self.router().run(session, request, Some(number)).await
    }

    async fn commit(&self, session: SessionId) -> Result<Committed, SessionError> {
        self.router().commit(session, SessionCall::Commit).await
    }

    async fn commit_once(&self, session: SessionId) -> Result<Committed, SessionError> {
        Box::pin(self.router().commit_once(session, None)).await
    }

    async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        Ok(find_commit(&self.member, name).await?)
    }

    async fn commit_named(
        &self,
        session: SessionId,
        name: CommitName,
    ) -> Result<Committed, SessionError> {
        let owner = session.owner();
        let name = (owner == self.info.node || self.supports(owner, Rules::V5)).then_some(name);
        Box::pin(self.router().commit_once(session, name)).await
    }

    async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        self.router().rollback(session).await
    }
}

impl NodeService {
    /// Opens a session for a single in-process client.
    pub(crate) async fn session(
        &self,
        options: SessionOptions,
    ) -> Result<Box<dyn Session>, SessionError> {
        let id = self.open(options).await?;
        let router = self.router();
        Ok(Box::new(Handle { router, id }))
    }
}

/// The exclusive handle of a session. Dropping it rolls the session back.
struct Handle {
    router: SessionRouter,
    id: SessionId,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.router.abandon(self.id);
    }
}

#[async_trait]
impl Session for Handle {
    async fn run(&mut self, request: Request) -> Result<Reply, SessionError> {
        self.router.run(self.id, request, None).await
    }

    async fn commit(&mut self) -> Result<Committed, SessionError> {
        self.router.commit(self.id, SessionCall::Commit).await
    }

    async fn rollback(&mut self) -> Result<(), SessionError> {
        self.router.rollback(self.id).await
    }
}
