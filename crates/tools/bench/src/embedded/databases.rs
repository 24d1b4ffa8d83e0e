//! `sqlrep bench databases`: the cost of named databases, on three nodes in this process.
//!
//! The idle databases are created first, so all rates are measured next to them. A round alternates
//! between the same work on the default database and on one database per client.

use super::EmbeddedBench;
use crate::http::REPLICATED;
use crate::http::nodes::{NODES, READY_TIMEOUT, with_ready_timeout};
use crate::modes::cluster::{ClusterSpec, GroupCommit};
use crate::modes::embedded_cluster::{execute_with_retries, node_options, start_nodes, write};
use crate::network::{Addresses, Relays, allocate_addresses};
use crate::report::{Rounds, Row, Target, median};
use crate::{BenchError, Report};
use futures_util::future::try_join_all;
use sqlrep_env::{Clock, memory};
use sqlrep_node::Node;
use sqlrep_service::catalog::{DEFAULT_DATABASE, NamedDatabase};
use sqlrep_service::{CommitOptions, Role, RunOptions, SessionOptions};
use sqlrep_sql::{Begin, Request};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

const CREATE: &str = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, b)";
const INSERT: &str = "INSERT INTO t (b) VALUES ('a row')";
const INSERT_MIB: &str = "INSERT INTO t (b) VALUES (randomblob(1 << 20))";

/// Numbers of clients that send single INSERTs, and that run interactive transactions.
const WRITERS: usize = 64;
const SESSIONS: usize = 16;

/// The latency between nodes for the interactive transactions, in each direction.
const DELAY: Duration = Duration::from_millis(2);

/// Number of samples for the time of a restart, and for each latency of a round.
const SAMPLES: usize = 5;

/// Longer than the ten seconds for which jemalloc keeps freed pages.
const SETTLE: Duration = Duration::from_secs(12);

const MIB: f64 = 1024.0 * 1024.0;

fn failed(error: impl Display) -> BenchError {
    BenchError::Response(error.to_string())
}

fn name_of(number: usize) -> String {
    format!("tenant {number}")
}

#[derive(Clone, Copy)]
enum Work {
    Insert,
    Transaction,
}

impl Work {
    async fn run(self, database: &dyn NamedDatabase) -> Result<(), BenchError> {
        if let Self::Insert = self {
            return write(database, Request::execute(INSERT)).await;
        }
        let options = SessionOptions::new(Begin::Immediate);
        let session = database.open(options.into()).await.map_err(failed)?;
        let reply = database
            .run(session, Request::execute(INSERT), RunOptions::default())
            .await;
        if reply.map_err(failed)?.all_failed() {
            return Err(failed("an INSERT failed"));
        }
        database
            .commit(session, CommitOptions::default())
            .await
            .map(drop)
            .map_err(failed)
    }
}

/// What the process uses for each node, or NaN if the system doesn't tell.
struct Usage {
    mib: f64,
    threads: f64,
    descriptors: f64,
}

impl Usage {
    #[expect(clippy::cast_precision_loss, reason = "the numbers are small")]
    async fn settled() -> Self {
        tokio::time::sleep(SETTLE).await;
        let each = |all: Option<f64>| all.map_or(f64::NAN, |all| all / NODES as f64);
        let count = |path| each(std::fs::read_dir(path).ok().map(|it| it.count() as f64));
        Self {
            mib: each(memory::resident_of(std::process::id()).map(|it| it as f64 / MIB)),
            threads: count("/proc/self/task"),
            descriptors: count("/proc/self/fd"),
        }
    }
}

struct Nodes {
    nodes: Vec<Node>,
    spec: ClusterSpec,
    addresses: Vec<Addresses>,
    clock: Arc<dyn Clock>,
    _relays: Option<Relays>,
}

impl Nodes {
    async fn start(
        bench: &EmbeddedBench,
        name: &str,
        delay: Option<Duration>,
    ) -> Result<Self, BenchError> {
        let spec = ClusterSpec {
            mode: bench.mode,
            work_directory: bench.work_directory.join(name),
            sync_floor: bench.sync_floor,
            delay,
            group_commit: GroupCommit::Enabled,
        };
        std::fs::create_dir(&spec.work_directory).map_err(BenchError::Runtime)?;
        let (addresses, relays) = allocate_addresses(NODES, delay)?;
        let nodes = Box::pin(start_nodes(&spec, &addresses)).await?;
        execute_with_retries(&*nodes[0].database(), CREATE).await?;
        let (admin, on) = (
            nodes[0].admin(),
            [("databases".to_owned(), "true".to_owned())],
        );
        let enabled = admin.change_settings(on.into(), Duration::from_secs(30));
        enabled.await.map_err(failed)?;
        Ok(Self {
            nodes,
            spec,
            addresses,
            clock: bench.env.clock.clone(),
            _relays: relays,
        })
    }

