//! `sqlrep bench sizes`: backs up and loads a whole database on a three-process cluster with the
//! `sqlrep` commands, and compares them with SQLite's `.backup` on the same disk.
//!
//! ```text
//!   each round: .backup ─► sqlrep load ─► sqlrep backup ─► add a read replica with an empty disk
//!   at the end: kill -9 a follower, then the leader ─► rolling restart under load
//! ```
//!
//! During the load and the backup, one client writes rows sequentially to measure write latency. A
//! small file is written and synced at the same time; any write latency beyond that sync time is
//! caused by sqlrep. The baseline for the new read replica is copying the file through a socket and
//! syncing it.
//!
//! Half of each row is random, so that compression helps about as much as with real data. All nodes
//! and the client share the disk, and a load writes each page twice on each node: to the log and to
//! the database.
//!
//! Peak memory is measured from the start of the process.

use crate::http::client::{Connection as Client, post};
use crate::http::nodes::{Cluster, NODES, Nodes};
use crate::http::{REPLICATED, rolling, runtime};
use crate::plain::SYNCED;
use crate::{BenchError, Report, Row, Target};
use sqlrep_disk::{Disk, OpenMode, RealDisk};
use sqlrep_env::{Clock, Env};
use sqlrep_node::Mode;
use sqlrep_vfs::rusqlite::Connection;
use sqlrep_vfs::rusqlite::backup::Backup;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

const MIB: f64 = 1048576.0;
const MEMORY_MIB_MAX: f64 = 400.0;
/// Number of pages that `.backup` copies per step.
const STEP_PAGES: i32 = 10_000;
/// Size of a row. About ten rows fill a page.
const ROW_BYTES: u64 = 400;
/// Buffer size of the socket copy that is the baseline for a new read replica.
const CHUNK_BYTES: usize = 1 << 20;
const LEARNER_MAX: f64 = 1.5;
const READY_MAX_S: f64 = 1.5;
/// Target for the amount by which the longest write may exceed the longest disk sync, in
/// milliseconds.
const WAIT_MS_MAX: f64 = 100.0;

/// Configuration of the backup and load benchmark.
pub struct SizesBench {
    /// Path of the `sqlrep` binary that runs the nodes and the `backup` and `load` commands.
    pub program: PathBuf,
    /// An empty directory on the disk under test, with free space of about twelve times `mib`.
    pub work_directory: PathBuf,
    /// The source of time, randomness and threads.
    pub env: Env,
    /// The replication mode.
    pub mode: Mode,
    /// Size of the database, in MiB.
    pub mib: u64,
    /// Number of rounds.
    pub rounds: usize,
}

/// The measurements of one backup or load.
struct TransferStats {
    mib_per_s: f64,
    longest: MaxLatencies,
}

/// The maximum latencies during a transfer, in milliseconds.
struct MaxLatencies {
    /// Maximum latency of a write request.
    write_ms: f64,
    /// Maximum latency of syncing a small file.
    sync_ms: f64,
}

#[derive(Default)]
struct Figures {
    plain: Vec<f64>,
    /// Maximum latency of syncing a small file during `.backup`, in milliseconds.
    longest_sync_ms: Vec<f64>,
    load: Vec<TransferStats>,
    backup: Vec<TransferStats>,
    alone: Vec<f64>,
    /// Time to copy the file through a socket, in seconds: the baseline for `learner_s`.
    sent_s: Vec<f64>,
    learner_s: Vec<f64>,
}

/// Runs all rounds.
///
/// # Errors
///
/// Fails if a node, the disk or a transfer fails.
pub fn sizes(bench: &SizesBench) -> Result<Report, BenchError> {
    let file = bench.work_directory.join("original.db");
    generate(&file, bench.mib)?;
    runtime()?.block_on(run_benchmark(bench, &file))
}

fn generate(file: &Path, mib: u64) -> Result<(), BenchError> {
    let rows = mib * (1 << 20) / ROW_BYTES;
    let sqlite = Connection::open(file)?;
    sqlite.execute_batch(&format!(
        "PRAGMA synchronous=OFF; CREATE TABLE w (id INTEGER PRIMARY KEY, x TEXT);
         CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT, raw BLOB);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
         INSERT INTO notes SELECT i, printf('%-190s', 'a note with the number ' || i), randomblob(190) FROM n;"
    ))?;
    Ok(())
}

