//! Differential testing: runs generated statements on a single-node cluster, in both modes, and on
//! plain SQLite. Rows, change counts, errors and the final contents must be identical.
//!
//! The node is complete: the service, Raft, the log, the page store and SQLite run on a simulated
//! disk. At a random point the node is crashed and restarted, so later results come from a state
//! that was recovered from the log.

mod generate;
mod plain;

use crate::random::Random;
use generate::Generator;
use plain::{Plain, StatementResult};
use sqlrep_core::NodeId;
use sqlrep_core::memory::{MemoryNetwork, RuntimeTimer};
use sqlrep_disk::{Disk, Loss, SimulatedDisk};
use sqlrep_env::Env;
use sqlrep_node::{CheckpointPolicy, Mode, Net, Node, NodeOptions, Platform};
use sqlrep_service::QueryOptions;
use sqlrep_sql::{Outcome, Reply, Request, Shape, Statement};
use std::sync::Arc;
use std::time::Duration;

const REQUESTS: u64 = 60;

const READY_MAX: Duration = Duration::from_secs(10);

/// The result of the differential test for one seed.
#[derive(Debug, Default)]
pub struct DifferentialReport {
    /// Number of statements executed on both sides.
    pub statements: u64,
    /// Number of those statements that failed in SQLite.
    pub errors: u64,
    /// A description of the first difference, if any.
    pub difference: Option<String>,
    /// The requests up to and including the first difference.
    pub past: Vec<Exchange>,
}

/// One request and its results.
#[derive(Debug)]
pub struct Exchange {
    /// The request's statements.
    pub sql: Vec<String>,
    /// Whether the statements ran as one transaction.
    pub transaction: bool,
    /// The results of plain SQLite and of sqlrep, formatted for display.
    pub answers: String,
}

/// Runs the differential test for `seed`.
///
/// # Panics
///
/// Panics if the node fails to start or to serve a request.
#[must_use]
pub fn differential(seed: u64) -> DifferentialReport {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O can always be created");
    let mut both = DifferentialReport::default();
    for mode in [Mode::Statement, Mode::Page] {
        let one = runtime.block_on(Box::pin(compare(seed, mode)));
        both.statements += one.statements;
        both.errors += one.errors;
        if one.difference.is_some() {
            both.difference = one.difference.map(|what| format!("in {mode} mode: {what}"));
            both.past = one.past;
            return both;
        }
    }
    both
}

async fn compare(seed: u64, mode: Mode) -> DifferentialReport {
    let generator = Generator::new(seed);
    let foreign_keys = generator.random().chance(30);
    let plain = Plain::open(foreign_keys).expect("failed to open an in-memory database");
    let mut cluster = Cluster::start(seed, mode, foreign_keys).await;
    let (mut report, restart) = (
        DifferentialReport::default(),
        generator.random().below(REQUESTS),
    );
    let mut past = Vec::new();
    for number in 0..REQUESTS {
        if number == restart {
            cluster.restart().await;
        }
        let (sql, transaction) = request(&generator, number, foreign_keys);
        let (theirs, ours) = (
            plain.request(&sql, transaction),
            cluster.request(&sql, transaction).await,
        );
        report.statements += theirs.len() as u64;
        report.errors += theirs
            .iter()
            .filter(|one| matches!(one, StatementResult::Error(_)))
            .count() as u64;
        past.push(Exchange {
            sql: sql.clone(),
            transaction,
            answers: format!("{theirs:?}\n-- sqlrep: {ours:?}"),
        });
        let random_rowids = mode == Mode::Page && plain.may_choose_random_rowids();
        if random_rowids || is_rejected_rowid(&ours) {
            return report;
        }
        if !same(&sql, &theirs, &ours) {
            let what = format!("{sql:?}\nSQLite: {theirs:?}\nsqlrep: {ours:?}");
            report.difference = Some(what);
            report.past = past;
            return report;
        }
    }
    report.difference = content(&plain, &cluster).await;
    report.past = past;
    report
}

fn request(generator: &Generator, number: u64, foreign_keys: bool) -> (Vec<String>, bool) {
    if number == 0 {
        return (vec![generator.first()], false);
    }
    let count = if generator.random().chance(70) {
        1
    } else {
        1 + generator.random().below(4)
    };
    let mut sql: Vec<String> = (0..count).map(|_| generator.statement()).collect();
    if generator.random().chance(8) {
        sql = generator.with_keys_switched(sql, foreign_keys);
        return (sql, generator.random().chance(50));
    }
    match generator.random().below(10) {
        0 => (generator.within_savepoint(sql), true),
        1..6 => (sql, true),
        _ => (sql, false),
    }
}

/// Returns whether sqlrep rejected the largest rowid. Once a table has that rowid, SQLite chooses
/// rowids randomly (safety rule 34: random numbers), so the two databases diverge. Page mode
/// accepts the largest rowid, and then also chooses rowids randomly.
fn is_rejected_rowid(ours: &[StatementResult]) -> bool {
    let rule = |result: &StatementResult| match result {
        StatementResult::Error(message) => {
            message.starts_with("rowid 9223372036854775807 isn't allowed")
        }
        _ => false,
    };
    ours.iter().any(rule)
}

