//! Opening, resuming and closing connections, and the options of their requests.

use crate::retry::{Deduplication, Retryable};
use crate::state::State;
use sqlrep_core::{EntryId, LogIndex, ReadBound, ReadLevel};
use sqlrep_service::monitor::Caller;
use sqlrep_service::{Admin, ConnectionDefaults, Database, QueryOptions, Role};
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Resource limits of one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum total size of the rows that one request returns. Default: 64 MiB.
    pub rows_bytes_max: usize,
    /// Maximum total size of the definitions and values of the TEMP objects. Default: 1 MiB.
    pub temp_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            rows_bytes_max: 64 << 20,
            temp_bytes_max: 1 << 20,
        }
    }
}

/// Options that the protocol chooses. They aren't part of the saved [`State`].
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Options {
    /// Consistency level of reads. By default, a read on a voter sees every earlier commit, and a
    /// read on a read replica sees at least the connection's own writes.
    pub level: Option<ReadLevel>,
    /// Limits on the staleness of reads.
    pub bound: ReadBound,
    /// Maximum execution time of a statement in autocommit mode. It applies to a write only in page
    /// mode.
    pub run_max: Option<Duration>,
    /// Timeout of a write in autocommit mode. Default: 30 s more than `PRAGMA busy_timeout`.
    pub wait_max: Option<Duration>,
    /// Idle timeout of a transaction. Default: 10 s.
    pub idle_max: Option<Duration>,
    /// Maximum duration of a transaction. Default: 5 minutes.
    pub total_max: Option<Duration>,
    /// Whether writers wait even if the cluster setting `writers_wait` is disabled. Only page mode
    /// supports that.
    pub writers_wait: bool,
    /// A description of the client, which the status and the log show while it holds the writer.
    pub client: String,
    /// The client and its user, which the activity and the log of slow queries show.
    pub caller: Caller,
    /// The idempotency key of a write in autocommit mode, unless the request is [`Retryable`].
    /// Every statement needs a new key.
    pub write_key: Option<sqlrep_core::IdempotencyKey>,
}

/// Opens connections to a node's database.
#[derive(Clone)]
pub struct Connector {
    pub(crate) database: Arc<dyn Database>,
    pub(crate) admin: Arc<dyn Admin>,
    pub(crate) limits: Limits,
}

/// An emulated SQLite connection.
///
/// Dropping a connection rolls back its open transaction, unless a retry of the current request
/// would continue that transaction.
pub struct Connection<'a> {
    pub(crate) connector: Cow<'a, Connector>,
    pub(crate) options: Options,
    pub(crate) state: State,
    /// Whether the client has permission to write.
    pub(crate) may_write: bool,
    /// Set if the client may retry the current request.
    pub(crate) deduplication: Option<Deduplication<'a>>,
    /// Whether a BEGIN in the current request failed. The client hasn't seen that failure yet.
    pub(crate) begin_failed: bool,
    /// Size of the rows that the current request has produced.
    pub(crate) row_bytes: usize,
}

impl Connector {
    /// Creates a connector for `database`.
    #[must_use]
    pub fn new(database: Arc<dyn Database>, admin: Arc<dyn Admin>, limits: Limits) -> Self {
        Self {
            database,
            admin,
            limits,
        }
    }

    /// Returns a connector for another database of the same node.
    #[must_use]
    pub fn for_database(&self, database: Arc<dyn Database>) -> Self {
        Self::new(database, self.admin.clone(), self.limits.clone())
    }

    /// Returns the cluster's current defaults for new connections.
    #[must_use]
    pub fn defaults(&self) -> ConnectionDefaults {
        self.database.connection_defaults()
    }

    /// Opens a connection in `state`, which is either new or was saved on any node. The connection
    /// can only read until [`Connection::start_request`] grants the permission to write.
    #[must_use]
    pub fn connect(&self, state: State, options: Options) -> Connection<'_> {
        Connection {
            connector: Cow::Borrowed(self),
            options,
            state,
            may_write: false,
            deduplication: None,
            begin_failed: false,
            row_bytes: 0,
        }
    }

    /// Like [`connect`](Self::connect), for a single request that the client may send again with
    /// the same `state`.
    #[must_use]
    pub fn resume<'a>(
        &'a self,
        state: State,
        options: Options,
        request: Retryable<'a>,
    ) -> Connection<'a> {
        let deduplication = Deduplication::new(request, &state, self.admin.cluster());
        let mut connection = self.connect(state, options);
        connection.deduplication = Some(deduplication);
        connection
    }
}

