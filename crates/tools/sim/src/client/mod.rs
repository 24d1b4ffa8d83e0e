//! The clients that run on each machine. They generate operations on registers, unique IDs, a bank
//! and a counter from the seed, and record every call in the history.
//!
//! Each value, ID and transfer number is used only once per simulation, so any value that is read
//! identifies the call that wrote it. A client is killed together with its node, and its pending
//! call then has no result in the history.

mod consumer;
pub(crate) mod failovers;
pub(crate) mod forks;
pub(crate) mod journal;
pub(crate) mod leases;
pub(crate) mod pages;
mod session;
pub(crate) mod singleton;
pub(crate) mod steady;
mod transactions;

use crate::history::{CallResult, Operation, SessionEnd, TransferMethod};
use crate::machine::{Machine, Milestone, name};
use crate::random::Random;
use crate::world::{Stage, World};
use sqlrep_core::{IdempotencyKey, ReadBound, ReadError, ReadLevel, Retry, WriteError};
use sqlrep_node::Mode;
use sqlrep_service::{Database, QueryOptions, WriteOptions};
use sqlrep_sql::{Outcome, Reply, Request, Rules, Shape, Statement, Value};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use session::{SESSION_ENDINGS, SharedSession};

/// Number of registers. Their IDs start at 0.
pub(crate) const REGISTERS: u64 = 3;
/// Number of accounts. Their IDs start at 0.
pub(crate) const ACCOUNTS: u64 = 4;
/// The initial balance of each account.
pub(crate) const BALANCE: i64 = 100;

/// Time by which a call may exceed its own timeout.
const GRACE: Duration = Duration::from_secs(5);

/// Number of retries for a write with an unknown outcome.
const RETRIES: usize = 2;

/// The name in [`Report::counts`](crate::Report::counts) for statements that caused an internal
/// error.
pub(crate) const INTERNAL_ERRORS: &str = "statements with an internal error";

/// A statement that causes a panic under version 1 of the SQL rules, which treats it as releasing a
/// savepoint that does not exist.
const PANICS: &str = "EXPLAIN RELEASE nowhere";

pub(crate) struct Client {
    world: World,
    machine: Machine,
    database: Arc<dyn Database>,
    random: Random,
    name: String,
    first: bool,
    padding_bytes: usize,
    /// Whether this client may send the statement that panics.
    panics: bool,
    /// The last value that this client saw in each register.
    seen: Vec<u64>,
}

impl Client {
    pub(crate) fn new(
        world: &World,
        machine: &Machine,
        database: Arc<dyn Database>,
        boot: u64,
        number: u64,
    ) -> Self {
        let name = format!("{}.{boot}.{number}{}", name(machine.number), suffix(world));
        Self {
            world: world.clone(),
            machine: machine.clone(),
            database,
            random: Random::new(world.seed, &format!("client {name}")),
            name,
            first: number == 0,
            padding_bytes: machine.shape.padding_bytes,
            panics: machine.shape.mode == Mode::Statement && machine.shape.rules_max == Rules::V1,
            seen: (0..REGISTERS).map(|_| 0).collect(),
        }
    }

    /// Runs operations until the simulation reaches its quiet stage.
    pub(crate) async fn run(mut self) {
        self.set_up().await;
        self.world.set_formed();
        while self.world.stage() != Stage::Quiet {
            if self.first
                && self.world.stage() == Stage::Healed
                && !self.machine.has_reached(Milestone::Served)
            {
                self.serve().await;
            }
            self.work().await;
            tokio::time::sleep(self.random.millis(0, 40)).await;
        }
        if self.first {
            self.read_all().await;
            self.machine.reach(Milestone::Read, &self.world);
        }
    }

    /// Performs one call, or finishes a session that another client started.
    async fn work(&mut self) {
        if let Some(lent) = self.world.borrow() {
            return self.take_over(lent).await;
        }
        match self.next() {
            operation @ (Operation::Count { ending }
            | Operation::Transfer {
                way: TransferMethod::Session(ending),
                ..
            }) => self.session(operation, ending).await,
            operation => drop(self.call(operation).await),
        }
    }

