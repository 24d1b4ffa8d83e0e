//! A client of the HTTP API: durable writes, queued writes and loads.
//!
//! Every write appends unique ids to one table, the journal. A file load replaces the database with
//! a journal that holds only the load's own id. A read of the journal thus shows which writes
//! happened, how often, and in which order.

use crate::check::feed::FeedConfig;
use crate::config::KEY_AGE;
use crate::history::{CallResult, JournalOp, Operation, Route};
use crate::machine::{Machine, Milestone, name};
use crate::random::Random;
use crate::world::{Stage, World};
use sqlrep_core::{ReadBound, ReadLevel};
use sqlrep_http_api::{Api, InProcess, Options};
use sqlrep_node::Node;
use sqlrep_service::{Database, QueryOptions};
use sqlrep_sql::{Request, Shape, Statement};
use sqlrep_vfs::rusqlite::{self, Connection, MAIN_DB};
use std::sync::Arc;
use std::time::Duration;

const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS journal (position INTEGER PRIMARY KEY, id INT NOT NULL)";

/// Reads the journal in the order in which it was written.
pub(crate) const SELECT: &str = "SELECT id FROM journal ORDER BY position";

const DURABLE: &str = "writes acknowledged with durable=backup";
const QUEUED: &str = "queued writes acknowledged";
const RESENT: &str = "queued writes sent twice under one key";
const SHORT_TEXT: &str = "short texts loaded";
const LONG_TEXT: &str = "long texts loaded";
const FILE: &str = "files loaded";
const FAILED_LOAD: &str = "loads that were rejected";

/// Names of the counters for the operations that this client completes.
pub(crate) const COUNTERS: [&str; 7] = [
    DURABLE,
    QUEUED,
    RESENT,
    SHORT_TEXT,
    LONG_TEXT,
    FILE,
    FAILED_LOAD,
];

/// Minimum number of acknowledged calls before the client stops.
const ACKNOWLEDGED_MIN: u64 = 8;

/// Number of filler statements that make the reply too large to be kept for a retry.
const LARGE_REPLY: usize = 400;

/// Number of filler statements that make a SQL load run on a copy of the database.
const LONG: usize = 1_100;

/// Size of a file that is large enough to be replicated in more than one part.
pub(crate) const LARGE_FILE_BYTES: usize = 5 << 19;

/// Creates the HTTP API of one process.
pub(crate) fn api(world: &World, machine: &Machine, node: &Node, boot: u64) -> Arc<InProcess> {
    let random = Random::new(world.seed, &format!("api {} {boot}", machine.number));
    let mut options = Options::default();
    options.queue.batch_requests_max = *random.pick(&[2, 128]);
    options.queue.requests_max = *random.pick(&[4, 1024]);
    let api = Api {
        database: node.database(),
        admin: node.admin(),
        options,
    };
    Arc::new(InProcess::new(api, random.any()))
}

/// A queued write that the node has accepted, and whose result the client hasn't waited for.
struct Accepted {
    call: usize,
    sent_at: Duration,
}

pub(crate) struct JournalClient {
    world: World,
    machine: Machine,
    api: Arc<InProcess>,
    database: Arc<dyn Database>,
    random: Random,
    name: String,
    /// Queued calls without a known outcome. A later acknowledged `wait` confirms that they
    /// committed.
    accepted: Vec<Accepted>,
    acknowledged: u64,
}

impl JournalClient {
    pub(crate) fn new(
        world: &World,
        machine: &Machine,
        database: Arc<dyn Database>,
        api: Arc<InProcess>,
        boot: u64,
    ) -> Self {
        let name = format!(
            "{}.{boot}.http{}",
            name(machine.number),
            super::suffix(world)
        );
        Self {
            world: world.clone(),
            machine: machine.clone(),
            api,
            database,
            random: Random::new(world.seed, &format!("client {name}")),
            name,
            accepted: Vec::new(),
            acknowledged: 0,
        }
    }

    /// Sends requests until the faults are over, then verifies that every route works again.
    pub(crate) async fn run(mut self) {
        let create = json(&[CREATE.to_owned()]);
        while self.post(&self.execute(""), None, create.clone()).await != CallResult::Done {
            self.pause().await;
        }
        if self.machine.shape.file_loads {
            self.world.set_formed();
        }
        while self.world.stage() != Stage::Quiet || self.acknowledged < ACKNOWLEDGED_MIN {
            self.work().await;
            self.pause().await;
        }
        while self.enqueue(true).await != CallResult::Done {
            self.pause().await;
        }
        while self.machine.shape.backup.is_some()
            && self.write_durably().await != CallResult::BackedUp
        {
            self.pause().await;
        }
        while !matches!(self.read().await, CallResult::Ids(_)) {
            self.pause().await;
        }
        self.machine.reach(Milestone::JournalRead, &self.world);
    }

    async fn pause(&self) {
        tokio::time::sleep(self.random.millis(0, 250)).await;
    }

