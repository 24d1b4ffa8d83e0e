//! `sqlrep bench growth`: what a cluster gives and takes as its table gets more rows, and as its rows get larger, with three nodes and five.
//!
//! ```text
//!   10,000 rows ─► 100,000 ─► … ─► --rows      at each stop, and for rows of 100 B, 10 kB and 1 MB:
//!                                              rounds of a raw write and sync │ INSERT │ point SELECT; then the leader's memory
//! ```
//!
//! Rows between two stops come by statements that make many at once. Each size of rows has a new cluster, which holds nothing else.
//!
//! The load and all nodes share the machine, so five nodes on few processors have less for each.

mod page;

pub use page::page;

use crate::BenchError;
use crate::http::client::{Connection, post};
use crate::http::load::{connections, load};
use crate::http::nodes::{Cluster, Nodes, late};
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

/// Rows at the first stop; each further one has ten times as many.
const FIRST_ROWS: u64 = 10_000;

/// Bytes of a small row, and of the larger ones that are compared with it.
const SMALL_BYTES: usize = 100;
const SIZES: [usize; 3] = [SMALL_BYTES, 10_000, 1_000_000];

/// Rows that one statement makes: about 10 MB.
const FILLED_AT_ONCE: u64 = 100_000;

/// At the same time, for INSERTs and for SELECTs.
const CLIENTS: usize = 16;

/// What may wait for a checkpoint: from there on one is due.
const DUE_BYTES: f64 = 67_108_864.0;

const TABLE: &str = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, b TEXT)";

/// What is measured, and where.
pub struct GrowthBench {
    /// The program that runs a node when called with `node` and a node's flags.
    pub program: PathBuf,
    /// An empty folder on the disk in question, with room for about 2 kB a row.
    pub folder: PathBuf,
    /// Clocks, randomness and threads.
    pub env: Env,
    /// How changes travel.
    pub mode: Mode,
    /// The one size of a cluster that is measured, 3 or 5; none: both.
    pub nodes: Option<usize>,
    /// Rows at the last stop.
    pub rows: u64,
    /// Rounds at each stop.
    pub rounds: usize,
    /// How long each part of a round runs.
    pub slice: Duration,
}

/// What grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growing {
    /// The number of rows.
    Rows,
    /// The bytes of each.
    Bytes,
}

/// What one cluster gave at all stops.
pub struct Growth {
    nodes: usize,
    growing: Growing,
    mode: Mode,
    stops: Vec<Stop>,
}

struct Stop {
    /// Rows, or bytes of a row.
    size: u64,
    rounds: usize,
    raw: Row,
    insert: Row,
    select: Row,
    /// None where the machine doesn't tell.
    memory: Option<Row>,
}

impl Growth {
    fn label(&self, stop: &Stop) -> String {
        let unit = match self.growing {
            Growing::Rows => "rows",
            Growing::Bytes => "bytes",
        };
        format!("{} {unit}", thousands(stop.size))
    }

    /// For the terminal and for programs.
    #[must_use]
    pub fn report(&self) -> Report {
        let what = match self.growing {
            Growing::Rows => format!("more rows of {SMALL_BYTES} bytes"),
            Growing::Bytes => "larger rows".to_owned(),
        };
        let rows = |stop: &Stop| {
            let figures = [&stop.insert, &stop.select, &stop.raw];
            let named = |row: &Row| Row {
                name: format!("{}: {}", self.label(stop), row.name),
                ..row.clone()
            };
            let rows = figures.into_iter().chain(&stop.memory);
            rows.map(named).collect::<Vec<_>>()
        };
        Report {
            title: format!("{what}, {} mode, {} nodes", self.mode, self.nodes),
            rounds: self.stops.iter().map(|stop| stop.rounds).min().unwrap_or(0),
            left_out: Vec::new(),
            rows: self.stops.iter().flat_map(rows).collect(),
        }
    }
}

/// Measures everything; `told` takes what each cluster gave as soon as it is there.
///
/// # Errors
///
/// A node or the disk fails, or no round of a stop was steady.
pub fn growth(bench: &GrowthBench, told: &mut dyn FnMut(Growth)) -> Result<(), BenchError> {
    let runtime = runtime()?;
    let is_asked = |nodes: &usize| bench.nodes.is_none_or(|only| only == *nodes);
    for nodes in CLUSTERS.into_iter().filter(is_asked) {
        for growing in [Growing::Rows, Growing::Bytes] {
            let stops = match growing {
                Growing::Rows => more_rows(bench, &runtime, nodes)?,
                Growing::Bytes => larger_rows(bench, &runtime, nodes)?,
            };
            told(Growth {
                nodes,
                growing,
                mode: bench.mode,
                stops,
            });
        }
    }
    Ok(())
}

fn more_rows(
    bench: &GrowthBench,
    runtime: &Runtime,
    nodes: usize,
) -> Result<Vec<Stop>, BenchError> {
    let mut table = Table::start(bench, runtime, nodes, SMALL_BYTES)?;
    let mut stops = Vec::new();
    for rows in goals(bench.rows) {
        runtime.block_on(table.fill(rows))?;
        stops.push(table.measured(bench, runtime, rows)?);
    }
    table.end(runtime)?;
    Ok(stops)
}

