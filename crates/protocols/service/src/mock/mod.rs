//! A mock of [`Database`], [`Sessions`] and [`Admin`] for testing client protocols. Requires the
//! `mock` feature.
//!
//! The mock records the calls that it receives. [`Mock::new`] returns the canned results that a
//! test stores in its fields, and [`Mock::with_sqlite`] executes statements in an in-memory
//! database.
#![allow(
    clippy::unwrap_used,
    reason = "the mock reports a test's mistakes by panicking"
)]

mod samples;
mod sqlite;

pub use samples::{entry, failed, node, response_with, rows, session, status, text, written};
pub use sqlite::SqliteBackend;

use crate::{
    Admin, AdminError, ChangeFeed, CommitKind, CommitName, CommitOptions, Committed,
    ConnectionDefaults, Database, FoundCommit, Health, NodeStatus, OpenOptions, QueryOptions,
    Response, Role, RunOptions, Session, SessionError, SessionId, SessionKind, SessionOptions,
    Sessions, Status, WriteOptions, WriterWait,
};
use async_trait::async_trait;
use sqlrep_core::{ClusterId, ComparedMember, Comparison, LogIndex, NodeId, ReadError, WriteError};
use sqlrep_sql::{Outcome, Reply, Request};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Semaphore;

/// A call that the mock received, with its arguments.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// [`Database::execute`].
    Write(Request, WriteOptions),
    /// [`Database::query`].
    Read(Request, QueryOptions),
    /// [`Sessions::open`], for a locking session.
    Open(SessionOptions),
    /// [`Sessions::open`], for an optimistic session.
    OpenPrivate(SessionOptions),
    /// [`Sessions::open`], for a writer.
    OpenWriter(SessionOptions, WriterWait),
    /// [`Sessions::run`].
    Run(SessionId, Request),
    /// [`Sessions::commit`].
    Commit(SessionId),
    /// [`Sessions::rollback`].
    Rollback(SessionId),
    /// [`Admin::step_down`].
    StepDown(Option<NodeId>),
    /// [`Admin::remove`].
    Remove(NodeId),
    /// [`Admin::nodes`].
    Nodes(Duration),
    /// [`Admin::health`], with its `sync` argument.
    Health(bool),
    /// [`Admin::compare`].
    Compare(Duration),
}

/// Node 1 of a two-node cluster, initially the leader.
///
/// All fields are public so that tests can use struct update syntax.
pub struct Mock {
    /// Backend that executes statements. If it is set, the five canned results below are unused.
    pub sqlite: Option<Mutex<SqliteBackend>>,
    /// Result of every write.
    pub write: Result<Response, WriteError>,
    /// Results of the next writes, which take precedence over `write`.
    pub script: Mutex<VecDeque<Result<Response, WriteError>>>,
    /// Result of every query.
    pub read: Result<Response, ReadError>,
    /// Result of every session call.
    pub session: Result<Reply, SessionError>,
    /// Result of [`Database::is_read_only`].
    pub read_only: bool,
    /// Result of [`Sessions::connection_defaults`].
    pub connection_defaults: ConnectionDefaults,
    /// The node's status, which also determines its role and the leader.
    pub status: Mutex<Status>,
    /// The dqlite address of each member that has one.
    pub dqlite_addresses: BTreeMap<NodeId, String>,
    /// Result of [`Admin::health`].
    pub health: Health,
    /// Result of the administrative calls that change the cluster.
    pub admin: Result<(), AdminError>,
    /// Result of [`Admin::change_feed`].
    pub change_feed: Option<Arc<dyn ChangeFeed>>,
    /// If set, every write and query consumes a permit before it returns.
    pub gate: Option<Arc<Semaphore>>,
    /// Calls received so far, in order.
    pub calls: Mutex<Vec<Call>>,
    /// Number of writes and queries that are waiting at `gate`, excluding cancelled ones.
    pub in_flight: AtomicUsize,
}

/// Decrements [`Mock::in_flight`] when a call returns or is cancelled.
struct InFlightGuard<'a>(&'a AtomicUsize);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Default for Mock {
    fn default() -> Self {
        Self::new()
    }
}

impl Mock {
    /// Creates a mock whose calls all succeed with canned results.
    pub fn new() -> Self {
        Self {
            sqlite: None,
            write: Ok(response_with(vec![written(1, 1)])),
            script: Mutex::default(),
            read: Ok(response_with(vec![])),
            session: Ok(Reply::default()),
            read_only: false,
            connection_defaults: ConnectionDefaults::default(),
            status: Mutex::new(status()),
            dqlite_addresses: BTreeMap::new(),
            health: Health {
                leader: true,
                leader_contact: Ok(()),
                store: true,
                sync: None,
                database: Ok(()),
            },
            admin: Ok(()),
            change_feed: None,
            gate: None,
            calls: Mutex::default(),
            in_flight: AtomicUsize::new(0),
        }
    }

