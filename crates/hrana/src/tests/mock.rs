//! A database that is one connection of SQLite's, with one transaction at a time, and keeps what it was asked.

use crate::{Hrana, Limits, Rights};
use async_trait::async_trait;
use rusqlite::{Connection, params_from_iter, types};
use serde_json::Value as Json;
use sqlrep_core::{
    ClusterId, Comparison, DirectoryId, EntryId, IdempotencyKey, LogIndex, NodeId, ReadError, Term,
    WriteError,
};
use sqlrep_env::Env;
use sqlrep_service::{
    Admin, AdminError, Answer, CallNumber, CommitName, Committed, Database, End, FoundCommit,
    Health, LogStatus, NodeStatus, QueryOptions, Role, Session, SessionError, SessionId,
    SessionOptions, Sessions, SqliteStatus, Status, WriteOptions,
};
use sqlrep_sql::{Outcome, Parameter, Reply, Request, Rows, SqlError, Statement, Value, Written};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Asked {
    Write(Request, Option<IdempotencyKey>),
    Read(Request, ReadAsked),
    Open(SessionOptions),
    Run(Request),
    Commit,
    Rollback,
}

/// What matters of [`QueryOptions`].
pub(super) type ReadAsked = (sqlrep_core::ReadLevel, Option<(ClusterId, LogIndex)>);

pub(super) struct Mock {
    sqlite: Mutex<Connection>,
    pub(super) asked: Mutex<Vec<Asked>>,
    /// Why the transaction is over that was opened last; none: it isn't.
    pub(super) ended: Mutex<Option<End>>,
    /// What the next COMMIT gives instead of being one.
    pub(super) refuses: Mutex<Option<WriteError>>,
    /// The error of the next attempt to open a session.
    pub(super) unavailable: Mutex<Option<SessionError>>,
    /// Statements with this text fail with this error; a transaction is rolled back if they write.
    pub(super) rejects: Mutex<Option<(&'static str, SqlError)>>,
    commits: Mutex<BTreeMap<u128, LogIndex>>,
    entries: Mutex<u64>,
    calls: Mutex<BTreeMap<CallNumber, Reply>>,
    role: Role,
}

const CLUSTER: ClusterId = ClusterId(0xc1);

fn session() -> SessionId {
    SessionId::new(NodeId::new(2).unwrap(), 0xab)
}

fn value(value: &Value) -> types::Value {
    match value {
        Value::Null => types::Value::Null,
        Value::Integer(number) => types::Value::Integer(*number),
        Value::Real(number) => types::Value::Real(*number),
        Value::Text(text) => types::Value::Text(text.clone()),
        Value::Blob(bytes) => types::Value::Blob(bytes.clone()),
    }
}

fn stored(value: types::Value) -> Value {
    match value {
        types::Value::Null => Value::Null,
        types::Value::Integer(number) => Value::Integer(number),
        types::Value::Real(number) => Value::Real(number),
        types::Value::Text(text) => Value::Text(text),
        types::Value::Blob(bytes) => Value::Blob(bytes),
    }
}

/// By the order that `sqlrep_sql` binds in: by name, else the next one.
fn bound(names: &[Option<String>], all: &[Parameter]) -> Vec<types::Value> {
    let mut positional = all.iter().filter_map(|one| match one {
        Parameter::Positional(value) => Some(value),
        Parameter::Named(..) => None,
    });
    let named = |name: &str| {
        all.iter().find_map(|one| match one {
            Parameter::Named(own, value) if own == &name[1..] => Some(value),
            _ => None,
        })
    };
    let of = |name: &Option<String>| name.as_deref().and_then(named);
    let bound = names
        .iter()
        .map(|name| of(name).or_else(|| positional.next()));
    bound
        .map(|one| one.map_or(types::Value::Null, value))
        .collect()
}

fn run(sqlite: &Connection, statement: &Statement) -> rusqlite::Result<Outcome> {
    let mut prepared = sqlite.prepare(&statement.sql)?;
    let names: Vec<Option<String>> = (1..=prepared.parameter_count())
        .map(|at| prepared.parameter_name(at).map(str::to_owned))
        .collect();
    let values = params_from_iter(bound(&names, &statement.parameters));
    if prepared.column_count() == 0 {
        prepared.execute(values)?;
        return Ok(Outcome::Written(Written {
            last_insert_id: sqlite.last_insert_rowid(),
            rows_affected: sqlite.changes(),
            took: Duration::ZERO,
        }));
    }
    let declared = |one: rusqlite::Column<'_>| one.decl_type().map(str::to_ascii_lowercase);
    let mut rows = Rows {
        types: prepared.columns().map(declared).collect(),
        columns: prepared
            .columns()
            .map(|one| one.name().to_owned())
            .collect(),
        ..Rows::default()
    };
    let width = rows.columns.len();
    let found = prepared.query_map(values, |row| {
        let values = (0..width).map(|at| row.get::<_, types::Value>(at).map(stored));
        values.collect::<rusqlite::Result<Vec<Value>>>()
    })?;
    rows.values = found.collect::<rusqlite::Result<_>>()?;
    Ok(Outcome::Rows(rows))
}

fn outcome(sqlite: &Connection, statement: &Statement) -> Outcome {
    run(sqlite, statement).unwrap_or_else(|error| {
        let code = match &error {
            rusqlite::Error::SqliteFailure(error, _) => error.extended_code,
            rusqlite::Error::SqlInputError { error, .. } => error.extended_code,
            _ => 1,
        };
        let message = match error {
            rusqlite::Error::SqliteFailure(_, Some(message)) => message,
            rusqlite::Error::SqlInputError { msg, .. } => msg,
            other => other.to_string(),
        };
        Outcome::Failed(SqlError { code, message })
    })
}

impl Mock {
    pub(super) fn new(role: Role) -> Arc<Self> {
        Arc::new(Self {
            sqlite: Mutex::new(Connection::open_in_memory().unwrap()),
            asked: Mutex::default(),
            ended: Mutex::default(),
            refuses: Mutex::default(),
            unavailable: Mutex::default(),
            rejects: Mutex::default(),
            commits: Mutex::default(),
            entries: Mutex::new(10),
            calls: Mutex::default(),
            role,
        })
    }