    /// Creates the tables. Every client retries this until it succeeds.
    async fn set_up(&self) {
        let mut sql = vec![
            "CREATE TABLE IF NOT EXISTS registers (id INTEGER PRIMARY KEY, v INT)".to_owned(),
            "CREATE TABLE IF NOT EXISTS ids (id INT, at TEXT DEFAULT CURRENT_TIMESTAMP, pad BLOB \
             DEFAULT (randomblob(40)))"
                .to_owned(),
            "CREATE TABLE IF NOT EXISTS one (x INT UNIQUE)".to_owned(),
            "INSERT OR IGNORE INTO one VALUES (1)".to_owned(),
            "CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance INT CHECK (balance \
             >= 0))"
                .to_owned(),
            "CREATE TABLE IF NOT EXISTS transfers (number INT)".to_owned(),
            "CREATE TABLE IF NOT EXISTS counter (id INTEGER PRIMARY KEY, v INT)".to_owned(),
            "INSERT OR IGNORE INTO counter VALUES (1, 0)".to_owned(),
        ];
        for register in 0..REGISTERS {
            sql.push(format!(
                "INSERT OR IGNORE INTO registers VALUES ({register}, 0)"
            ));
        }
        for account in 0..ACCOUNTS {
            sql.push(format!(
                "INSERT OR IGNORE INTO accounts VALUES ({account}, {BALANCE})"
            ));
        }
        self.insist(&sql).await;
    }

    /// Repeats a transaction until it succeeds.
    async fn insist(&self, sql: &[String]) {
        while !matches!(self.execute(sql, Shape::Execute, None).await, Ok(reply) if first_error(&reply).is_none())
        {
            tokio::time::sleep(self.random.millis(10, 200)).await;
        }
    }

    fn next(&self) -> Operation {
        let random = &self.random;
        let level = *random.pick(&[
            ReadLevel::Linearizable,
            ReadLevel::Linearizable,
            ReadLevel::Weak,
            ReadLevel::Strong,
            ReadLevel::None,
        ]);
        let register = random.below(REGISTERS);
        let ids = || (0..=random.below(3)).map(|_| self.world.unique()).collect();
        match random.below(120) {
            0..15 => Operation::Write {
                register,
                value: self.world.unique(),
            },
            15..30 => Operation::Compare {
                register,
                old: self.seen[usize::try_from(register).expect("a register ID fits in usize")],
                new: self.world.unique(),
            },
            30..50 => Operation::Read { register, level },
            50..65 => Operation::Insert { ids: ids() },
            65..70 => Operation::FailingInsert { ids: ids() },
            70..75 => Operation::Ids { level },
            75..90 => self.transfer(TransferMethod::Request),
            90..100 => Operation::Bank { level },
            100..109 => self.transfer(TransferMethod::Session(self.ending())),
            109..117 => Operation::Count {
                ending: self.ending(),
            },
            _ => Operation::Counter,
        }
    }

    fn ending(&self) -> SessionEnd {
        let ending = *self.random.pick(&[
            SessionEnd::Commit,
            SessionEnd::Commit,
            SessionEnd::Commit,
            SessionEnd::HandOver,
            SessionEnd::RollBack,
            SessionEnd::Abandon,
        ]);
        match (ending, self.world.stage()) {
            // An abandoned session keeps the write lock for seconds.
            (SessionEnd::Abandon, Stage::DiskTrial) => SessionEnd::RollBack,
            _ => ending,
        }
    }

    fn transfer(&self, way: TransferMethod) -> Operation {
        let from = self.random.below(ACCOUNTS);
        Operation::Transfer {
            number: self.world.unique(),
            from,
            to: (from + 1 + self.random.below(ACCOUNTS - 1)) % ACCOUNTS,
            amount: i64::try_from(1 + self.random.below(60)).expect("the amount fits in i64"),
            way,
        }
    }

    /// Records the start of a call and returns its index in the history.
    fn record_start(&self, operation: &Operation) -> usize {
        let now = self.world.now();
        self.world.history.begin(&self.name, operation.clone(), now)
    }

    /// Records the result of a call.
    fn record_end(&self, number: usize, operation: &Operation, result: &CallResult) {
        let now = self.world.now();
        self.world.history.end(number, now, result.clone());
        self.world
            .note(format_args!("{} {operation:?} {result:?}", self.name));
    }

    async fn call(&mut self, operation: Operation) -> CallResult {
        let number = self.record_start(&operation);
        let result = self.perform(&operation).await;
        self.record_end(number, &operation, &result);
        if let (
            Operation::Compare { register, .. } | Operation::Read { register, .. },
            CallResult::Value(value),
        ) = (&operation, &result)
        {
            self.seen[usize::try_from(*register).expect("a register ID fits in usize")] = *value;
        }
        result
    }