    /// Creates a mock that returns `outcomes` for every write.
    pub fn writing(outcomes: Vec<Outcome>) -> Self {
        Self {
            write: Ok(response_with(outcomes)),
            ..Self::new()
        }
    }

    /// Creates a mock that treats every request as read-only and returns `outcomes` for every
    /// query.
    pub fn reading(outcomes: Vec<Outcome>) -> Self {
        Self {
            read: Ok(response_with(outcomes)),
            read_only: true,
            ..Self::new()
        }
    }

    /// Creates a mock that executes statements in an empty in-memory database.
    pub fn with_sqlite() -> Self {
        Self {
            sqlite: Some(Mutex::new(SqliteBackend::new())),
            ..Self::new()
        }
    }

    /// Locks the SQLite backend.
    ///
    /// # Panics
    ///
    /// Panics if the mock has no SQLite backend.
    pub fn sqlite(&self) -> MutexGuard<'_, SqliteBackend> {
        self.backend().expect("the mock has a SQLite backend")
    }

    /// Locks the node's status for modification.
    pub fn status_mut(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap()
    }

    /// Makes the node with this id the leader. `None` leaves the cluster without a leader.
    pub fn set_leader(&self, leader: Option<u64>) {
        let mut status = self.status_mut();
        status.leader = leader.map(|id| node(id, true));
        status.role = match leader == Some(status.node.get()) {
            true => Role::Leader,
            false => Role::Follower,
        };
        for member in &mut status.members {
            member.leader = leader == Some(member.id.get());
        }
    }

    /// Returns the recorded calls.
    pub fn calls(&self) -> Vec<Call> {
        self.calls.lock().unwrap().clone()
    }

    /// Returns the recorded calls and clears the record.
    pub fn take_calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.calls.lock().unwrap())
    }

    fn backend(&self) -> Option<MutexGuard<'_, SqliteBackend>> {
        self.sqlite.as_ref().map(|sqlite| sqlite.lock().unwrap())
    }

    fn record(&self, call: Call) {
        self.calls.lock().unwrap().push(call);
    }

    async fn pass_gate(&self) {
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        let _guard = InFlightGuard(&self.in_flight);
        if let Some(gate) = &self.gate {
            gate.acquire().await.unwrap().forget();
        }
    }

    fn open_session(&self, call: Call) -> Result<SessionId, SessionError> {
        self.record(call);
        match self.backend() {
            Some(mut sqlite) => sqlite.begin().map(|()| session()),
            None => self.session.clone().map(|_| session()),
        }
    }

    /// Fails if the SQLite backend's transaction has ended. Calls that fail here aren't recorded.
    fn check_session(&self) -> Result<(), SessionError> {
        self.backend().map_or(Ok(()), |sqlite| sqlite.check_open())
    }
}

#[async_trait]
impl Database for Mock {
    async fn execute(
        &self,
        request: Request,
        options: WriteOptions,
    ) -> Result<Response, WriteError> {
        self.record(Call::Write(request.clone(), options));
        self.pass_gate().await;
        let mut response = match self.backend() {
            Some(mut sqlite) => Response {
                entry: Some(sqlite.next_entry()),
                ..response_with(sqlite.execute(&request).outcomes)
            },
            None => {
                let scripted = self.script.lock().unwrap().pop_front();
                scripted.unwrap_or_else(|| self.write.clone())?
            }
        };
        response.failed = response.reply.take_failure(request.is_transaction());
        Ok(response)
    }

    fn check_limits(&self, request: &Request) -> Result<(), WriteError> {
        let what = "more than 1000 statements".to_owned();
        match request.statements.len() {
            ..=1000 => Ok(()),
            _ => Err(WriteError::Unsupported { what }),
        }
    }

    async fn query(&self, request: Request, options: QueryOptions) -> Result<Response, ReadError> {
        self.record(Call::Read(request.clone(), options));
        self.pass_gate().await;
        match self.backend() {
            Some(sqlite) => Ok(response_with(sqlite.execute(&request).outcomes)),
            None => self.read.clone(),
        }
    }

    async fn is_read_only(&self, request: &Request) -> bool {
        self.backend()
            .map_or(self.read_only, |sqlite| sqlite.is_read_only(request))
    }