    pub(super) fn served(self: &Arc<Self>) -> Hrana {
        Hrana::new(
            self.clone(),
            self.clone(),
            Env::inline(1).entropy,
            Limits::default(),
        )
    }

    pub(super) fn asked(&self) -> Vec<Asked> {
        std::mem::take(&mut self.asked.lock().unwrap())
    }

    fn ask(&self, asked: Asked) {
        self.asked.lock().unwrap().push(asked);
    }

    fn reply(&self, request: &Request) -> Reply {
        let sqlite = self.sqlite.lock().unwrap();
        let mut outcomes = Vec::new();
        if request.transaction {
            sqlite.execute_batch("BEGIN").unwrap();
        }
        for statement in &request.statements {
            outcomes.push(match self.rejects.lock().unwrap().clone() {
                Some((sql, error)) if sql == statement.sql => {
                    if !sqlite.is_autocommit() && sql.starts_with("INSERT") {
                        sqlite.execute_batch("ROLLBACK").unwrap();
                    }
                    Outcome::Failed(error)
                }
                _ => outcome(&sqlite, statement),
            });
            if request.transaction && matches!(outcomes.last(), Some(Outcome::Failed(_))) {
                break;
            }
        }
        if request.transaction {
            let failed = matches!(outcomes.last(), Some(Outcome::Failed(_)));
            sqlite
                .execute_batch(if failed { "ROLLBACK" } else { "COMMIT" })
                .unwrap();
        }
        Reply { outcomes }
    }

    fn check(&self) -> Result<(), SessionError> {
        let ended = self.ended.lock().unwrap().clone();
        ended.map_or(Ok(()), |end| Err(SessionError::Ended(end)))
    }

    fn next(&self) -> EntryId {
        let mut entries = self.entries.lock().unwrap();
        *entries += 1;
        EntryId {
            term: Term(1),
            index: LogIndex(*entries),
        }
    }

    /// The cluster ends the open transaction.
    pub(super) fn end(&self, end: End) {
        self.sqlite
            .lock()
            .unwrap()
            .execute_batch("ROLLBACK")
            .unwrap();
        *self.ended.lock().unwrap() = Some(end);
    }
}

#[async_trait]
impl Database for Mock {
    async fn execute(&self, request: Request, options: WriteOptions) -> Result<Answer, WriteError> {
        self.ask(Asked::Write(request.clone(), options.key));
        Ok(Answer {
            reply: self.reply(&request),
            entry: Some(self.next()),
            served_by: None,
            replayed: false,
        })
    }

    async fn query(&self, request: Request, options: QueryOptions) -> Result<Answer, ReadError> {
        self.ask(Asked::Read(
            request.clone(),
            (options.level, options.bound.at_least),
        ));
        Ok(Answer {
            reply: self.reply(&request),
            entry: None,
            served_by: None,
            replayed: false,
        })
    }

    async fn is_read_only(&self, request: &Request) -> bool {
        let sqlite = self.sqlite.lock().unwrap();
        let reads = |one: &Statement| sqlite.prepare(&one.sql).is_ok_and(|one| one.readonly());
        request.statements.iter().all(reads)
    }

    async fn begin(&self, _: SessionOptions) -> Result<Box<dyn Session>, SessionError> {
        Err(SessionError::NotFound)
    }
}

#[async_trait]
impl Sessions for Mock {
    async fn open(&self, options: SessionOptions) -> Result<SessionId, SessionError> {
        self.ask(Asked::Open(options));
        if let Some(error) = self.unavailable.lock().unwrap().take() {
            return Err(error);
        }
        *self.ended.lock().unwrap() = None;
        self.calls.lock().unwrap().clear();
        self.sqlite.lock().unwrap().execute_batch("BEGIN").unwrap();
        Ok(session())
    }

