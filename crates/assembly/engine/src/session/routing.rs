//! Routes session calls to the node that owns the session.

use super::registry::Registry;
use super::resolve_commit::{find_commit, is_uncertain, named_key, resolve, session_key};
use super::task::canceled;
use crate::WRITE_WAIT_MAX;
use crate::activity::Tracker;
use crate::machine::database_name;
use crate::peer::{self, PeerRequest, PeerResponse, Peers, SessionCall, SessionResponse};
use sqlrep_async_impl::async_impl;
use sqlrep_core::{DatabaseId, NodeId, PeerError, WriteError};
use sqlrep_env::Env;
use sqlrep_service::monitor::Caller;
use sqlrep_service::{
    CommitKind, CommitOptions, Committed, FoundCommit, RunOptions, SESSION_MAX, Session,
    SessionError, SessionId,
};
use sqlrep_sql::{Reply, Request};
use std::sync::Arc;
use std::time::Duration;

/// Extra time to wait for a response from a session's node, beyond the session's own timeout.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// Sends calls to the local and remote sessions of one database. Their IDs name a node, but no
/// database, so that node checks it. The outcome of a COMMIT is looked up through `peers`.
#[derive(Clone)]
pub struct SessionRouter {
    peers: Peers,
    database: DatabaseId,
    pub tracker: Arc<Tracker>,
    /// The sessions that run on this node.
    pub registry: Arc<Registry>,
}

impl Registry {
    /// Runs a call on a local session of `database`.
    pub async fn call(
        &self,
        database: DatabaseId,
        session: SessionId,
        call: SessionCall,
    ) -> Result<SessionResponse, SessionError> {
        // A node that cleans up after a lost response knows only the session's secret.
        let is_foreign = self.database_of(session).is_some_and(|own| own != database);
        if is_foreign && !(call == SessionCall::Rollback && database == DatabaseId::DEFAULT) {
            return Err(SessionError::NotFound);
        }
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

impl SessionRouter {
    pub fn new(peers: Peers, env: Env, tracker: Arc<Tracker>) -> Self {
        let registry = Registry::new(peers.node, env);
        Self {
            peers,
            database: DatabaseId::DEFAULT,
            tracker,
            registry,
        }
    }

    /// Returns the router for the sessions of the database of `peers`.
    pub fn for_database(&self, peers: Peers) -> Self {
        Self {
            database: peers.member.binding().id,
            tracker: self.tracker.for_database(database_name(&peers.member)),
            peers,
            ..self.clone()
        }
    }

    /// Like [`for_database`](Self::for_database), for the calls that look up no COMMIT.
    pub fn for_sessions_of(&self, database: DatabaseId, name: &str) -> Self {
        let name = (database != DatabaseId::DEFAULT).then(|| name.to_owned());
        Self {
            database,
            tracker: self.tracker.for_database(name),
            ..self.clone()
        }
    }

    /// Returns the handle of a session that has a single in-process client.
    pub fn handle(&self, id: SessionId) -> Box<dyn Session> {
        let router = self.clone();
        Box::new(Handle { router, id })
    }

    pub async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        Ok(find_commit(&self.peers.member, name).await?)
    }

    async fn call_peer(
        &self,
        node: NodeId,
        request: &PeerRequest,
        wait_max: Duration,
    ) -> Result<SessionResponse, SessionError> {
        session_response(peer::call(&self.peers.member, node, request, wait_max + GRACE).await)
    }

    async fn session_call(
        &self,
        session: SessionId,
        call: SessionCall,
    ) -> Result<SessionResponse, SessionError> {
        let owner = session.owner();
        if owner == self.peers.node {
            return self.registry.call(self.database, session, call).await;
        }
        let wait_max = match call {
            SessionCall::Run(_) | SessionCall::RunOnce(..) => SESSION_MAX,
            // The call may be queued behind a statement that runs until the session's timeout.
            SessionCall::Commit
            | SessionCall::CommitOnce
            | SessionCall::CommitNamed(_)
            | SessionCall::Rollback => WRITE_WAIT_MAX + SESSION_MAX,
        };
        let request = match self.database {
            DatabaseId::DEFAULT => PeerRequest::Session { session, call },
            database => PeerRequest::SessionIn {
                database,
                session,
                call,
            },
        };
        self.call_peer(owner, &request, wait_max).await
    }

    pub async fn run(
        &self,
        session: SessionId,
        request: Request,
        options: RunOptions,
    ) -> Result<Reply, SessionError> {
        // An empty call only checks that the session is open, and must not hide its last statement.
        let has_statements = !request.statements.is_empty();
        let tracked =
            has_statements.then(|| self.tracker.track_call(session, &request, options.caller));
        let call = match options.number {
            Some(number) => SessionCall::RunOnce(number, request),
            None => SessionCall::Run(request),
        };
        let result = match self.session_call(session, call).await {
            Ok(SessionResponse::Ran(reply)) => Ok(reply),
            Ok(other) => return Err(unexpected_response(other)),
            Err(error) => Err(error),
        };
        if let Some(tracked) = tracked {
            match &result {
                Ok(reply) => tracked.replied(reply),
                Err(error) => tracked.failed(*error == SessionError::Ended(canceled())),
            }
        }
        result
    }

    async fn send_commit(
        &self,
        session: SessionId,
        call: SessionCall,
        caller: Caller,
    ) -> Result<Committed, SessionError> {
        let tracked = self.tracker.track_control(Some(session), "COMMIT", caller);
        let response = self.session_call(session, call).await;
        match &response {
            Ok(_) => tracked.passed(),
            Err(_) => tracked.failed(false),
        }
        let response = response?;
        self.tracker.forget(session);
        match response {
            SessionResponse::Committed(committed) => Ok(committed),
            other => Err(unexpected_response(other)),
        }
    }

    pub async fn commit(
        &self,
        session: SessionId,
        options: CommitOptions,
    ) -> Result<Committed, SessionError> {
        let caller = options.caller;
        let (call, key) = match options.kind {
            CommitKind::Plain => {
                return self.send_commit(session, SessionCall::Commit, caller).await;
            }
            CommitKind::Once => (SessionCall::CommitOnce, session_key(session)),
            CommitKind::Named(name) => (SessionCall::CommitNamed(name), named_key(name)),
        };
        match self.send_commit(session, call, caller).await {
            Err(error) if is_uncertain(&error) => {
                resolve(&self.peers.member, session, key, error).await
            }
            outcome => outcome,
        }
    }

    pub async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        self.tracker.forget(session);
        match self.session_call(session, SessionCall::Rollback).await? {
            SessionResponse::RolledBack => Ok(()),
            other => Err(unexpected_response(other)),
        }
    }

    /// Rolls back a session whose only client has disconnected. If the rollback does not reach a
    /// remote session, that session ends at its idle timeout.
    pub fn abandon(&self, session: SessionId) {
        self.tracker.forget(session);
        if session.owner() == self.peers.node {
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

#[async_impl]
impl Session for Handle {
    async fn run(&mut self, request: Request) -> Result<Reply, SessionError> {
        self.router
            .run(self.id, request, RunOptions::default())
            .await
    }

    async fn commit(&mut self) -> Result<Committed, SessionError> {
        self.router
            .send_commit(self.id, SessionCall::Commit, Caller::default())
            .await
    }

    async fn rollback(&mut self) -> Result<(), SessionError> {
        self.router.rollback(self.id).await
    }
}