fn larger_rows(
    bench: &GrowthBench,
    runtime: &Runtime,
    nodes: usize,
) -> Result<Vec<Stop>, BenchError> {
    let stop = |bytes| {
        let mut table = Table::start(bench, runtime, nodes, bytes)?;
        let stop = table.measured(bench, runtime, bytes as u64)?;
        table.end(runtime)?;
        Ok(stop)
    };
    SIZES.into_iter().map(stop).collect()
}

/// Powers of ten, and the last stop itself.
fn goals(last: u64) -> Vec<u64> {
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
    folder: PathBuf,
    raw: Raw,
    survives: &'static str,
    rows: u64,
    /// What every row has behind its number.
    text: String,
}

/// What one round gave.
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
        let folder = bench.folder.join("cluster");
        std::fs::create_dir(&folder).map_err(BenchError::Runtime)?;
        let cluster = Cluster {
            program: bench.program.clone(),
            folder: folder.clone(),
            mode: bench.mode,
            size: nodes,
            sync_floor: None,
            delay: None,
            flags: Vec::new(),
            apart: false,
        };
        let started = async {
            let nodes = Nodes::start(cluster, &bench.env).await?;
            nodes.settle(TABLE).await?;
            Ok::<_, BenchError>(nodes)
        };
        Ok(Self {
            nodes: runtime.block_on(started)?,
            raw: Raw::new(&RealDisk::open(&folder)?, WRITE_BYTES)?,
            folder,
            survives: match nodes {
                3 => crate::http::REPLICATED,
                _ => "power loss (fdatasync on 3 of 5 nodes)",
            },
            rows: 0,
            text: digits(bytes, &bench.env),
        })
    }

    /// Its data goes, too: the next one may need the room.
    fn end(self, runtime: &Runtime) -> Result<(), BenchError> {
        runtime.block_on(self.nodes.end())?;
        std::fs::remove_dir_all(self.folder).map_err(BenchError::Runtime)
    }

    async fn fill(&mut self, rows: u64) -> Result<(), BenchError> {
        while self.rows < rows {
            let more = FILLED_AT_ONCE.min(rows - self.rows);
            let (first, last) = (self.rows + 1, self.rows + more);
            // It may come twice, since a refused one is sent again.
            let sql = format!(
                "INSERT OR IGNORE INTO t WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM n WHERE i < {last}) \
                 SELECT i, hex(randomblob({})) FROM n",
                SMALL_BYTES / 2
            );
            self.nodes.settle(&sql).await?;
            self.rows = last;
            // Rows come faster than checkpoints write them, and a node with GiB of those refuses more.
            self.rested().await?;
        }
        self.rested().await
    }

    /// Waits until what came so fast is in the database files: that is another cost than the one of a row more.
    async fn rested(&self) -> Result<(), BenchError> {
        let rests = async {
            for node in 0..self.nodes.all_http().len() {
                while self.nodes.metric(node, "checkpoint_due_bytes").await? > DUE_BYTES {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
            Ok(())
        };
        late("all checkpoints are through", rests).await
    }

    fn measured(
        &mut self,
        bench: &GrowthBench,
        runtime: &Runtime,
        size: u64,
    ) -> Result<Stop, BenchError> {
        let rounds = Rounds::run(bench.rounds, || runtime.block_on(self.round(bench)))?;
        let leader = runtime.block_on(self.nodes.leader())?;
        let resident = self.nodes.resident();
        let memory = resident.map(|all| all[leader] as f64 / f64::from(1 << 20));
        let row =
            |name: &str, value: fn(&Round) -> f64| rounds.row(name, self.survives, "/s", value);
        Ok(Stop {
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

    /// One round, and whether its leader stayed and refused nothing.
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
        let steady =
            self.nodes.leader().await? == leader && inserted.refused + selected.refused == 0;
        let round = Round {
            raw,
            insert: inserted.slice.per_second(),
            select: selected.slice.per_second(),
        };
        Ok((round, steady))
    }
}

/// The highest id.
async fn last_row(client: &mut Connection) -> Result<u64, BenchError> {
    let mut request = Vec::new();
    post(
        &mut request,
        "/db/query?level=weak",
        r#"["SELECT max(id) FROM t"]"#,
    );
    let answer = client.call(&request).await.map_err(BenchError::Http)?;
    let told: Option<serde_json::Value> = serde_json::from_slice(answer.body).ok();
    let last = told.and_then(|told| told["results"][0]["values"][0][0].as_u64());
    last.ok_or_else(|| answer.refused())
}

/// Digits drawn at random: nothing in them repeats, so that packing finds little.
fn digits(bytes: usize, env: &Env) -> String {
    let digit =
        |_| char::from(b'0' + u8::try_from(env.entropy.next() % 10).expect("it is below ten"));
    (0..bytes).map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stops_are_powers_of_ten_up_to_the_last_one() {
        assert_eq!(goals(1_000_000), [10_000, 100_000, 1_000_000]);
        assert_eq!(goals(250_000), [10_000, 100_000, 250_000]);
        assert_eq!(goals(500), [500]);
        assert_eq!(goals(u64::MAX).len(), 17);
    }

    #[test]
    fn thousands_stand_apart() {
        assert_eq!(
            [7, 1000, 10_000_042].map(thousands),
            ["7", "1,000", "10,000,042"]
        );
    }
}
