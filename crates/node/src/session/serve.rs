//! Routes session calls to the node that owns the session. A session that may lock the writer is
//! opened on the leader, whichever node receives the request.

use super::Registry;
use super::drafting::Drafting;
use super::holding::Holding;
use super::reading::Reading;
use super::settling::{find_commit, is_unsettled, key_of, name_of, settle};
use super::transaction::Transaction;
use crate::front::{Front, QUERY_WAIT_MAX};
use crate::machine::Member;
use crate::peer::{self, Ask};
use crate::{Mode, WRITE_WAIT_MAX};
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sqlrep_core::{AskError, NodeId, WriteError};
use sqlrep_service::{
    CallNumber, CommitName, Committed, FoundCommit, SESSION_MAX, Session, SessionError, SessionId,
    SessionOptions, Sessions, WRITER_WAIT_MAX,
};
use sqlrep_sql::{Begin, Reply, Request};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Extra time to wait for a response from a session's node, beyond the session's own timeout.
const GRACE: Duration = Duration::from_secs(5);

/// Delay before retrying to open a session on the leader.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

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

/// The concurrency control of a session that may write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    /// The session writes to a private copy until it commits.
    Private,
    /// The session locks the leader's writer.
    Holding,
}

impl Manner {
    /// Returns the default for `mode`.
    pub(crate) fn of(mode: Mode) -> Self {
        match mode {
            Mode::Statement => Self::Private,
            Mode::Page => Self::Holding,
        }
    }
}

/// The response to a session call.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Told {
    Ran(Reply),
    Committed(Committed),
    RolledBack,
    Opened(SessionId),
}

/// Sends calls to local and remote sessions.
pub(super) struct Reach {
    node: NodeId,
    member: Member,
    registry: Arc<Registry>,
}

impl Clone for Reach {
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
    ) -> Result<Told, SessionError> {
        match call {
            SessionCall::Run(request) => self.run(session, request, None).await.map(Told::Ran),
            SessionCall::RunOnce(number, request) => {
                let ran = self.run(session, request, Some(number));
                ran.await.map(Told::Ran)
            }
            SessionCall::Commit => self.commit(session, None).await.map(Told::Committed),
            SessionCall::CommitOnce => {
                let committed = self.commit(session, Some(name_of(session)));
                committed.await.map(Told::Committed)
            }
            SessionCall::CommitNamed(name) => {
                let committed = self.commit(session, Some(key_of(name)));
                committed.await.map(Told::Committed)
            }
            SessionCall::Rollback => self.rollback(session).await.map(|()| Told::RolledBack),
        }
    }
}

impl Front {
    /// Begins the type of transaction that the options select.
    async fn transaction(
        &self,
        options: &SessionOptions,
        manner: Manner,
    ) -> Result<Box<dyn Transaction>, SessionError> {
        let ground = self.ground.clone();
        if options.begin == Begin::Read {
            return Ok(Box::new(Reading::begin(ground, options).await?));
        }
        let options = options.clone();
        let at_once = options.begin == Begin::Immediate;
        Ok(match (manner, at_once) {
            (Manner::Private, true) => Box::new(Drafting::immediate(ground, options).await?),
            (Manner::Private, false) => Box::new(Drafting::deferred(ground, options)),
            (Manner::Holding, true) => Box::new(Holding::immediate(ground, options).await?),
            (Manner::Holding, false) => Box::new(Holding::deferred(ground, options)?),
        })
    }

    pub(crate) async fn open_here(
        &self,
        options: &SessionOptions,
        manner: Manner,
    ) -> Result<SessionId, SessionError> {
        let place = self.sessions.reserve()?;
        let options = SessionOptions {
            idle_max: options.idle_max.min(SESSION_MAX),
            total_max: options.total_max.min(SESSION_MAX),
            ..options.clone()
        };
        let transaction = Box::pin(self.transaction(&options, manner)).await?;
        Ok(self.sessions.fill(place, transaction, &options))
    }

    /// Opens a session on the leader. Like a write, it waits for a leader to be elected.
    async fn open_there(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        let until = Instant::now() + WRITER_WAIT_MAX;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let leader = self.member.leader(left).await?;
            let opened = match leader == self.facts.node {
                true => self.open_here(&options, Manner::Holding).await,
                false => self.reach().open(leader, options.clone()).await,
            };
            match opened {
                Err(SessionError::Write(WriteError::NotLeader { .. } | WriteError::NotDone))
                    if Instant::now() < until =>
                {
                    // The node is no longer the leader, or does not know yet that it is.
                    tokio::time::sleep(LOOK_AGAIN).await;
                }
                opened => return opened,
            }
        }
    }

    /// Rolls back a session whose ID never reached its client.
    pub(crate) fn abandon(&self, session: SessionId) {
        self.reach().abandon(session);
    }

    fn reach(&self) -> Reach {
        Reach {
            node: self.facts.node,
            member: self.member.clone(),
            registry: self.sessions.clone(),
        }
    }
}

impl Reach {
    async fn open(
        &self,
        leader: NodeId,
        options: SessionOptions,
    ) -> Result<SessionId, SessionError> {
        let wait_max = WRITER_WAIT_MAX + options.bound.wait_max.unwrap_or(QUERY_WAIT_MAX);
        match self.ask(leader, &Ask::Open { options }, wait_max).await {
            Ok(Told::Opened(session)) => Ok(session),
            Ok(other) => Err(strange(other)),
            // Nothing was opened: the node is down or still starting. Another leader may be elected
            // soon.
            Err(SessionError::Unreachable(_)) => Err(WriteError::NotLeader { leader: None }.into()),
            // If the session was opened anyway, it has no effect and ends at its idle timeout.
            Err(SessionError::Write(WriteError::Unknown { cause })) => {
                Err(SessionError::Unreachable(cause))
            }
            Err(error) => Err(error),
        }
    }