    async fn work(&mut self) {
        let shape = &self.machine.shape;
        let (has_backup, file_loads) = (shape.backup.is_some(), shape.file_loads);
        match self.random.below(if file_loads { 120 } else { 100 }) {
            0..35 if has_backup => self.write_durably().await,
            0..60 => {
                for _ in 0..self.random.below(6) {
                    self.enqueue(false).await;
                }
                self.enqueue(true).await
            }
            60..88 => self.read().await,
            88..98 => self.load_text(*self.random.pick(&[0, LARGE_REPLY])).await,
            // A long text replaces the database, which would interrupt the feed.
            98..108 if shape.feed.is_some_and(FeedConfig::is_complete) => self.load_text(0).await,
            98..108 => self.load_text(LONG).await,
            _ => self.load_file().await,
        };
    }

    fn new_ids(&self, max: u64) -> Vec<u64> {
        let count = 1 + self.random.below(max);
        (0..count).map(|_| self.world.unique()).collect()
    }

    /// Returns the request target of a write, with the additional query `parameters`.
    fn execute(&self, parameters: &str) -> String {
        let timeout = self.random.millis(300, 4_000).as_millis();
        format!("/db/execute?timeout={timeout}ms{parameters}")
    }

    fn begin(&self, op: &JournalOp) -> usize {
        let operation = Operation::Journal(op.clone());
        self.world
            .history
            .begin(&self.name, operation, self.world.now())
    }

    fn end(&mut self, call: usize, op: &JournalOp, result: CallResult) -> CallResult {
        self.world
            .history
            .end(call, self.world.now(), result.clone());
        self.world
            .note(format_args!("{} {op:?} {result:?}", self.name));
        if !matches!(result, CallResult::Rejected(_) | CallResult::Unknown(_)) {
            self.acknowledged += 1;
        }
        result
    }

    /// Sends a request and classifies its response as `docs/applications/http.md` describes.
    async fn post(&self, target: &str, key: Option<&str>, body: Vec<u8>) -> CallResult {
        let headers: Vec<_> = key.iter().map(|key| ("idempotency-key", *key)).collect();
        let path = match self.world.database {
            0 => target.to_owned(),
            _ => format!("/dbs/{}{target}", self.world.name()),
        };
        let response = self.api.post(&path, &headers, body.into()).await;
        let response = response.expect("the request is valid");
        let body = String::from_utf8_lossy(response.body());
        let is_success = response.status().is_success() && !body.contains("\"error\"");
        let outcome = response.headers().get("x-sqlrep-outcome");
        let describe = || format!("{} {}", response.status().as_u16(), body.trim());
        match outcome.map(|outcome| outcome.as_bytes()) {
            Some(b"refused" | b"failed") => CallResult::Rejected(describe()),
            Some(b"committed") if is_success && target.contains("durable") => CallResult::BackedUp,
            Some(b"committed") => CallResult::Done,
            _ if is_success && target.contains("queue") => CallResult::Done,
            _ => CallResult::Unknown(describe()),
        }
    }

    async fn write_durably(&mut self) -> CallResult {
        let ids = self.new_ids(3);
        let body = json(&inserts(&ids));
        let route = Route::Durable;
        let op = JournalOp::Append { ids, route };
        let call = self.begin(&op);
        let target = self.execute("&transaction&durable=backup");
        let result = self.post(&target, None, body).await;
        if result == CallResult::BackedUp {
            self.world.count(DURABLE);
        }
        self.end(call, &op, result)
    }

    /// Queues one request. Some requests fail in their last statement, and some are sent twice.
    async fn enqueue(&mut self, wait: bool) -> CallResult {
        let ids = self.new_ids(6);
        let mut sql = inserts(&ids);
        let must_fail = !wait && self.random.chance(10);
        // A queued write can wait for longer than small limits keep its key.
        let has_key = self.random.chance(15) && self.machine.shape.key_limits.is_none();
        let key = has_key.then(|| format!("queued-{}", ids[0]));
        let op = if must_fail {
            sql.push(INVALID.to_owned());
            JournalOp::Invalid { ids }
        } else {
            let route = Route::Queue;
            JournalOp::Append { ids, route }
        };
        let mut parameters = "&queue".to_owned();
        if must_fail || self.random.chance(50) {
            parameters += "&transaction";
        }
        let call = self.begin(&op);
        let sent_at = self.world.now();
        let mut was_accepted = false;
        if key.is_some() {
            let target = self.execute(&parameters);
            was_accepted = self.post(&target, key.as_deref(), json(&sql)).await == CallResult::Done;
        }
        if wait {
            parameters += "&wait";
        }
        let target = self.execute(&parameters);
        let result = self.post(&target, key.as_deref(), json(&sql)).await;
        if was_accepted && result == CallResult::Done {
            self.world.count(RESENT);
        }
        if wait && result == CallResult::Done {
            self.world.count(QUEUED);
            self.confirm_accepted();
        } else if was_accepted || result == CallResult::Done {
            if !must_fail {
                self.accepted.push(Accepted { call, sent_at });
            }
            return self.end(call, &op, CallResult::Unknown("accepted".to_owned()));
        }
        self.end(call, &op, result)
    }

