//! `sqlrep bench growth`: measures how throughput and memory change with the number and the size of
//! rows, on three nodes and on five.
//!
//! ```text
//!   steps:      10,000 rows ─► 100,000 ─► … ─► --rows; then rows of 100 B, 10 kB and 1 MB
//!   each step:  rounds of raw probe │ INSERT │ point SELECT; then the leader's memory
//! ```
//!
//! Between two steps, the table is filled by statements that insert many rows at once. Each row
//! size gets a new, empty cluster.
//!
//! The load generator and all nodes share the machine, so on few processors each of five nodes gets
//! less CPU than each of three.

mod page;

pub use page::page;

use crate::BenchError;
use crate::http::client::{Connection, post};
use crate::http::load::{connections, load};
use crate::http::nodes::{Cluster, Nodes, with_ready_timeout};
use crate::http::runtime;
use crate::raw::{DURABILITY, Raw, WRITE_BYTES};
use crate::report::{Report, Rounds, Row};
use sqlrep_disk::RealDisk;
use sqlrep_env::Env;
use sqlrep_node::Mode;
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Runtime;

/// Sizes of the measured clusters.
const CLUSTERS: [usize; 2] = [3, 5];

/// Number of rows at the first step. Each further step has ten times as many.
const FIRST_ROWS: u64 = 10_000;

/// Size of a small row, in bytes.
const SMALL_BYTES: usize = 100;
const SIZES: [usize; 3] = [SMALL_BYTES, 10_000, 1_000_000];

/// Number of rows that one fill statement inserts: about 10 MB.
const FILL_BATCH_ROWS: u64 = 100_000;

/// Number of concurrent clients, for both INSERTs and SELECTs.
const CLIENTS: usize = 16;

/// Bytes of pending changes above which a node starts a checkpoint.
const DUE_BYTES: f64 = 67_108_864.0;

const TABLE: &str = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, b TEXT)";

/// Configuration of the growth benchmark.
pub struct GrowthBench {
    /// Path of the `sqlrep` binary that runs the nodes.
    pub program: PathBuf,
    /// An empty directory on the disk under test, with about 2 kB of free space per row.
    pub work_directory: PathBuf,
    /// The source of time, randomness and threads.
    pub env: Env,
    /// The replication mode.
    pub mode: Mode,
    /// The cluster size to measure, 3 or 5. `None` measures both.
    pub nodes: Option<usize>,
    /// Number of rows at the last step.
    pub rows: u64,
    /// Number of rounds at each step.
    pub rounds: usize,
    /// Duration of each slice of a round.
    pub slice: Duration,
}

/// The quantity that increases from step to step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrowthAxis {
    /// The number of rows.
    Rows,
    /// The size of each row.
    Bytes,
}

/// The results of one cluster size at all steps.
pub struct Growth {
    nodes: usize,
    axis: GrowthAxis,
    mode: Mode,
    steps: Vec<Step>,
}

struct Step {
    /// The number of rows, or the size of a row in bytes.
    size: u64,
    rounds: usize,
    raw: Row,
    insert: Row,
    select: Row,
    /// `None` if the operating system does not report memory use.
    memory: Option<Row>,
}

impl Growth {
    fn label(&self, step: &Step) -> String {
        let unit = match self.axis {
            GrowthAxis::Rows => "rows",
            GrowthAxis::Bytes => "bytes",
        };
        format!("{} {unit}", thousands(step.size))
    }

    /// Returns the results as a report.
    #[must_use]
    pub fn report(&self) -> Report {
        let what = match self.axis {
            GrowthAxis::Rows => format!("more rows of {SMALL_BYTES} bytes"),
            GrowthAxis::Bytes => "larger rows".to_owned(),
        };
        let rows = |step: &Step| {
            let figures = [&step.insert, &step.select, &step.raw];
            let named = |row: &Row| Row {
                name: format!("{}: {}", self.label(step), row.name),
                ..row.clone()
            };
            let rows = figures.into_iter().chain(&step.memory);
            rows.map(named).collect::<Vec<_>>()
        };
        Report {
            title: format!("{what}, {} mode, {} nodes", self.mode, self.nodes),
            rounds: self.steps.iter().map(|step| step.rounds).min().unwrap_or(0),
            left_out: Vec::new(),
            rows: self.steps.iter().flat_map(rows).collect(),
        }
    }
}