async fn run_benchmark(bench: &SizesBench, file: &Path) -> Result<Report, BenchError> {
    let cluster = Cluster {
        program: bench.program.clone(),
        work_directory: bench.work_directory.clone(),
        mode: bench.mode,
        size: NODES,
        sync_floor: None,
        delay: None,
        flags: Vec::new(),
        separate_cpus: false,
    };
    let mut nodes = Nodes::start(cluster).await?;
    let table = "CREATE TABLE IF NOT EXISTS w (id INTEGER PRIMARY KEY, x TEXT)";
    nodes.execute_with_retries(table).await?;
    let mut figures = Figures::default();
    for _ in 0..bench.rounds {
        round(bench, &nodes, file, &mut figures).await?;
        measure_new_replica(bench, &mut nodes, file, &mut figures).await?;
    }
    let mut rows = to_rows(&figures, nodes.peak_resident());
    rows.extend(measure_restarts(bench, &mut nodes).await?);
    let rolling_restarts =
        rolling::rolling_restarts(&*bench.env.clock, &mut nodes, bench.rounds).await?;
    rows.extend(rolling_restarts.map(|row| Row {
        name: format!("rolling restart: {}", row.name),
        ..row
    }));
    nodes.end().await?;
    Ok(Report {
        title: format!(
            "backup and load of a {} MiB database, {} mode, three nodes and all files on one disk",
            bench.mib, bench.mode
        ),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows,
    })
}

async fn round(
    bench: &SizesBench,
    nodes: &Nodes,
    file: &Path,
    figures: &mut Figures,
) -> Result<(), BenchError> {
    let copy = bench.work_directory.join("copy.db");
    let clock = &bench.env.clock;
    let (began, bytes) = (clock.now(), size(file)?);
    let (from, to) = (file.to_owned(), copy.clone());
    let copying = tokio::task::spawn_blocking(move || sqlite_backup(&from, &to));
    let longest = SyncProbe::of(bench).longest_sync(|| copying.is_finished())?;
    figures.longest_sync_ms.push(longest);
    copying
        .await
        .map_err(|error| BenchError::Runtime(error.into()))??;
    let rate = |bytes: u64, took: Duration| bytes as f64 / MIB / took.as_secs_f64();
    figures.plain.push(rate(bytes, clock.now().since(began)));
    std::fs::remove_file(&copy).map_err(BenchError::Runtime)?;

    let pause = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        Ok(())
    };
    let alone = with_latency_probes(bench, nodes, pause).await?;
    figures.alone.push(alone.write_ms);
    for (command, file) in [("load", file), ("backup", &copy)] {
        let began = clock.now();
        let run = run(bench, nodes.http(nodes.leader().await?), command, file);
        let longest = with_latency_probes(bench, nodes, run).await?;
        let took = TransferStats {
            mib_per_s: rate(size(file)?, clock.now().since(began)),
            longest,
        };
        match command {
            "load" => figures.load.push(took),
            _ => figures.backup.push(took),
        }
    }
    std::fs::remove_file(&copy).map_err(BenchError::Runtime)
}

/// Measures the time from kill -9 until the node is ready. When the leader is killed, this time
/// includes an election.
async fn measure_restarts(bench: &SizesBench, nodes: &mut Nodes) -> Result<Vec<Row>, BenchError> {
    let mut rows = Vec::new();
    for (who, leader_offset) in [("a follower", 1), ("the leader", 0)] {
        let mut ready_s = Vec::new();
        for _ in 0..bench.rounds {
            let node = (nodes.leader().await? + leader_offset) % NODES;
            let ready = nodes.kill_and_restart(&*bench.env.clock, &[node]).await?;
            ready_s.push(ready.as_secs_f64());
            nodes.all_ready().await?;
        }
        let row = Row::of(
            &format!("{who} killed: ready after"),
            REPLICATED,
            "s",
            &ready_s,
        );
        rows.push(row.target(Target::AtMost(READY_MAX_S)));
    }
    Ok(rows)
}