/// Returns whether the results are equal. In two cases only the kind of result is compared: for a
/// statement that changes no rows, whose counts are left over from an earlier statement, and for
/// EXPLAIN, whose output contains page numbers.
fn same(sql: &[String], theirs: &[StatementResult], ours: &[StatementResult]) -> bool {
    let counts = |sql: &str| {
        let verbs = ["INSERT", "REPLACE", "UPDATE", "DELETE"];
        verbs.iter().any(|verb| sql.starts_with(verb))
    };
    let equal =
        |((sql, one), other): ((&String, &StatementResult), &StatementResult)| match (one, other) {
            (StatementResult::Counts(..), StatementResult::Counts(..)) if !counts(sql) => true,
            (StatementResult::Rows(..), StatementResult::Rows(..))
                if sql.to_ascii_uppercase().starts_with("EXPLAIN") =>
            {
                true
            }
            (one, other) => one == other,
        };
    theirs.len() == ours.len() && sql.iter().zip(theirs).zip(ours).all(equal)
}

/// Compares the schema and the contents of every table, and returns the first difference.
async fn content(plain: &Plain, cluster: &Cluster) -> Option<String> {
    let schema = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY type, name";
    let mut queries = vec![schema.to_owned(), "PRAGMA integrity_check".to_owned()];
    // Skip the shadow tables of FTS5 and R-Tree, whose contents depend on the page size.
    let tables = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB '[fg]_*' ORDER BY name";
    if let StatementResult::Rows(_, rows) = plain.statement(tables) {
        let name = |row: &Vec<sqlrep_sql::Value>| match &row[0] {
            sqlrep_sql::Value::Text(name) => format!("SELECT * FROM \"{name}\" ORDER BY 1, 2"),
            other => panic!("expected a table name, got {other:?}"),
        };
        queries.extend(rows.iter().map(name));
    }
    for sql in queries {
        let (theirs, ours) = (plain.statement(&sql), cluster.query(&sql).await);
        if theirs != ours {
            return Some(format!("{sql}\nSQLite: {theirs:?}\nsqlrep: {ours:?}"));
        }
    }
    None
}

struct Cluster {
    seed: u64,
    mode: Mode,
    foreign_keys: bool,
    disk: SimulatedDisk,
    node: Option<Node>,
}

impl Cluster {
    async fn start(seed: u64, mode: Mode, foreign_keys: bool) -> Self {
        let mut cluster = Self {
            seed,
            mode,
            foreign_keys,
            disk: SimulatedDisk::new(seed),
            node: None,
        };
        cluster.boot().await;
        cluster
    }

    fn node(&self) -> &Node {
        self.node
            .as_ref()
            .expect("the node runs except during a restart")
    }

    async fn boot(&mut self) {
        let id = NodeId::new(1).expect("1 is a valid node ID");
        let random = Random::new(self.seed, "cluster");
        let mut options = NodeOptions::new("node");
        options.mode = Some(self.mode);
        options.node_id = Some(id);
        options.raft_address = MemoryNetwork::peer(id).raft;
        options.log_segment_bytes = 1 << 20;
        options.checkpoint = CheckpointPolicy {
            entries_max: *random.pick(&[3, 20, 1_000]),
            ..CheckpointPolicy::default()
        };
        options.cluster_settings = [
            (
                "page_bytes",
                random.pick(&["512", "1024", "4096"]).to_string(),
            ),
            ("foreign_keys", self.foreign_keys.to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into();
        options.platform = Some(Platform {
            disk: Arc::new(self.disk.clone()) as Arc<dyn Disk>,
            network: Net::Links(Arc::new(MemoryNetwork::default().plug(id))),
            env: Env::simulated(random.any(), RuntimeTimer::begin(), |_| {
                Duration::from_micros(50)
            }),
        });
        let node = Box::pin(Node::start(options))
            .await
            .expect("the node failed to start");
        Box::pin(node.ready(READY_MAX))
            .await
            .expect("the node did not become ready");
        self.node = Some(node);
    }

    /// Simulates a power loss and restarts the node. Every acknowledged write is in the log and
    /// survives.
    async fn restart(&mut self) {
        self.disk = self.disk.crash(Loss::Random { seed: self.seed });
        self.node = None;
        self.boot().await;
    }

    async fn request(&self, sql: &[String], transaction: bool) -> Vec<StatementResult> {
        let request = Request {
            statements: sql.iter().map(Statement::text).collect(),
            transaction,
            shape: Shape::Request,
            qualify_columns: false,
            replay: None,
        };
        let result = Box::pin(self.node().execute(request)).await;
        results(result.expect("the write failed").reply)
    }

    async fn query(&self, sql: &str) -> StatementResult {
        let query = self
            .node()
            .query(Request::query(sql), QueryOptions::linearizable());
        let result = Box::pin(query).await.expect("the query failed");
        results(result.reply).remove(0)
    }
}

fn results(reply: Reply) -> Vec<StatementResult> {
    let result = |outcome| match outcome {
        Outcome::Written(written) => {
            StatementResult::Counts(written.last_insert_id, written.rows_affected)
        }
        Outcome::Rows(rows) => StatementResult::Rows(rows.columns, rows.values),
        Outcome::Failed(error) => StatementResult::Error(error.message),
    };
    reply.outcomes.into_iter().map(result).collect()
}