    async fn run(&self, _: SessionId, request: Request) -> Result<Reply, SessionError> {
        self.check()?;
        self.ask(Asked::Run(request.clone()));
        let reply = self.reply(&request);
        if self.sqlite.lock().unwrap().is_autocommit() {
            *self.ended.lock().unwrap() = Some(End::Statement);
        }
        Ok(reply)
    }

    async fn run_once(
        &self,
        session: SessionId,
        number: CallNumber,
        request: Request,
    ) -> Result<Reply, SessionError> {
        self.check()?;
        if let Some(reply) = self.calls.lock().unwrap().get(&number) {
            return Ok(reply.clone());
        }
        let reply = self.run(session, request).await?;
        self.calls.lock().unwrap().insert(number, reply.clone());
        Ok(reply)
    }

    async fn commit(&self, _: SessionId) -> Result<Committed, SessionError> {
        self.check()?;
        self.ask(Asked::Commit);
        if let Some(error) = self.refuses.lock().unwrap().take() {
            self.end(End::Refused(error.clone()));
            return Err(error.into());
        }
        self.sqlite.lock().unwrap().execute_batch("COMMIT").unwrap();
        let at = self.next().index;
        *self.ended.lock().unwrap() = Some(End::Committed(Some(at)));
        Ok(Committed { at, wrote: true })
    }

    async fn find_commit(&self, name: u128) -> Result<FoundCommit, SessionError> {
        let absent = FoundCommit::Absent(CommitName { name, attempt: 0 });
        let at = self.commits.lock().unwrap().get(&name).copied();
        Ok(at.map_or(absent, FoundCommit::Committed))
    }

    async fn commit_named(
        &self,
        session: SessionId,
        name: CommitName,
    ) -> Result<Committed, SessionError> {
        let committed = self.commit(session).await?;
        self.commits.lock().unwrap().insert(name.name, committed.at);
        Ok(committed)
    }

    async fn rollback(&self, _: SessionId) -> Result<(), SessionError> {
        self.ask(Asked::Rollback);
        if self.check().is_ok() {
            self.end(End::RolledBack);
        }
        Ok(())
    }
}

#[async_trait]
impl Admin for Mock {
    fn status(&self) -> Status {
        Status {
            node: NodeId::new(1).unwrap(),
            directory: DirectoryId(1),
            cluster: CLUSTER,
            mode: "page".into(),
            raft_address: String::new(),
            http_address: String::new(),
            node_tls: None,
            role: self.role,
            voter: true,
            term: Term(1),
            leader: None,
            last_contact: None,
            members: Vec::new(),
            out_of_service: None,
            in_doubt: None,
            log: LogStatus::default(),
            sqlite: SqliteStatus::default(),
            settings: BTreeMap::from([("foreign_keys".into(), "false".into())]),
            metrics: BTreeMap::new(),
            histograms: BTreeMap::new(),
            started_unix_ms: 0,
            uptime: Duration::ZERO,
            directory_path: String::new(),
            backup: None,
        }
    }

    fn role(&self) -> Role {
        self.role
    }

    fn cluster(&self) -> ClusterId {
        CLUSTER
    }

    async fn nodes(&self, _: Duration) -> Vec<NodeStatus> {
        Vec::new()
    }

    async fn health(&self, _: bool, _: Duration) -> Health {
        Health {
            leader: true,
            leader_contact: Ok(()),
            store: true,
            sync: None,
            database: Ok(()),
        }
    }

    async fn leader(&self, _: Duration) -> Option<NodeStatus> {
        None
    }

    async fn compare(&self, _: Duration) -> Comparison {
        Comparison {
            index: None,
            members: Vec::new(),
        }
    }

    async fn remove(&self, _: NodeId, _: Duration) -> Result<(), AdminError> {
        Ok(())
    }

    async fn step_down(&self, _: Option<NodeId>, _: Duration) -> Result<(), AdminError> {
        Ok(())
    }
}

/// Sends a body; its status and answer, lines as a list.
pub(super) async fn post(hrana: &Hrana, path: &str, body: &Json) -> (u16, Json) {
    post_as(hrana, path, body, Rights { write: true }).await
}

pub(super) async fn post_as(hrana: &Hrana, path: &str, body: &Json, rights: Rights) -> (u16, Json) {
    let answer = hrana
        .answer(path, body.to_string().as_bytes(), None, rights)
        .await;
    let text = std::str::from_utf8(&answer.body).unwrap();
    let json = match path {
        "/v3/cursor" if answer.status == 200 => text
            .lines()
            .map(|line| serde_json::from_str::<Json>(line).unwrap())
            .collect(),
        _ => serde_json::from_str(text).unwrap(),
    };
    (answer.status, json)
}