/// Measures how long a node with an empty disk takes to catch up, and as a baseline how long it
/// takes to copy the same bytes.
async fn measure_new_replica(
    bench: &SizesBench,
    nodes: &mut Nodes,
    file: &Path,
    figures: &mut Figures,
) -> Result<(), BenchError> {
    let clock = &bench.env.clock;
    let copy = bench.work_directory.join("sent.db");
    let began = clock.now();
    copy_through_socket(file, &copy)
        .await
        .map_err(BenchError::Runtime)?;
    figures.sent_s.push(clock.now().since(began).as_secs_f64());
    std::fs::remove_file(&copy).map_err(BenchError::Runtime)?;
    let began = clock.now();
    let learner = nodes.learner().await?;
    let took = clock.now().since(began).as_secs_f64();
    figures.learner_s.push(took);
    nodes.remove_learner(learner).await
}

/// Copies a file through a socket and syncs the copy.
async fn copy_through_socket(from: &Path, to: &Path) -> std::io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let sending = async {
        let mut socket = TcpStream::connect(address).await?;
        let mut from = tokio::fs::File::open(from).await?;
        from.set_max_buf_size(CHUNK_BYTES);
        let mut from = BufReader::with_capacity(CHUNK_BYTES, from);
        tokio::io::copy_buf(&mut from, &mut socket).await?;
        socket.shutdown().await
    };
    let taking = async {
        let (socket, _) = listener.accept().await?;
        let mut to = tokio::fs::File::create(to).await?;
        to.set_max_buf_size(CHUNK_BYTES);
        let mut socket = BufReader::with_capacity(CHUNK_BYTES, socket);
        tokio::io::copy_buf(&mut socket, &mut to).await?;
        to.sync_all().await
    };
    tokio::try_join!(sending, taking).map(|_| ())
}

/// A probe that measures the sync latency of a small file.
struct SyncProbe {
    work_directory: PathBuf,
    clock: Arc<dyn Clock>,
}

impl SyncProbe {
    fn of(bench: &SizesBench) -> Self {
        Self {
            work_directory: bench.work_directory.clone(),
            clock: bench.env.clock.clone(),
        }
    }

    /// Writes and syncs a small file until `is_over` returns true. Returns the maximum latency in
    /// milliseconds.
    fn longest_sync(&self, is_over: impl Fn() -> bool) -> Result<f64, BenchError> {
        let file = RealDisk::open(&self.work_directory)?.open("probe", OpenMode::Create)?;
        let mut longest = Duration::ZERO;
        while !is_over() {
            let began = self.clock.now();
            file.write_at(0, &[7; 512])?;
            file.sync()?;
            longest = longest.max(self.clock.now().since(began));
        }
        Ok(longest.as_secs_f64() * 1000.0)
    }
}

fn size(file: &Path) -> Result<u64, BenchError> {
    Ok(std::fs::metadata(file).map_err(BenchError::Runtime)?.len())
}

/// Copies a database like the `.backup` command of the `sqlite3` shell.
fn sqlite_backup(from: &Path, to: &Path) -> Result<(), BenchError> {
    let (from, mut to) = (Connection::open(from)?, Connection::open(to)?);
    Backup::new(&from, &mut to)?.run_to_completion(STEP_PAGES, Duration::ZERO, None)?;
    Ok(())
}

/// Runs a `sqlrep` subcommand to completion.
async fn run(
    bench: &SizesBench,
    address: &str,
    command: &str,
    file: &Path,
) -> Result<(), BenchError> {
    let mut child = Command::new(&bench.program);
    child
        .arg(command)
        .arg(file)
        .arg(format!("--addr=http://{address}"));
    child.stdin(Stdio::null()).kill_on_drop(true);
    let ended = child.output().await.map_err(BenchError::Runtime)?;
    match ended.status.success() {
        true => Ok(()),
        false => {
            let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
            Err(BenchError::Response(format!("sqlrep {command}: {stderr}")))
        }
    }
}