    async fn begin(&self, _: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        Err(SessionError::NotFound)
    }
}

#[async_trait]
impl Sessions for Mock {
    async fn open(&self, options: OpenOptions) -> Result<SessionId, SessionError> {
        self.open_session(match options.kind {
            SessionKind::Locking => Call::Open(options.session),
            SessionKind::Writer(wait) => Call::OpenWriter(options.session, wait),
            SessionKind::Optimistic | SessionKind::Temporary(None) => {
                Call::OpenPrivate(options.session)
            }
            SessionKind::Temporary(Some(_)) => return Err(SessionError::NotFound),
        })
    }

    fn connection_defaults(&self) -> ConnectionDefaults {
        self.connection_defaults
    }

    async fn run(
        &self,
        session: SessionId,
        request: Request,
        options: RunOptions,
    ) -> Result<Reply, SessionError> {
        self.check_session()?;
        let stored = |number| self.backend()?.replies.get(&number).cloned();
        if let Some(reply) = options.number.and_then(stored) {
            return Ok(reply);
        }

        self.record(Call::Run(session, request.clone()));
        let Some(mut sqlite) = self.backend() else {
            return self.session.clone();
        };
        let reply = sqlite.execute_in_session(&request);
        if let Some(number) = options.number {
            sqlite.replies.insert(number, reply.clone());
        }
        Ok(reply)
    }

    async fn commit(
        &self,
        session: SessionId,
        options: CommitOptions,
    ) -> Result<Committed, SessionError> {
        self.check_session()?;
        self.record(Call::Commit(session));
        let Some(mut sqlite) = self.backend() else {
            let at = LogIndex(9);
            return self.session.clone().map(|_| Committed { at, wrote: true });
        };
        let committed = sqlite.commit()?;
        if let CommitKind::Named(name) = options.kind {
            sqlite.named_commits.insert(name.name, committed.at);
        }
        Ok(committed)
    }

    async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        let absent = FoundCommit::Absent(CommitName { name, attempt: 0 });
        let at = self
            .backend()
            .and_then(|sqlite| sqlite.named_commits.get(&name).copied());
        Ok(at.map_or(absent, FoundCommit::Committed))
    }

    async fn rollback(&self, session: SessionId) -> Result<(), SessionError> {
        self.record(Call::Rollback(session));
        let Some(mut sqlite) = self.backend() else {
            return self.session.clone().map(drop);
        };
        sqlite.roll_back();
        Ok(())
    }
}

#[async_trait]
impl Admin for Mock {
    fn status(&self) -> Status {
        self.status_mut().clone()
    }

    fn role(&self) -> Role {
        self.status_mut().role
    }

    fn cluster(&self) -> ClusterId {
        self.status_mut().cluster
    }

    async fn nodes(&self, wait_max: Duration) -> Vec<NodeStatus> {
        self.record(Call::Nodes(wait_max));
        self.status_mut().members.clone()
    }

    async fn health(&self, sync: bool, _: Duration) -> Health {
        self.record(Call::Health(sync));
        self.health.clone()
    }

    async fn leader(&self, _: Duration) -> Option<NodeStatus> {
        self.status_mut().leader.clone()
    }

    async fn advertised_address(
        &self,
        node: NodeId,
        protocol: &str,
        _: Duration,
    ) -> Result<Option<String>, AdminError> {
        let address = self.dqlite_addresses.get(&node);
        Ok(address.filter(|_| protocol == "dqlite").cloned())
    }

    async fn compare(&self, wait_max: Duration) -> Comparison {
        self.record(Call::Compare(wait_max));
        let member = |id, checksum, in_service| ComparedMember {
            node: NodeId::new(id).unwrap(),
            checksum,
            in_service,
        };
        Comparison {
            index: Some(LogIndex(11)),
            members: vec![member(1, Some(0xc5), Some(true)), member(2, None, None)],
        }
    }

    async fn remove(&self, node: NodeId, _: Duration) -> Result<(), AdminError> {
        self.record(Call::Remove(node));
        self.admin.clone()
    }

    fn change_feed(&self) -> Option<Arc<dyn ChangeFeed>> {
        self.change_feed.clone()
    }

    async fn checkpoint(&self) -> Result<bool, AdminError> {
        self.admin.clone().map(|()| true)
    }

    async fn step_down(&self, to: Option<NodeId>, _: Duration) -> Result<(), AdminError> {
        self.record(Call::StepDown(to));
        self.admin.clone()?;
        self.set_leader(Some(to.map_or(2, NodeId::get)));
        Ok(())
    }
}