/// Runs the growth benchmark, and passes each result to `on_result` as soon as it is available.
///
/// # Errors
///
/// Fails if a node or the disk fails, or if a step had no stable round.
pub fn growth(bench: &GrowthBench, on_result: &mut dyn FnMut(Growth)) -> Result<(), BenchError> {
    let runtime = runtime()?;
    let is_selected = |nodes: &usize| bench.nodes.is_none_or(|only| only == *nodes);
    for nodes in CLUSTERS.into_iter().filter(is_selected) {
        for axis in [GrowthAxis::Rows, GrowthAxis::Bytes] {
            let steps = match axis {
                GrowthAxis::Rows => more_rows(bench, &runtime, nodes)?,
                GrowthAxis::Bytes => larger_rows(bench, &runtime, nodes)?,
            };
            on_result(Growth {
                nodes,
                axis,
                mode: bench.mode,
                steps,
            });
        }
    }
    Ok(())
}

fn more_rows(
    bench: &GrowthBench,
    runtime: &Runtime,
    nodes: usize,
) -> Result<Vec<Step>, BenchError> {
    let mut table = Table::start(bench, runtime, nodes, SMALL_BYTES)?;
    let mut steps = Vec::new();
    for rows in row_counts(bench.rows) {
        runtime.block_on(table.fill(rows))?;
        steps.push(table.measured(bench, runtime, rows)?);
    }
    table.end(runtime)?;
    Ok(steps)
}

fn larger_rows(
    bench: &GrowthBench,
    runtime: &Runtime,
    nodes: usize,
) -> Result<Vec<Step>, BenchError> {
    let step = |bytes| {
        let mut table = Table::start(bench, runtime, nodes, bytes)?;
        let step = table.measured(bench, runtime, bytes as u64)?;
        table.end(runtime)?;
        Ok(step)
    };
    SIZES.into_iter().map(step).collect()
}

/// Returns the row count of each step: the powers of ten below `last`, and then `last`.
fn row_counts(last: u64) -> Vec<u64> {
    let tenfold = std::iter::successors(Some(FIRST_ROWS), |rows| rows.checked_mul(10));
    tenfold
        .take_while(|rows| *rows < last)
        .chain([last])
        .collect()
}

fn thousands(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", thousands(number / 1000), number % 1000),
    }
}

/// A cluster with one table.
struct Table {
    nodes: Nodes,
    work_directory: PathBuf,
    raw: Raw,
    survives: &'static str,
    rows: u64,
    /// The filler text of each row, which follows the row's number.
    text: String,
}

/// The rates measured in one round.
struct Round {
    raw: f64,
    insert: f64,
    select: f64,
}

impl Table {
    fn start(
        bench: &GrowthBench,
        runtime: &Runtime,
        nodes: usize,
        bytes: usize,
    ) -> Result<Self, BenchError> {
        let work_directory = bench.work_directory.join("cluster");
        std::fs::create_dir(&work_directory).map_err(BenchError::Runtime)?;
        let cluster = Cluster {
            program: bench.program.clone(),
            work_directory: work_directory.clone(),
            mode: bench.mode,
            size: nodes,
            sync_floor: None,
            delay: None,
            flags: Vec::new(),
            separate_cpus: false,
        };
        let started = async {
            let nodes = Nodes::start(cluster).await?;
            nodes.execute_with_retries(TABLE).await?;
            Ok::<_, BenchError>(nodes)
        };
        Ok(Self {
            nodes: runtime.block_on(started)?,
            raw: Raw::new(&RealDisk::open(&work_directory)?, WRITE_BYTES)?,
            work_directory,
            survives: match nodes {
                3 => crate::http::REPLICATED,
                _ => "power loss (fdatasync on 3 of 5 nodes)",
            },
            rows: 0,
            text: digits(bytes, &bench.env),
        })
    }

    /// Stops the cluster and deletes its data, because the next cluster may need the disk space.
    fn end(self, runtime: &Runtime) -> Result<(), BenchError> {
        runtime.block_on(self.nodes.end())?;
        std::fs::remove_dir_all(self.work_directory).map_err(BenchError::Runtime)
    }

    async fn fill(&mut self, rows: u64) -> Result<(), BenchError> {
        while self.rows < rows {
            let more = FILL_BATCH_ROWS.min(rows - self.rows);
            let (first, last) = (self.rows + 1, self.rows + more);
            // The statement must be idempotent, because it is retried after a rejection.
            let sql = format!(
                "INSERT OR IGNORE INTO t WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM n WHERE i < {last}) \
                 SELECT i, hex(randomblob({})) FROM n",
                SMALL_BYTES / 2
            );
            self.nodes.execute_with_retries(&sql).await?;
            self.rows = last;
            // Rows are inserted faster than checkpoints can write them, and a node rejects writes
            // once gigabytes of changes are pending.
            self.wait_for_checkpoints().await?;
        }
        self.wait_for_checkpoints().await
    }