/// Runs `work` while concurrently writing rows and syncing a small file, and returns their maximum
/// latencies.
async fn with_latency_probes(
    bench: &SizesBench,
    nodes: &Nodes,
    work: impl Future<Output = Result<(), BenchError>>,
) -> Result<MaxLatencies, BenchError> {
    let over = Arc::new(AtomicBool::new(false));
    let clock = &bench.env.clock;
    let address = nodes.http(nodes.leader().await?);
    let write = async {
        let mut client = Client::open(address).await.map_err(BenchError::Http)?;
        let (mut request, mut longest) = (Vec::new(), Duration::ZERO);
        post(
            &mut request,
            "/db/execute",
            "[\"INSERT INTO w (x) VALUES ('a row')\"]",
        );
        while !over.load(Ordering::Acquire) {
            let began = clock.now();
            client.call(&request).await.map_err(BenchError::Http)?;
            longest = longest.max(clock.now().since(began));
        }
        Ok::<_, BenchError>(longest.as_secs_f64() * 1000.0)
    };
    let work = async {
        let done = work.await;
        over.store(true, Ordering::Release);
        done
    };
    let (probed, is_over) = (SyncProbe::of(bench), over.clone());
    let sync = tokio::task::spawn_blocking(move || {
        probed.longest_sync(|| is_over.load(Ordering::Acquire))
    });
    let (done, write_ms, sync_ms) = tokio::join!(work, write, sync);
    done?;
    Ok(MaxLatencies {
        write_ms: write_ms?,
        sync_ms: sync_ms.map_err(|error| BenchError::Runtime(error.into()))??,
    })
}

fn to_rows(figures: &Figures, most: Option<Vec<u64>>) -> Vec<Row> {
    let rates = |took: &[TransferStats]| took.iter().map(|one| one.mib_per_s).collect::<Vec<_>>();
    let ratios = |took: &[TransferStats]| {
        let both = took.iter().zip(&figures.plain);
        both.map(|(one, plain)| one.mib_per_s / plain)
            .collect::<Vec<_>>()
    };
    let waits = |took: &[TransferStats], transfer: &str| {
        let all =
            |of: fn(&MaxLatencies) -> f64| Vec::from_iter(took.iter().map(|one| of(&one.longest)));
        let row = |title: &str, figures: &[f64]| Row::of(title, REPLICATED, "ms", figures);
        let beyond = all(|longest| longest.write_ms - longest.sync_ms);
        [
            row(
                &format!("longest write during {transfer}"),
                &all(|longest| longest.write_ms),
            ),
            row("  minus the longest concurrent sync", &beyond).target(Target::AtMost(WAIT_MS_MAX)),
        ]
    };
    let newcomers = figures.learner_s.iter().zip(&figures.sent_s);
    let newcomers: Vec<f64> = newcomers
        .map(|(learner, copy_through_socket)| learner / copy_through_socket)
        .collect();
    let mut rows = vec![
        Row::of("SQLite .backup", SYNCED, "MiB/s", &figures.plain),
        Row::of("sqlrep backup", SYNCED, "MiB/s", &rates(&figures.backup)),
        Row::of(
            "sqlrep backup / .backup",
            SYNCED,
            "x",
            &ratios(&figures.backup),
        )
        .target(Target::AtLeast(0.5)),
        Row::of("sqlrep load", REPLICATED, "MiB/s", &rates(&figures.load)),
        Row::of(
            "sqlrep load / .backup",
            REPLICATED,
            "x",
            &ratios(&figures.load),
        )
        .target(Target::AtLeast(0.2)),
        Row::of(
            "longest sync during .backup",
            SYNCED,
            "ms",
            &figures.longest_sync_ms,
        ),
        Row::of(
            "longest write, no transfer",
            REPLICATED,
            "ms",
            &figures.alone,
        ),
        Row::of(
            "copying the file through a socket, synced",
            SYNCED,
            "s",
            &figures.sent_s,
        ),
        Row::of(
            "a new read replica has caught up",
            SYNCED,
            "s",
            &figures.learner_s,
        ),
        Row::of("new read replica / socket copy", SYNCED, "x", &newcomers)
            .target(Target::AtMost(LEARNER_MAX)),
    ];
    rows.extend(waits(&figures.backup, "a backup"));
    rows.extend(waits(&figures.load, "a load"));
    for (number, bytes) in (1..).zip(most.iter().flatten()) {
        let name = format!("memory of node {number}, at most");
        let row = Row::of(&name, REPLICATED, "MiB", &[*bytes as f64 / MIB]);
        rows.push(row.target(Target::AtMost(MEMORY_MIB_MAX)));
    }
    rows
}