    async fn perform(&self, operation: &Operation) -> CallResult {
        match operation {
            Operation::Write { register, value } => {
                let sql = format!("UPDATE registers SET v = {value} WHERE id = {register}");
                self.write(&[sql]).await
            }
            Operation::Compare { register, old, new } => {
                let sql = [
                    format!("UPDATE registers SET v = {new} WHERE id = {register} AND v = {old}"),
                    format!("SELECT v FROM registers WHERE id = {register}"),
                ];
                self.execute_and_classify(&sql, Shape::Request, |reply| {
                    CallResult::Value(numbers(&reply.outcomes[1])[0])
                })
                .await
            }
            Operation::Read { register, level } => {
                let sql = [format!("SELECT v FROM registers WHERE id = {register}")];
                self.read(&sql, *level, |reply| {
                    CallResult::Value(numbers(&reply.outcomes[0])[0])
                })
                .await
            }
            Operation::Insert { ids } => self.write(&inserts(ids, self.padding_bytes)).await,
            Operation::FailingInsert { ids } => {
                let mut sql = inserts(ids, self.padding_bytes);
                let panics = self.panics && self.random.chance(30);
                let rejected = if panics {
                    PANICS
                } else {
                    "INSERT INTO one VALUES (1)"
                };
                sql.push(rejected.to_owned());
                let result = self.write(&sql).await;
                if matches!(&result, CallResult::Rejected(why) if why.contains("failed inside")) {
                    self.world.count(INTERNAL_ERRORS);
                }
                result
            }
            Operation::Ids { level } => {
                let sql = ["SELECT id FROM ids ORDER BY id".to_owned()];
                self.read(&sql, *level, |reply| {
                    CallResult::Ids(numbers(&reply.outcomes[0]))
                })
                .await
            }
            Operation::Transfer {
                number,
                from,
                to,
                amount,
                way: _,
            } => {
                let sql = [
                    format!("UPDATE accounts SET balance = balance - {amount} WHERE id = {from}"),
                    format!("UPDATE accounts SET balance = balance + {amount} WHERE id = {to}"),
                    format!("INSERT INTO transfers VALUES ({number})"),
                ];
                self.write(&sql).await
            }
            Operation::Bank { level } => {
                // Use a single statement, because each statement of a query may see a newer state.
                let sql = [
                    "SELECT balance FROM accounts UNION ALL SELECT number FROM (SELECT number \
                            FROM transfers ORDER BY number)"
                        .to_owned(),
                ];
                self.read(&sql, *level, |reply| bank(&reply.outcomes[0]))
                    .await
            }
            Operation::Counter => self.counter().await,
            Operation::Count { .. } => unreachable!("increments run in a session"),
            Operation::Journal(_) => unreachable!("the journal has its own client"),
        }
    }

    async fn write(&self, sql: &[String]) -> CallResult {
        self.execute_and_classify(sql, Shape::Execute, |_| CallResult::Done)
            .await
    }

    async fn execute_and_classify(
        &self,
        sql: &[String],
        shape: Shape,
        read: impl FnOnce(&Reply) -> CallResult,
    ) -> CallResult {
        match self.execute_with_retries(sql, shape).await {
            Ok(reply) => match first_error(&reply) {
                Some(message) => CallResult::Rejected(message),
                None => read(&reply),
            },
            Err(error) if error.retry() == Retry::Ambiguous => {
                CallResult::Unknown(error.to_string())
            }
            // The write was executed, but its result is no longer stored.
            Err(error @ WriteError::ReplyNotKept { .. }) => CallResult::Unknown(error.to_string()),
            Err(error) => CallResult::Rejected(error.to_string()),
        }
    }

    /// Executes a write. Half of all writes have an idempotency key and are retried while their
    /// outcome is unknown. Only a reply settles the outcome, because a rejected retry says nothing
    /// about the first attempt.
    async fn execute_with_retries(
        &self,
        sql: &[String],
        shape: Shape,
    ) -> Result<Reply, WriteError> {
        let key = self.random.chance(50).then(|| self.world.unique());
        let key = key.map(|number| IdempotencyKey::new(&number.to_string()).expect("digits"));
        // Without an index, a retry would be executed again once its key has been evicted.
        let applied = self.machine.read_status(|status| status.log.applied);
        let known = applied.flatten().unwrap_or_default().index;
        let key = key.map(|key| key.known_at(known));
        let first = self.execute(sql, shape, key.clone()).await;
        let ambiguous = |error: &WriteError| error.retry() == Retry::Ambiguous;
        let Err(mut doubt) = first else { return first };
        if key.is_none() || !ambiguous(&doubt) {
            return Err(doubt);
        }
        for _ in 0..RETRIES {
            match self.execute(sql, shape, key.clone()).await {
                Err(error) if ambiguous(&error) => doubt = error,
                Err(_) => {}
                replied => return replied,
            }
        }
        Err(doubt)
    }

    /// Executes the statements as one transaction.
    async fn execute(
        &self,
        sql: &[String],
        shape: Shape,
        key: Option<IdempotencyKey>,
    ) -> Result<Reply, WriteError> {
        let request = Request {
            statements: sql.iter().map(Statement::text).collect(),
            transaction: true,
            shape,
            qualify_columns: false,
            replay: None,
        };
        let wait_max = self.random.millis(300, 6_000);
        let options = WriteOptions {
            wait_max: Some(wait_max),
            key,
            ..WriteOptions::default()
        };
        let executing = self.database.execute(request, options);
        let execute_and_classify = self.with_timeout_check("write", wait_max, executing).await;
        execute_and_classify.map(|response| response.reply)
    }