    async fn ask(&self, node: NodeId, ask: &Ask, wait_max: Duration) -> Result<Told, SessionError> {
        let asked = peer::ask(&self.member, node, ask, wait_max + GRACE).await;
        match asked.map_err(unanswered)? {
            peer::Answer::Session(outcome) => outcome,
            peer::Answer::Refused(what) => Err(SessionError::Unreachable(what)),
            _ => Err(unknown("the session's node sent an unexpected response")),
        }
    }

    async fn session_call(
        &self,
        session: SessionId,
        call: SessionCall,
    ) -> Result<Told, SessionError> {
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
        self.ask(owner, &Ask::Session { session, call }, wait_max)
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
            Told::Ran(reply) => Ok(reply),
            other => Err(strange(other)),
        }
    }

    async fn commit(
        &self,
        session: SessionId,
        call: SessionCall,
    ) -> Result<Committed, SessionError> {
        match self.session_call(session, call).await? {
            Told::Committed(committed) => Ok(committed),
            other => Err(strange(other)),
        }
    }

    async fn commit_once(
        &self,
        session: SessionId,
        name: Option<CommitName>,
    ) -> Result<Committed, SessionError> {
        let (call, key) = match name {
            Some(name) => (SessionCall::CommitNamed(name), key_of(name)),
            None => (SessionCall::CommitOnce, name_of(session)),
        };
        match self.commit(session, call).await {
            Err(error) if is_unsettled(&error) => settle(&self.member, session, key, error).await,
            told => told,
        }
    }

    pub(super) async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        match self.session_call(session, SessionCall::Rollback).await? {
            Told::RolledBack => Ok(()),
            other => Err(strange(other)),
        }
    }

    /// Rolls back a session whose only client has disconnected. If the rollback does not reach a
    /// remote session, that session ends at its idle timeout.
    pub(super) fn abandon(&self, session: SessionId) {
        if session.owner() == self.node {
            return self.registry.abandon(session);
        }
        let reach = self.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                let told = reach.rollback(session).await;
                tracing::debug!(%session, ?told, "attempted to roll back an abandoned session");
            });
        }
    }
}

fn unknown(cause: &str) -> SessionError {
    let cause = cause.to_owned();
    WriteError::Unknown { cause }.into()
}

/// Converts a failed peer request into a session error.
fn unanswered(error: AskError) -> SessionError {
    match error {
        AskError::Unreachable { .. } => SessionError::Unreachable(error.to_string()),
        AskError::Overloaded { .. } => WriteError::Overloaded.into(),
        AskError::Stopped => WriteError::Stopped.into(),
        AskError::TooLarge { bytes, limit_bytes } => {
            WriteError::TooLarge { bytes, limit_bytes }.into()
        }
        error => unknown(&error.to_string()),
    }
}

fn strange(_: Told) -> SessionError {
    unknown("the session's node sent a response of the wrong type")
}

#[async_trait]
impl Sessions for Front {
    async fn open(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        if options.begin == Begin::Read || self.ground.mode == Mode::Statement {
            return self.open_private(options).await;
        }
        Box::pin(self.open_there(options)).await
    }

    async fn open_private(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        self.open_here(&options, Manner::Private).await
    }

    async fn run(&self, session: SessionId, request: Request) -> Result<Reply, SessionError> {
        self.reach().run(session, request, None).await
    }

    async fn run_once(
        &self,
        session: SessionId,
        number: CallNumber,
        request: Request,
    ) -> Result<Reply, SessionError> {
        self.reach().run(session, request, Some(number)).await
    }

    async fn commit(&self, session: SessionId) -> Result<Committed, SessionError> {
        self.reach().commit(session, SessionCall::Commit).await
    }

    async fn commit_once(&self, session: SessionId) -> Result<Committed, SessionError> {
        Box::pin(self.reach().commit_once(session, None)).await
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
        let name = (owner == self.facts.node || self.knows_version_5(owner)).then_some(name);
        Box::pin(self.reach().commit_once(session, name)).await
    }

    async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        self.reach().rollback(session).await
    }
}

impl Front {
    /// Opens a session for a single in-process client.
    pub(crate) async fn session(
        &self,
        options: SessionOptions,
    ) -> Result<Box<dyn Session>, SessionError> {
        let id = self.open(options).await?;
        let reach = self.reach();
        Ok(Box::new(Handle { reach, id }))
    }
}

/// The exclusive handle of a session. Dropping it rolls the session back.
struct Handle {
    reach: Reach,
    id: SessionId,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.reach.abandon(self.id);
    }
}

#[async_trait]
impl Session for Handle {
    async fn run(&mut self, request: Request) -> Result<Reply, SessionError> {
        self.reach.run(self.id, request, None).await
    }

    async fn commit(&mut self) -> Result<Committed, SessionError> {
        self.reach.commit(self.id, SessionCall::Commit).await
    }

    async fn rollback(&mut self) -> Result<(), SessionError> {
        self.reach.rollback(self.id).await
    }
}
