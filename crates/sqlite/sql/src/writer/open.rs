//! Opens the writer's connection, for statement mode or for page mode.

use super::foreign_keys::ForeignKeys;
use super::schema::find_obstacle;
use super::{RowidMonitor, STATEMENT_CACHE_CAPACITY, Savepoints, TextFlags, Writer, WriterState};
use crate::budget::{Budget, CancelCheck, Stop};
use crate::extensions::Extensions;
use crate::guard::{Guard, VERSION_FUNCTIONS, version_function};
use crate::pragma::Role;
use crate::schema::{attribute, dialect};
use crate::step::ResultBudget;
use crate::{Functions, Rules, SqlFailure, SqlSettings, classify_error};
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::Action;
use sqlrep_env::{Env, Moment};
use sqlrep_store::Store;
use sqlrep_vfs::{CommitObserver, Connection, Kind};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The parameters with which a writer was opened, kept so that it can be reopened.
#[derive(Clone)]
pub(super) struct OpenParameters {
    pub(super) store: Arc<Store>,
    pub(super) env: Env,
    pub(super) settings: SqlSettings,
    pub(super) kind: Kind,
    pub(super) role: Role,
    pub(super) stop: Stop,
    pub(super) functions: Functions,
    pub(super) observer: Option<Arc<dyn CommitObserver>>,
    /// The rules that determine the dialect.
    pub(super) rules: Rules,
    pub(super) cancel_check: Option<CancelCheck>,
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Writer").field(&self.connection).finish()
    }
}

impl Writer {
    /// Opens the writer of `store` for statement mode. A store has at most one writer. If the
    /// schema can't be opened, the writer fails each request with an SQL error.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Connection`], or [`SqlFailure::Setting`] for invalid settings.
    pub fn open(store: &Arc<Store>, env: &Env, settings: &SqlSettings) -> Result<Self, SqlFailure> {
        Self::of(store, env, settings, Role::Writer, Stop::default())
    }

    /// Opens the writer for page mode. Only the leader executes statements, so they may be
    /// nondeterministic. `stop` cancels execution from another thread.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open).
    pub fn lead(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        stop: Stop,
    ) -> Result<Self, SqlFailure> {
        Self::of(store, env, settings, Role::Leader, stop)
    }

    /// Registers application-defined functions with this writer.
    ///
    /// # Errors
    ///
    /// [`SqlFailure::Sqlite`] if SQLite rejects a function.
    pub fn with_functions(mut self, functions: &Functions) -> Result<Self, SqlFailure> {
        if self.state.schema_problem.is_none() {
            self.state.extensions =
                Extensions::install(functions, &mut self.connection, &self.state.guard)?;
        }
        self.parameters.functions = functions.clone();
        Ok(self)
    }

    /// Sets or removes the observer of this writer's commits. While there is one, requests don't
    /// [share a transaction](Self::run_shared), so that it sees each client transaction separately.
    ///
    /// That changes the bytes of the database. If other nodes execute the same entries, they must
    /// all call this method before the same entry.
    pub fn set_commit_observer(&mut self, observer: Option<Arc<dyn CommitObserver>>) {
        self.connection.set_commit_observer(observer.clone());
        self.parameters.observer = observer;
    }

    /// Fails the running statement with `interrupted` while `check` returns true. As after a
    /// timeout, the statement has no effect, and no later statement of its request runs. It is
    /// ignored if other nodes execute the same statements.
    #[must_use]
    pub fn with_cancel_check(mut self, check: Arc<dyn Fn() -> bool + Send + Sync>) -> Self {
        if !self.state.replayed {
            self.state.budget.set_cancel_check(check.clone());
            self.parameters.cancel_check = Some(check);
        }
        self
    }

    fn of(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        role: Role,
        stop: Stop,
    ) -> Result<Self, SqlFailure> {
        settings.check()?;
        let kind = Kind::Writer {
            normalize_version: role == Role::Writer,
        };
        Self::open_kind(store, env, settings, (kind, role), stop)
    }

    pub(crate) fn open_kind(
        store: &Arc<Store>,
        env: &Env,
        settings: &SqlSettings,
        (kind, role): (Kind, Role),
        stop: Stop,
    ) -> Result<Self, SqlFailure> {
        let parameters = OpenParameters {
            store: store.clone(),
            env: env.clone(),
            settings: settings.clone(),
            kind,
            role,
            stop,
            functions: Functions::default(),
            observer: None,
            cancel_check: None,
            rules: Rules::default(),
        };
        let (connection, state) = parameters.open()?;
        Ok(Self {
            connection,
            state,
            parameters,
            published: Cell::default(),
            internal_error: None,
            open_failure: None,
        })
    }

    /// Replaces the connection if `rules` require another dialect. SQLite can't unregister
    /// extensions without a trace, and an entry must run as it did in the release that proposed it.
    pub(super) fn select_dialect(&mut self, rules: Rules) {
        let role = self.parameters.role;
        let before = std::mem::replace(&mut self.parameters.rules, rules);
        self.open_failure = None;
        if dialect(role, before) != dialect(role, rules)
            && let Err(failure) = self.replace_connection()
        {
            self.parameters.rules = before;
            self.open_failure = Some(failure);
        }
    }
}

