//! Test fixture: a store with one writer. Each request is finished as a separate log entry.

use sqlrep_disk::{Fault, Operation, SimulatedDisk};
use sqlrep_env::{Env, UnixMillis};
use sqlrep_sql::{
    Counters, ExecutionContext, Outcome, ReadLimits, Reader, Reply, Request, Rows, SqlError,
    SqlFailure, SqlSettings, Statement, Stop, Value, Writer, Written,
};
use sqlrep_store::{Checksum, Finish, Metadata, Options, PageSize, Position, Progress, Store};
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Fixture {
    pub(crate) env: Env,
    disk: Arc<SimulatedDisk>,
    pub(crate) store: Arc<Store>,
    pub(crate) settings: SqlSettings,
    pub(crate) writer: Writer,
    pub(crate) counters: Counters,
    requests: u64,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::with(SqlSettings::default())
    }

    pub(crate) fn with(settings: SqlSettings) -> Self {
        let disk = Arc::new(SimulatedDisk::new(7));
        let options = Options {
            page_size: PageSize::new(4096),
            ..Options::new(disk.clone())
        };
        let store = Store::open(options).unwrap();
        let env = Env::inline(7);
        let writer = Writer::open(&store, &env, &settings).unwrap();
        Self {
            env,
            disk,
            store,
            settings,
            writer,
            counters: Counters::default(),
            requests: 0,
        }
    }

    /// Creates a fixture in page mode.
    pub(crate) fn page_mode(settings: SqlSettings) -> Self {
        let mut fixture = Self::with(settings);
        let led = Writer::lead(
            &fixture.store,
            &fixture.env,
            &fixture.settings,
            Stop::default(),
        );
        fixture.writer = led.unwrap();
        fixture
    }

    /// Creates one fixture in statement mode and one in page mode.
    pub(crate) fn both(settings: &SqlSettings) -> [Self; 2] {
        [
            Self::with(settings.clone()),
            Self::page_mode(settings.clone()),
        ]
    }

    /// Reopens the writer, as at a reset point.
    pub(crate) fn reopen(&mut self) {
        self.writer = Writer::open(&self.store, &self.env, &self.settings).unwrap();
    }

    /// Writes all pages to the base file.
    pub(crate) fn checkpoint(&self) {
        let mut checkpoint = self.store.begin_checkpoint(None).unwrap();
        while !matches!(checkpoint.step().unwrap(), Progress::Done(_)) {}
    }

    /// Makes all further disk reads fail.
    pub(crate) fn break_pages(&self) {
        self.disk
            .inject(Fault::io(1).only(Operation::Read).forever());
    }

    /// Rewinds the request counter, so that later requests reuse the times and seeds of the last
    /// `requests` requests.
    pub(crate) fn rewind_requests(&mut self, requests: u64) {
        self.requests -= requests;
    }

    pub(crate) fn try_write(&mut self, request: &Request) -> Result<Reply, SqlFailure> {
        self.requests += 1;
        let context = ExecutionContext {
            now: UnixMillis(1_767_225_600_000 + self.requests * 1_234),
            seed: self.requests,
        };
        let reply = self.writer.run(request, context, &mut self.counters)?;
        self.finish();
        Ok(reply)
    }

    pub(crate) fn write(&mut self, request: &Request) -> Reply {
        self.try_write(request).unwrap()
    }

    /// Executes one SQL text as a write and returns its outcome.
    pub(crate) fn execute(&mut self, sql: &str) -> Outcome {
        only(self.write(&Request::execute(sql)))
    }

    /// Executes one SQL text as a write that must succeed.
    pub(crate) fn run(&mut self, sql: &str) -> Written {
        match self.execute(sql) {
            Outcome::Written(written) => written,
            other => panic!("{sql}: {other:?}"),
        }
    }

    pub(crate) fn error(&mut self, sql: &str) -> SqlError {
        match self.execute(sql) {
            Outcome::Failed(error) => error,
            other => panic!("{sql}: {other:?}"),
        }
    }

    pub(crate) fn finish(&mut self) {
        let last = self.store.committed().position;
        let position = Position {
            term: 1,
            index: last.map_or(0, |position| position.index + 1),
        };
        let finish = Finish {
            position,
            version: self.store.newest().0,
            side: Metadata::default(),
            anchor: true,
        };
        self.store.finish(finish).unwrap();
    }

    pub(crate) fn checksum(&self) -> Checksum {
        self.store.committed().checksum
    }

    pub(crate) fn reader(&self) -> Reader {
        Reader::open(&self.store, &self.env, &self.settings).unwrap()
    }

    pub(crate) fn read(&self, request: &Request) -> Reply {
        let reply = self.reader().run(request, &ReadLimits::default());
        reply.unwrap()
    }

    pub(crate) fn query(&self, sql: &str) -> Outcome {
        only(self.read(&Request::query(sql)))
    }

    pub(crate) fn query_error(&self, sql: &str) -> SqlError {
        match self.query(sql) {
            Outcome::Failed(error) => error,
            other => panic!("{sql}: {other:?}"),
        }
    }

    /// Returns all rows of a query.
    pub(crate) fn values(&self, sql: &str) -> Vec<Vec<Value>> {
        table(self.query(sql)).values
    }

    /// Returns the first value of a query as text.
    pub(crate) fn text(&self, sql: &str) -> String {
        match &self.values(sql)[0][0] {
            Value::Text(text) => text.clone(),
            Value::Integer(integer) => integer.to_string(),
            other => panic!("{sql}: {other:?}"),
        }
    }
}

pub(crate) fn only(mut reply: Reply) -> Outcome {
    assert_eq!(reply.outcomes.len(), 1, "{reply:?}");
    reply.outcomes.remove(0)
}

pub(crate) fn table(outcome: Outcome) -> Rows {
    match outcome {
        Outcome::Rows(rows) => rows,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn transaction(statements: &[&str]) -> Request {
    Request {
        statements: statements.iter().map(|sql| Statement::text(*sql)).collect(),
        transaction: true,
        ..Request::default()
    }
}

/// Clears the execution times in a reply, which differ between runs.
pub(crate) fn untimed(mut reply: Reply) -> Reply {
    for outcome in &mut reply.outcomes {
        match outcome {
            Outcome::Written(written) => written.took = Duration::ZERO,
            Outcome::Rows(rows) => rows.took = Duration::ZERO,
            Outcome::Failed(_) => {}
        }
    }
    reply
}