impl Connection<'_> {
    /// Starts a request, which is a group of statements that the client sends without waiting for
    /// their results. `may_write` is the client's current permission.
    pub const fn start_request(&mut self, may_write: bool) {
        self.may_write = may_write;
        self.begin_failed = false;
        self.row_bytes = 0;
    }

    /// Returns the options, which can change between statements.
    pub const fn options_mut(&mut self) -> &mut Options {
        &mut self.options
    }

    /// Returns the newest log index that the connection has written or observed.
    #[must_use]
    pub fn observed_index(&self) -> Option<LogIndex> {
        self.state.seen.map(|(_, index)| index)
    }

    /// Returns the size of the rows that the current request has produced.
    #[must_use]
    pub const fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Returns whether the connection is in autocommit mode. A transaction that the cluster has
    /// aborted counts as open until the client ends it.
    #[must_use]
    pub const fn is_autocommit(&self) -> bool {
        self.state.transaction.is_none()
    }

    /// Returns whether the open transaction has run a statement that may write.
    #[must_use]
    pub fn may_have_written(&self) -> bool {
        (self.state.transaction.as_ref()).is_some_and(|open| open.wrote)
    }

    /// Returns the number of open savepoints.
    #[must_use]
    pub fn savepoint_count(&self) -> usize {
        (self.state.transaction.as_ref()).map_or(0, |open| open.savepoints.len())
    }

    /// Returns the state from which the next request resumes. An open transaction stays open.
    #[must_use]
    pub fn save(mut self) -> State {
        let mut state = std::mem::take(&mut self.state);
        state.turn = state.turn.wrapping_add(1);
        // Within a session, every attempt of a request returns the same state.
        if state.session().is_none() || !self.continues_session() {
            let admin = &self.connector.admin;
            state.saved_at = admin.applied_index().map(|index| (admin.cluster(), index));
        }
        state
    }

    /// Rolls back any open transaction and drops all TEMP tables.
    pub async fn reset(&mut self) {
        if !self.is_autocommit() {
            let ended = self.roll_back().await;
            tracing::debug!(?ended, "connection reset; rolled back its open transaction");
        }
        self.state.temp_tables = crate::temp_dump::TempTables::default();
        self.state.temp_tables_lost = false;
    }

    /// [Resets](Self::reset) the connection, and makes it use another database of the same node.
    pub async fn switch_to(&mut self, database: Arc<dyn Database>) {
        self.reset().await;
        self.connector = Cow::Owned(self.connector.for_database(database));
    }

    /// Makes later reads reflect at least the log entry at `index`.
    pub fn observe_index(&mut self, index: LogIndex) {
        let cluster = self.connector.admin.cluster();
        let newest = match self.state.seen {
            Some((known, before)) if known == cluster => before.max(index),
            _ => index,
        };
        self.state.seen = Some((cluster, newest));
    }

    pub(crate) fn observe_entry(&mut self, entry: Option<EntryId>) -> Option<LogIndex> {
        let index = entry.map(|entry| entry.index);
        index.inspect(|index| self.observe_index(*index))
    }

    /// Returns the consistency level of reads.
    ///
    /// By default, the leader relies on its lease, and a follower fetches the leader's commit index
    /// and then reads locally. A read replica serves its local state.
    pub(crate) fn level(&self) -> ReadLevel {
        let default = || match self.connector.admin.role() {
            Role::Leader => ReadLevel::Weak,
            Role::Learner => ReadLevel::None,
            _ => ReadLevel::Linearizable,
        };
        self.options.level.unwrap_or_else(default)
    }

    pub(crate) fn bound(&self) -> ReadBound {
        // An index from another cluster, for example from before a recovery, is meaningless here.
        let cluster = self.connector.admin.cluster();
        let seen = self.state.seen.filter(|(known, _)| *known == cluster);
        let at_least = match (self.options.bound.at_least, seen) {
            (Some((required, index)), Some((_, seen))) if required == cluster => {
                Some((cluster, index.max(seen)))
            }
            (required, seen) => required.or(seen),
        };
        ReadBound {
            at_least,
            ..self.options.bound
        }
    }

    pub(crate) fn query_options(&self) -> QueryOptions {
        QueryOptions {
            level: self.level(),
            bound: self.bound(),
            run_max: self.options.run_max,
            caller: self.options.caller.clone(),
        }
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        // If the client doesn't retry, the idle timeout ends a session that it knows.
        let Some(session) = self.state.session().filter(|_| !self.continues_session()) else {
            return;
        };
        // If there is no runtime to run the rollback on, the idle timeout ends the transaction.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let database = self.connector.database.clone();
            runtime.spawn(async move {
                let ended = database.rollback(session).await;
                tracing::debug!(%session, ?ended, "client disconnected; rolled back its transaction");
            });
        }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl fmt::Debug for Connection<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}