    /// Waits until the bulk-inserted rows are checkpointed, so that this work does not distort the
    /// cost of single-row inserts.
    async fn wait_for_checkpoints(&self) -> Result<(), BenchError> {
        let rests = async {
            for node in 0..self.nodes.all_http().len() {
                while self.nodes.metric(node, "checkpoint_due_bytes").await? > DUE_BYTES {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            Ok(())
        };
        with_ready_timeout("pending checkpoints to complete", rests).await
    }

    fn measured(
        &mut self,
        bench: &GrowthBench,
        runtime: &Runtime,
        size: u64,
    ) -> Result<Step, BenchError> {
        let rounds = Rounds::run(bench.rounds, || runtime.block_on(self.round(bench)))?;
        let leader = runtime.block_on(self.nodes.leader())?;
        let resident = self.nodes.resident();
        let memory = resident.map(|all| all[leader] as f64 / f64::from(1 << 20));
        let row =
            |name: &str, value: fn(&Round) -> f64| rounds.row(name, self.survives, "/s", value);
        Ok(Step {
            size,
            rounds: rounds.count(),
            raw: rounds.row("raw write and sync", DURABILITY, "/s", |round| round.raw),
            insert: row(&format!("INSERT, {CLIENTS} clients"), |round| round.insert),
            select: row(&format!("point SELECT, {CLIENTS} clients"), |round| {
                round.select
            }),
            memory: memory.map(|mib| Row::of("memory of the leader", self.survives, "MiB", &[mib])),
        })
    }

    /// Runs one round. The round is stable if the leader did not change and rejected no request.
    async fn round(&mut self, bench: &GrowthBench) -> Result<(Round, bool), BenchError> {
        let clock = &*bench.env.clock;
        let raw = self.raw.slice(clock, bench.slice / 4)?.per_second();
        let leader = self.nodes.leader().await?;
        let mut clients = connections(self.nodes.http(leader), CLIENTS).await?;
        let insert = |number: u64, out: &mut Vec<u8>| {
            let text = &self.text[..self.text.len() - 8];
            let body = format!(
                r#"[["INSERT INTO t (b) VALUES (?)","{:08x}{text}"]]"#,
                number & 0xffff_ffff
            );
            post(out, "/db/execute", &body);
        };
        let inserted = load(&self.nodes, clock, &mut clients, bench.slice, &insert).await?;
        self.rows = last_row(&mut clients[0]).await?;
        let rows = self.rows.max(1);
        let select = |_: u64, out: &mut Vec<u8>| {
            let id = 1 + bench.env.entropy.next() % rows;
            let body = format!(r#"[["SELECT b FROM t WHERE id = ?",{id}]]"#);
            post(out, "/db/query?level=weak", &body);
        };
        let selected = load(&self.nodes, clock, &mut clients, bench.slice, &select).await?;
        let stable =
            self.nodes.leader().await? == leader && inserted.rejected + selected.rejected == 0;
        let round = Round {
            raw,
            insert: inserted.slice.per_second(),
            select: selected.slice.per_second(),
        };
        Ok((round, stable))
    }
}

/// Returns the highest row ID.
async fn last_row(client: &mut Connection) -> Result<u64, BenchError> {
    let mut request = Vec::new();
    post(
        &mut request,
        "/db/query?level=weak",
        r#"["SELECT max(id) FROM t"]"#,
    );
    let response = client.call(&request).await.map_err(BenchError::Http)?;
    let json: Option<serde_json::Value> = serde_json::from_slice(response.body).ok();
    let last = json.and_then(|json| json["results"][0]["values"][0][0].as_u64());
    last.ok_or_else(|| response.to_error())
}

/// Returns random digits, which compress poorly.
fn digits(bytes: usize, env: &Env) -> String {
    let digit =
        |_| char::from(b'0' + u8::try_from(env.entropy.next() % 10).expect("a digit fits in u8"));
    (0..bytes).map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_powers_of_ten_up_to_the_row_count() {
        assert_eq!(row_counts(1_000_000), [10_000, 100_000, 1_000_000]);
        assert_eq!(row_counts(250_000), [10_000, 100_000, 250_000]);
        assert_eq!(row_counts(500), [500]);
        assert_eq!(row_counts(u64::MAX).len(), 17);
    }

    #[test]
    fn thousands_are_separated_by_commas() {
        assert_eq!(
            [7, 1000, 10_000_042].map(thousands),
            ["7", "1,000", "10,000,042"]
        );
    }
}