    fn leader_at(&self) -> Result<usize, BenchError> {
        let leads = |node: &Node| node.admin().role() == Role::Leader;
        let found = self.nodes.iter().position(leads);
        found.ok_or_else(|| BenchError::Unavailable("no node is the leader".to_owned()))
    }

    fn leader(&self) -> Result<&Node, BenchError> {
        Ok(&self.nodes[self.leader_at()?])
    }

    async fn open(&self, name: &str) -> Result<Arc<dyn NamedDatabase>, BenchError> {
        self.leader()?.catalog().open(name).await.map_err(failed)
    }

    /// Creates `count` copies of the default database, and writes them to every disk.
    async fn populate(&self, count: usize) -> Result<(), BenchError> {
        let catalog = self.leader()?.catalog();
        let client = async |first: usize| -> Result<(), BenchError> {
            for number in (first..count).step_by(SESSIONS) {
                let name = name_of(number);
                (catalog.fork(DEFAULT_DATABASE, &name).await).map_err(failed)?;
            }
            Ok(())
        };
        try_join_all((0..SESSIONS).map(client)).await?;
        for node in &self.nodes {
            node.admin().checkpoint().await.map_err(failed)?;
        }
        Ok(())
    }

    async fn time_ms<T>(
        &self,
        work: impl Future<Output = Result<T, BenchError>>,
    ) -> Result<(f64, T), BenchError> {
        let began = self.clock.now();
        let result = work.await?;
        Ok((self.clock.now().since(began).as_secs_f64() * 1e3, result))
    }

    /// Drops the leader. Returns the median times until `name` accepts a write again, and from the
    /// start of the dropped node until it is ready.
    async fn outages_ms(&mut self, name: &str) -> Result<[f64; 2], BenchError> {
        let (mut failovers, mut restarts) = (Vec::new(), Vec::new());
        for _ in 0..SAMPLES {
            let at = self.leader_at()?;
            let survivor = self.nodes[(at + 1) % NODES].catalog();
            let database = survivor.open(name).await.map_err(failed)?;
            drop(self.nodes.remove(at));
            let written = with_ready_timeout("a write", execute_with_retries(&*database, INSERT));
            failovers.push(self.time_ms(written).await?.0);
            let restart = async {
                let node = Node::start(node_options(&self.spec, &self.addresses, at)).await?;
                node.ready(READY_TIMEOUT).await?;
                Ok(node)
            };
            let (took, node) = self.time_ms(Box::pin(restart)).await?;
            restarts.push(took);
            self.nodes.insert(at, node);
        }
        Ok([median(&failovers), median(&restarts)])
    }

    /// Returns the median times of an INSERT, of a creation, and of a fork of `template`.
    async fn latencies_ms(&self, template: &str) -> Result<[f64; 3], BenchError> {
        let (catalog, database) = (self.leader()?.catalog(), self.open(DEFAULT_DATABASE).await?);
        let mut times: [Vec<f64>; 3] = Default::default();
        for _ in 0..SAMPLES {
            let create = async { catalog.create("created").await.map_err(failed) };
            let fork = async { catalog.fork(template, "forked").await.map_err(failed) };
            times[0].push(self.time_ms(Work::Insert.run(&*database)).await?.0);
            times[1].push(self.time_ms(create).await?.0);
            times[2].push(self.time_ms(fork).await?.0);
            for name in ["created", "forked"] {
                let id = catalog.delete(name).await.map_err(failed)?;
                catalog.purge(id).await.map_err(failed)?;
            }
        }
        Ok(times.map(|times| median(&times)))
    }

    /// Returns the rates of `clients` on the default database, and on one database each.
    async fn rates(
        &self,
        work: Work,
        clients: usize,
        slice: Duration,
    ) -> Result<[f64; 2], BenchError> {
        let one = vec![DEFAULT_DATABASE.to_owned(); clients];
        let each: Vec<String> = (0..clients).map(name_of).collect();
        Ok([
            self.rate(work, &one, slice).await?,
            self.rate(work, &each, slice).await?,
        ])
    }

    async fn rate(&self, work: Work, names: &[String], slice: Duration) -> Result<f64, BenchError> {
        let databases = try_join_all(names.iter().map(|name| self.open(name))).await?;
        let began = self.clock.now();
        let client = |database: Arc<dyn NamedDatabase>| {
            let (clock, mut done) = (self.clock.clone(), 0_u32);
            tokio::spawn(async move {
                while clock.now().since(began) < slice {
                    work.run(&*database).await?;
                    done += 1;
                }
                Ok(done)
            })
        };
        let ended = try_join_all(databases.into_iter().map(client)).await;
        let done: Result<u32, BenchError> = ended.map_err(failed)?.into_iter().sum();
        Ok(f64::from(done?) / self.clock.now().since(began).as_secs_f64())
    }

    async fn stop(self) {
        for node in self.nodes {
            Box::pin(node.stop()).await;
        }
    }
}