    async fn read(
        &self,
        sql: &[String],
        level: ReadLevel,
        read: impl FnOnce(&Reply) -> CallResult,
    ) -> CallResult {
        let wait_max = self.random.millis(300, 6_000);
        let options = QueryOptions {
            level,
            bound: ReadBound {
                wait_max: Some(wait_max),
                ..ReadBound::default()
            },
            run_max: Some(Duration::from_secs(1)),
            ..QueryOptions::linearizable()
        };
        let request = Request {
            statements: sql.iter().map(Statement::text).collect(),
            shape: Shape::Query,
            ..Request::default()
        };
        let querying = self.database.query(request, options);
        let response: Result<_, ReadError> =
            self.with_timeout_check("read", wait_max, querying).await;
        match response {
            Ok(response) => match first_error(&response.reply) {
                Some(message) => CallResult::Rejected(message),
                None => read(&response.reply),
            },
            Err(error) => {
                // At other consistency levels, the error may come from the leader instead of this
                // node.
                if level == ReadLevel::None && matches!(error, ReadError::Quarantined) {
                    self.machine.record_quarantine();
                }
                CallResult::Rejected(error.to_string())
            }
        }
    }

    /// Awaits `work`, and records a violation if it exceeds its timeout by more than [`GRACE`].
    async fn with_timeout_check<T>(
        &self,
        what: &str,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = Box::pin(work);
        let mut left = limit + GRACE;
        // The time in which the process was stopped doesn't count.
        while !left.is_zero() {
            let before = self.machine.stopped_time();
            if let Ok(done) = tokio::time::timeout(left, &mut work).await {
                return done;
            }
            left = self.machine.stopped_time() - before;
        }
        self.world.problem(format_args!(
            "{}: a {what} with a timeout of {limit:?} had not returned {GRACE:?} after that \
             timeout",
            self.name
        ));
        work.await
    }

    /// Performs a write and linearizable reads of all data, retrying until they succeed.
    async fn serve(&mut self) {
        let register = self.random.below(REGISTERS);
        loop {
            let value = self.world.unique();
            if self.call(Operation::Write { register, value }).await == CallResult::Done {
                break;
            }
            tokio::time::sleep(self.random.millis(10, 100)).await;
        }
        self.read_all().await;
        self.machine.reach(Milestone::Served, &self.world);
    }

    /// Performs linearizable reads of all data, retrying each until it succeeds.
    async fn read_all(&mut self) {
        let level = ReadLevel::Linearizable;
        let mut operations: Vec<Operation> = vec![
            Operation::Ids { level },
            Operation::Bank { level },
            Operation::Counter,
        ];
        operations.extend((0..REGISTERS).map(|register| Operation::Read { register, level }));
        for operation in operations {
            while matches!(self.call(operation.clone()).await, CallResult::Rejected(_)) {
                tokio::time::sleep(self.random.millis(10, 100)).await;
            }
        }
    }
}

/// Returns what distinguishes the names of a named database's clients.
fn suffix(world: &World) -> String {
    match world.database {
        0 => String::new(),
        _ => format!(".{}", world.name()),
    }
}

/// Returns one INSERT per ID, padded with a comment to make the log entries large.
fn inserts(ids: &[u64], padding_bytes: usize) -> Vec<String> {
    let ballast = "-".repeat(padding_bytes);
    let insert = |id| format!("INSERT INTO ids (id) VALUES ({id}) -- {ballast}");
    ids.iter().map(insert).collect()
}

/// Returns the message of the first failed statement, if any.
fn first_error(reply: &Reply) -> Option<String> {
    reply.outcomes.iter().find_map(|outcome| match outcome {
        Outcome::Failed(error) => Some(error.message.clone()),
        _ => None,
    })
}

fn numbers(outcome: &Outcome) -> Vec<u64> {
    integers(outcome)
        .into_iter()
        .map(|value| u64::try_from(value).expect("clients write only non-negative numbers"))
        .collect()
}

fn integers(outcome: &Outcome) -> Vec<i64> {
    let Outcome::Rows(rows) = outcome else {
        panic!("expected rows, got {outcome:?}");
    };
    let integer = |row: &Vec<Value>| match row[0] {
        Value::Integer(value) => value,
        ref other => panic!("expected an integer, got {other:?}"),
    };
    rows.values.iter().map(integer).collect()
}

fn bank(outcome: &Outcome) -> CallResult {
    let mut balances = integers(outcome);
    let accounts = usize::try_from(ACCOUNTS).expect("the number of accounts fits in usize");
    let transfers = balances.split_off(accounts.min(balances.len()));
    let number = |value| u64::try_from(value).expect("clients write only non-negative numbers");
    CallResult::Bank(balances, transfers.into_iter().map(number).collect())
}