    /// Records that the earlier queued writes have been executed, because a later one has.
    fn confirm_accepted(&mut self) {
        let now = self.world.now();
        let has_small_limits = self.machine.shape.key_limits.is_some();
        for Accepted { call, sent_at } in self.accepted.drain(..) {
            // The queue gives up a write whose outcome is unknown once its key has expired.
            let may_have_expired = has_small_limits && now - sent_at >= KEY_AGE;
            if !may_have_expired {
                self.world.history.end(call, now, CallResult::Done);
            }
        }
    }

    /// Loads SQL text with `filler` additional statements that change nothing.
    async fn load_text(&mut self, filler: usize) -> CallResult {
        let ids = self.new_ids(3);
        let mut sql = inserts(&ids);
        sql.extend(vec!["DELETE FROM journal WHERE 0".to_owned(); filler]);
        let op = if self.random.chance(15) {
            sql.push(INVALID.to_owned());
            JournalOp::Invalid { ids }
        } else {
            let route = Route::Text;
            JournalOp::Append { ids, route }
        };
        let counter = if filler == LONG {
            LONG_TEXT
        } else {
            SHORT_TEXT
        };
        self.load(op, (sql.join(";\n") + ";\n").into(), counter)
            .await
    }

    async fn load_file(&mut self) -> CallResult {
        let id = self.world.unique();
        // The disk trial is short, and should meet the largest entries.
        let percent = match self.world.stage() {
            Stage::DiskTrial => 50,
            _ => 3,
        };
        // A part must fit into half a log segment, or a full disk would not be noticed in time.
        let is_large = !self.machine.shape.full_disks && self.random.chance(percent);
        let words = if is_large { LARGE_FILE_BYTES / 8 } else { 8 };
        let ballast = (0..words).flat_map(|_| self.random.any().to_le_bytes());
        let ballast: Vec<u8> = ballast.collect();
        let file = database_file(id, *self.random.pick(&[1024, 4096]), &ballast);
        let file = file.expect("failed to create a database in memory");
        self.load(JournalOp::LoadFile { id }, file, FILE).await
    }

    async fn load(&mut self, op: JournalOp, body: Vec<u8>, counter: &'static str) -> CallResult {
        let call = self.begin(&op);
        self.world.announce_load();
        let result = self.post("/db/load", None, body).await;
        match result {
            CallResult::Done => self.world.count(counter),
            CallResult::Rejected(_) => self.world.count(FAILED_LOAD),
            _ => {}
        }
        self.end(call, &op, result)
    }

    async fn read(&mut self) -> CallResult {
        let call = self.begin(&JournalOp::Read);
        let options = QueryOptions {
            level: ReadLevel::Linearizable,
            bound: ReadBound {
                wait_max: Some(self.random.millis(300, 4_000)),
                ..ReadBound::default()
            },
            run_max: Some(Duration::from_secs(1)),
            ..QueryOptions::linearizable()
        };
        let request = Request {
            statements: vec![Statement::text(SELECT)],
            shape: Shape::Query,
            ..Request::default()
        };
        let result = match self.database.query(request, options).await {
            Ok(response) => match super::first_error(&response.reply) {
                Some(message) => CallResult::Rejected(message),
                None => CallResult::Ids(super::numbers(&response.reply.outcomes[0])),
            },
            Err(error) => CallResult::Rejected(error.to_string()),
        };
        self.end(call, &JournalOp::Read, result)
    }
}

/// A statement that violates the NOT NULL constraint.
const INVALID: &str = "INSERT INTO journal (id) VALUES (NULL)";

fn inserts(ids: &[u64]) -> Vec<String> {
    let insert = |id| format!("INSERT INTO journal (id) VALUES ({id})");
    ids.iter().map(insert).collect()
}

/// Encodes statements as a JSON array. They must not contain characters that need escaping.
fn json(sql: &[String]) -> Vec<u8> {
    format!("[\"{}\"]", sql.join("\",\"")).into()
}

/// Returns a SQLite file whose journal holds `id`.
pub(crate) fn database_file(id: u64, page_bytes: u32, ballast: &[u8]) -> rusqlite::Result<Vec<u8>> {
    let mut sqlite = Connection::open_in_memory()?;
    sqlite.pragma_update(None, "page_size", page_bytes)?;
    sqlite.execute_batch(&format!(
        "{CREATE}; INSERT INTO journal (id) VALUES ({id}); CREATE TABLE ballast (bytes BLOB)"
    ))?;
    sqlite.execute("INSERT INTO ballast VALUES (?)", [ballast])?;
    Ok(sqlite.serialize(MAIN_DB)?.to_vec())
}