/// Returns the rows for `count` idle databases.
async fn idle_rows(nodes: &mut Nodes, count: usize) -> Result<Vec<Row>, BenchError> {
    let few = nodes.outages_ms(DEFAULT_DATABASE).await?;
    let before = Usage::settled().await;
    nodes.populate(count).await?;
    let after = Usage::settled().await;
    let many = nodes.outages_ms(&name_of(0)).await?;
    let row = |name: &str, unit, value| Row::of(name, REPLICATED, unit, &[value]);
    let mut rows = vec![
        row("added memory per node", "MiB", after.mib - before.mib).target(Target::AtMost(50.0)),
        row("added threads per node", "", after.threads - before.threads),
        row("descriptors per node", "", after.descriptors).target(Target::AtMost(1024.0)),
    ];
    for (at, name) in ["failover", "restart"].into_iter().enumerate() {
        rows.push(row(&format!("{name}, one database"), "ms", few[at]));
        let ratio = row(&format!("{name}, all / one"), "x", many[at] / few[at]);
        rows.push(ratio.target(Target::AtMost(2.0)));
    }
    Ok(rows)
}

struct Round {
    latencies_ms: [f64; 3],
    inserts: [f64; 2],
    transactions: [f64; 2],
}

fn round_rows(rounds: &Rounds<Round>) -> [Row; 7] {
    let row = |name, unit, value: fn(&Round) -> f64| rounds.row(name, REPLICATED, unit, value);
    [
        row("INSERT, one client", "ms", |it| it.latencies_ms[0]),
        row("create / INSERT", "x", |it| {
            it.latencies_ms[1] / it.latencies_ms[0]
        })
        .target(Target::AtMost(2.0)),
        row("fork of 1 MiB / INSERT", "x", |it| {
            it.latencies_ms[2] / it.latencies_ms[0]
        })
        .target(Target::AtMost(20.0)),
        row("64 clients, one database", "/s", |it| it.inserts[0]),
        row("64 clients, 64 databases / one", "x", |it| {
            it.inserts[1] / it.inserts[0]
        }),
        row("16 transactions, one database", "/s", |it| {
            it.transactions[0]
        }),
        row("16 transactions, 16 databases / one", "x", |it| {
            it.transactions[1] / it.transactions[0]
        })
        .target(Target::AtLeast(3.0)),
    ]
}

/// Runs the benchmark with `count` named databases, or with as many as it has clients.
///
/// # Errors
///
/// Fails if the disk or a node fails, or if a request is rejected.
pub fn databases(bench: &EmbeddedBench, count: usize) -> Result<Report, BenchError> {
    let (runtime, count) = (
        Runtime::new().map_err(BenchError::Runtime)?,
        count.max(WRITERS),
    );
    let (near, far, mut rows) = runtime.block_on(Box::pin(async {
        let mut near = Nodes::start(bench, "near", None).await?;
        let rows = idle_rows(&mut near, count).await?;
        let catalog = near.leader()?.catalog();
        (catalog.fork(&name_of(0), "template").await).map_err(failed)?;
        execute_with_retries(&*near.open("template").await?, INSERT_MIB).await?;
        let far = Nodes::start(bench, "far", Some(DELAY)).await?;
        far.populate(SESSIONS).await?;
        Ok::<_, BenchError>((near, far, rows))
    }))?;
    let round = async || {
        let round = Round {
            latencies_ms: near.latencies_ms("template").await?,
            inserts: near.rates(Work::Insert, WRITERS, bench.slice).await?,
            transactions: far.rates(Work::Transaction, SESSIONS, bench.slice).await?,
        };
        Ok((round, true))
    };
    let rounds = Rounds::run(bench.rounds, || runtime.block_on(Box::pin(round())));
    runtime.block_on(near.stop());
    runtime.block_on(far.stop());
    let rounds = rounds?;
    rows.extend(round_rows(&rounds));
    let title = format!(
        "{count} named databases, three nodes in this process, {} mode, slices of {:?}; \
         transactions with {DELAY:?} between nodes",
        bench.mode, bench.slice
    );
    Ok(rounds.report(title, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "benchmark; run by `cargo xtask e2e`"]
    fn short_run_judges_every_target() {
        let work_directory = tempfile::tempdir().unwrap();
        let bench = EmbeddedBench {
            work_directory: work_directory.path().to_owned(),
            env: sqlrep_env::Env::real(),
            mode: sqlrep_node::Mode::Page,
            rounds: 1,
            slice: Duration::from_millis(50),
            sync_floor: None,
        };
        let report = databases(&bench, 1).unwrap();
        let judged = report.rows.iter().filter(|row| row.is_met().is_some());
        assert_eq!(judged.count(), 7, "{report}");
        let mut ratios = report.rows.iter().filter(|row| row.unit == "x");
        assert!(ratios.all(|row| row.median > 0.0), "{report}");
    }
}