impl OpenParameters {
    /// Opens a connection. If the schema prevents that, returns a placeholder and the reason.
    pub(super) fn open(&self) -> Result<(Connection, WriterState), SqlFailure> {
        match self.connect_writer().map_err(attribute) {
            Ok(mut connection) => {
                let mut state = self.configure(&mut connection)?;
                state.extensions =
                    Extensions::install(&self.functions, &mut connection, &state.guard)?;
                Ok((connection, state))
            }
            Err(SqlFailure::Schema { reason }) => {
                // A reader doesn't need the schema until its first query.
                let mut placeholder = self.connect(Kind::Reader)?;
                let mut state = self.configure(&mut placeholder)?;
                state.schema_problem = Some(reason);
                Ok((placeholder, state))
            }
            Err(failure) => Err(failure),
        }
    }

    fn connect(&self, kind: Kind) -> Result<Connection, SqlFailure> {
        let dialect = dialect(self.role, self.rules);
        let opened = Connection::open_with(&self.store, &self.env, kind, dialect);
        opened.map_err(|source| SqlFailure::Connection {
            operation: "open the write connection",
            source,
        })
    }

    /// Opens a write connection, which reads the schema.
    fn connect_writer(&self) -> Result<Connection, SqlFailure> {
        let connection = self.connect(self.kind.clone())?;
        if self.rules < Rules::V11 {
            return Ok(connection);
        }
        let found = connection
            .meter()
            .count(|| find_obstacle(connection.sqlite()));
        if let Some(source) = connection.take_store_error() {
            return Err(SqlFailure::Store { source });
        }
        match found.map_err(sqlite_failure)? {
            Some(reason) => Err(SqlFailure::Schema { reason }),
            None => Ok(connection),
        }
    }

    fn configure(&self, connection: &mut Connection) -> Result<WriterState, SqlFailure> {
        let (env, settings) = (&self.env, &self.settings);
        connection.set_transaction_pages_max(settings.transaction_pages_max);
        connection.set_commit_observer(self.observer.clone());
        connection.set_statement_cache_capacity(STATEMENT_CACHE_CAPACITY);
        let sqlite = connection.sqlite_mut();
        let page_bytes = self.store.page_size().bytes();
        let guard = Guard::new(self.role, settings, page_bytes);
        settings.apply(sqlite, self.rules).map_err(sqlite_failure)?;
        WriterState::install(sqlite, env, settings, (self.role, guard), self.stop.clone())
            .map_err(sqlite_failure)
    }
}

fn sqlite_failure(error: rusqlite::Error) -> SqlFailure {
    let (code, message) = classify_error::code_and_message(error);
    SqlFailure::Sqlite { code, message }
}

impl WriterState {
    fn install(
        sqlite: &mut rusqlite::Connection,
        env: &Env,
        settings: &SqlSettings,
        (role, guard): (Role, Guard),
        stop: Stop,
    ) -> rusqlite::Result<Self> {
        let replayed = role == Role::Writer;
        for (name, arguments) in VERSION_FUNCTIONS.into_iter().filter(|_| replayed) {
            // Override these functions, because a column default can call them without
            // authorization.
            let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
            sqlite.create_scalar_function(name, arguments, flags, move |_| {
                let text = version_function(name);
                Err::<i64, _>(rusqlite::Error::UserFunctionError(text.into()))
            })?;
        }
        let budget = Budget::install(sqlite, settings.steps_max, stop, env.clock.clone())?;
        let rowid_monitor = Arc::new(RowidMonitor::default());
        let own = rowid_monitor.clone();
        sqlite.update_hook(Some(move |action, _: &str, _: &str, rowid| {
            // In page mode the rowid matters only for `last_insert_id`, so only inserts count.
            if replayed || action == Action::SQLITE_INSERT {
                own.note(rowid);
            }
        }))?;
        guard.install(sqlite)?;
        Ok(Self {
            replayed,
            rules: Rules::default(),
            schema_problem: None,
            guard,
            extensions: None,
            budget,
            rowid_monitor,
            clock: env.clock.clone(),
            began: Moment::default(),
            settings: settings.clone(),
            cached_facts: BTreeMap::new(),
            cached_bytes: 0,
            memory_bytes_max: u64::MAX,
            savepoints: Savepoints::default(),
            keys: ForeignKeys::enforced(settings.foreign_keys),
            drops: super::DropWarnings::default(),
            shares: false,
            obstacles: None,
            virtual_tables: None,
            temporary: false,
            schema_change: super::SchemaChange::None,
            result_budget: ResultBudget {
                rows: 0,
                bytes: 0,
                shared: None,
            },
            result_bytes_given: 0,
            entry_reply_bytes: u64::MAX,
            entry_steps: u64::MAX,
            entry_pages: u64::MAX,
            request_pages: 0,
            effect: super::Effect::None,
            spent: false,
            flags: TextFlags::default(),
            counters_set: (false, false),
            counter_source: super::CounterSource::Zero,
        })
    }
}
