//! The subcommands and flags of `sqlrep bench`. Each shared flag is defined once.

use crate::commands::node::Mode;
use crate::flags::units::{Delay, Size};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use sqlrep_bench::compare::{ScriptFile, WORKLOADS};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

/// A benchmark, and the flags that all benchmarks take.
#[derive(Args, Clone, Debug)]
pub(crate) struct Bench {
    #[command(subcommand)]
    pub(crate) benchmark: Benchmark,

    /// Directory on the disk to be measured. The benchmarks large and sizes need free space for
    /// about twelve times the database, and growth about 2 kB per row. Default: the current
    /// directory, or the system's temporary directory if the --database of compare is in the
    /// current directory
    #[arg(long, global = true)]
    pub(crate) dir: Option<PathBuf>,

    /// Print JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// The benchmarks.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Benchmark {
    /// Find the better mode for typical workloads or for your own, in about two minutes
    Compare(CompareArguments),
    /// Measure the Raft log, compared with raw writes and fsyncs
    Log(MeasureArguments),
    /// Measure SQLite on the page store, compared with plain SQLite
    Store(MeasureArguments),
    /// Measure an embedded node without HTTP, compared with plain SQLite
    Embedded(EmbeddedArguments),
    /// Measure three nodes over HTTP, compared with raw fsyncs and plain SQLite
    Http(HttpArguments),
    /// Measure an application that uses libsqlrep on three nodes, compared with plain SQLite
    #[cfg(unix)]
    Library(LibraryArguments),
    /// Measure the cost and the latency of the change feed on three nodes
    Changes(ChangesArguments),
    /// Compare statement mode with page mode, plain SQLite and raw fsyncs
    Modes(ModesArguments),
    /// Measure transactions that exceed memory on three nodes: an INSERT, an UPDATE of every row
    /// and a VACUUM
    Large(LargeArguments),
    /// Measure backup and load of a whole database on three nodes, compared with SQLite's .backup
    Sizes(SizesArguments),
    /// Measure throughput and memory use as the number and size of rows grow, on three and five
    /// nodes
    Growth(GrowthArguments),
    /// Measure the cost, isolation and migration of named databases on three nodes
    Databases(DatabasesArguments),
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ModeFlag {
    /// Replication mode. Default: page
    #[arg(long, default_value = "page", hide_default_value = true)]
    mode: Mode,
}

impl ModeFlag {
    pub(crate) fn get(&self) -> sqlrep_node::Mode {
        self.mode.to_node_mode()
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RoundsFlag {
    /// Number of rounds. Default: 9, which gives stable medians on a busy host; 3 for sizes and for
    /// each step of growth
    #[arg(long, value_parser = rounds)]
    rounds: Option<usize>,
}

impl RoundsFlag {
    pub(crate) fn or(&self, default: usize) -> usize {
        self.rounds.unwrap_or(default)
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct SliceFlag {
    /// Duration of each measurement within a round, in milliseconds. Default: 1000
    #[arg(long, value_name = "MS", default_value_t = 1000,
          value_parser = clap::value_parser!(u64).range(1..=60_000), hide_default_value = true)]
    slice_ms: u64,
}

impl SliceFlag {
    pub(crate) fn get(&self) -> Duration {
        Duration::from_millis(self.slice_ms)
    }
}

#[derive(Args, Clone, Debug)]
pub(crate) struct HtmlFlag {
    /// Write an HTML report with charts to this file
    #[arg(long = "html", value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct DelayFlag {
    /// Latency that a relay adds between nodes, in each direction. Default: no relay
    #[arg(long, value_name = "DURATION")]
    delay: Option<Delay>,
}

impl DelayFlag {
    pub(crate) fn get(&self) -> Option<Duration> {
        self.delay.map(|delay| delay.0)
    }
}

/// The flags of the benchmarks that run in rounds.
#[derive(Args, Clone, Debug)]
pub(crate) struct MeasureArguments {
    #[command(flatten)]
    pub(crate) rounds: RoundsFlag,

    #[command(flatten)]
    pub(crate) slice: SliceFlag,

    /// Make every fsync take at least this time, also in the baselines. Default: no added delay;
    /// writes over HTTP are also measured with 1ms and 4ms
    #[arg(long, value_name = "DURATION")]
    pub(crate) sync_floor: Option<Delay>,
}

/// Flags of `sqlrep bench embedded`.
#[derive(Args, Clone, Debug)]
pub(crate) struct EmbeddedArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    #[command(flatten)]
    pub(crate) mode: ModeFlag,

    /// Run only these parts, separated by commas. Default: all
    #[arg(long, value_name = "PART,…", value_delimiter = ',')]
    pub(crate) only: Vec<EmbeddedPart>,
}

/// A part of `sqlrep bench embedded`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum EmbeddedPart {
    /// Single-threaded reads and writes on a single node
    Node,
    /// The state machines of both modes: log size and a follower's apply rate
    Machines,
    /// Three nodes with and without group commit
    Gathering,
    /// One reader running concurrently with 64 writing clients
    Readers,
}

/// Flags of `sqlrep bench http`.
#[derive(Args, Clone, Debug)]
pub(crate) struct HttpArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    #[command(flatten)]
    pub(crate) mode: ModeFlag,

    /// Run only these parts, separated by commas. Default: all
    #[arg(long, value_name = "PART,…", value_delimiter = ',')]
    pub(crate) only: Vec<HttpPart>,

    /// Number of times that the leader is killed. Default: 20
    #[arg(long, default_value_t = 20, value_parser = rounds, hide_default_value = true)]
    pub(crate) kills: usize,

    /// Size of the database in the restart benchmark, in MB. Default: 200
    #[arg(long, value_name = "MB", default_value_t = 200,
          value_parser = clap::value_parser!(u64).range(1..=100_000), hide_default_value = true)]
    pub(crate) database_mb: u64,

    /// Duration of the sustained load and of that before each restart, in seconds. Default: 60
    #[arg(long, value_name = "S", default_value_t = 60,
          value_parser = clap::value_parser!(u64).range(1..=86_400), hide_default_value = true)]
    pub(crate) load_s: u64,
}

/// Flags of `sqlrep bench library`.
#[cfg(unix)]
#[derive(Args, Clone, Debug)]
pub(crate) struct LibraryArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    #[command(flatten)]
    pub(crate) delay: DelayFlag,
}

/// Flags of `sqlrep bench changes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangesArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    #[command(flatten)]
    pub(crate) mode: ModeFlag,
}

/// Flags of `sqlrep bench databases`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DatabasesArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    #[command(flatten)]
    pub(crate) mode: ModeFlag,

    /// Number of named databases, at least 64. Default: 1000
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1000,
        value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(..=1_000_000),
        hide_default_value = true
    )]
    pub(crate) databases: usize,
}

/// Flags of `sqlrep bench compare`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CompareArguments {
    /// Run the scripts on a copy of this SQLite file. Default: an empty database
    #[arg(long, value_name = "FILE", requires = "script")]
    pub(crate) database: Option<PathBuf>,

    /// Measure this SQL script, as one transaction, instead of the built-in workloads. As in
    /// pgbench, `\set id random(1, 1000)` defines the parameter `:id`. May be repeated; each
    /// request chooses a script in proportion to WEIGHT, which is 1 if omitted
    #[arg(long, value_name = "FILE[@WEIGHT]")]
    pub(crate) script: Vec<ScriptFile>,

    /// Run only these built-in workloads, separated by commas. Default: all
    #[arg(long, value_name = "WORK,…", value_delimiter = ',', conflicts_with = "script",
          value_parser = PossibleValuesParser::new(WORKLOADS))]
    pub(crate) work: Vec<String>,

    /// Number of concurrent clients. Default: 16, or fewer for slow requests
    #[arg(long, value_name = "N", value_parser = clients)]
    pub(crate) clients: Option<usize>,

    /// Bandwidth of the slow link, in Mbit/s. Default: 10
    #[arg(
        long,
        value_name = "N",
        default_value = "10",
        hide_default_value = true
    )]
    pub(crate) link_mbit: NonZeroU32,

    /// Compare this mode with itself, to check that noise on this host doesn't produce a winner
    #[arg(long, value_name = "MODE")]
    pub(crate) same: Option<Mode>,

    /// Number of rounds. A verdict needs at least 8. Default: 12
    #[arg(long, default_value_t = 12, value_parser = rounds, hide_default_value = true)]
    pub(crate) rounds: usize,

    /// Duration of each measurement within a round, in milliseconds. Default: 400
    #[arg(long, value_name = "MS", default_value_t = 400,
          value_parser = clap::value_parser!(u64).range(1..=60_000), hide_default_value = true)]
    pub(crate) slice_ms: u64,

    #[command(flatten)]
    pub(crate) html: HtmlFlag,
}

/// Flags of `sqlrep bench modes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ModesArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    /// Run only these workloads, separated by commas. Default: all
    #[arg(long, value_name = "WORK,…", value_delimiter = ',')]
    pub(crate) work: Vec<WorkloadKind>,

    /// Numbers of concurrent clients, separated by commas, each from 1 to 4096. Default:
    /// 1,16,64,256
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "1,16,64,256",
          value_parser = clients, hide_default_value = true)]
    pub(crate) clients: Vec<usize>,

    /// Run only these deployments, separated by commas. Default: both
    #[arg(long, value_name = "PLACE,…", value_delimiter = ',')]
    pub(crate) place: Vec<DeploymentKind>,

    #[command(flatten)]
    pub(crate) delay: DelayFlag,

    #[command(flatten)]
    pub(crate) html: HtmlFlag,
}

/// The flags of the benchmarks that use a large database.
#[derive(Args, Clone, Debug)]
pub(crate) struct DatabaseArguments {
    #[command(flatten)]
    pub(crate) mode: ModeFlag,

    /// Size of the database, in MiB. Default: 1024
    #[arg(long, value_name = "MIB", default_value_t = 1024,
          value_parser = clap::value_parser!(u64).range(1..=65_536), hide_default_value = true)]
    pub(crate) mib: u64,
}

/// Flags of `sqlrep bench large`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LargeArguments {
    #[command(flatten)]
    pub(crate) database: DatabaseArguments,

    /// Value of --version-memory for each node. Default: the node's default
    #[arg(long, value_name = "SIZE")]
    pub(crate) version_memory: Option<Size>,

    /// Value of --transaction-memory for each node. Default: the node's default
    #[arg(long, value_name = "SIZE")]
    pub(crate) transaction_memory: Option<Size>,
}

/// Flags of `sqlrep bench sizes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SizesArguments {
    #[command(flatten)]
    pub(crate) database: DatabaseArguments,

    #[command(flatten)]
    pub(crate) rounds: RoundsFlag,
}

/// Flags of `sqlrep bench growth`.
#[derive(Args, Clone, Debug)]
pub(crate) struct GrowthArguments {
    #[command(flatten)]
    pub(crate) mode: ModeFlag,

    /// Measure only a cluster with this number of nodes. Default: both sizes
    #[arg(long,
          value_parser = PossibleValuesParser::new(["3", "5"])
              .try_map(|text| text.parse::<usize>()))]
    pub(crate) nodes: Option<usize>,

    /// Number of 100-byte rows at the last step. Default: 1000000
    #[arg(long, default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1..=1_000_000_000),
          hide_default_value = true)]
    pub(crate) rows: u64,

    #[command(flatten)]
    pub(crate) rounds: RoundsFlag,

    #[command(flatten)]
    pub(crate) slice: SliceFlag,

    #[command(flatten)]
    pub(crate) html: HtmlFlag,
}

/// A workload of `sqlrep bench modes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum WorkloadKind {
    /// INSERT of one row
    Insert,
    /// INSERT of one row into a table with an index on random values
    Index,
    /// UPDATE of one of 100,000 rows
    Update,
    /// Transactions of 10 INSERTs
    Small,
    /// Transactions of 1,000 INSERTs
    Bulk,
    /// Nine point SELECTs for each UPDATE
    Mixed,
}

/// A deployment of `sqlrep bench modes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DeploymentKind {
    /// Three processes, over HTTP
    Http,
    /// Three nodes in one process
    Embedded,
}

fn clients(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(clients @ 1..=4096) => Ok(clients),
        _ => Err("expected a number from 1 to 4096".to_owned()),
    }
}

/// A part of `sqlrep bench http`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum HttpPart {
    /// Single-row INSERTs from 1 and 64 clients
    Writes,
    /// 50,000 INSERTs in one request
    Bulk,
    /// Point SELECTs at each consistency level
    Reads,
    /// Overhead of TLS and authentication
    Secured,
    /// Overhead and lag of a continuous backup
    Backup,
    /// Writes while other clients hold transactions open
    Holders,
    /// Overhead of libSQL's protocol, compared with the native HTTP API
    Drivers,
    /// Failover time after kill -9 of the leader
    Kills,
    /// Rolling restart of all nodes
    Rolling,
    /// Restart time with a large database
    Restart,
    /// INSERTs with random keys into a growing table, for `--load-s`
    Sustained,
}

fn rounds(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(rounds @ 1..=1000) => Ok(rounds),
        _ => Err("expected a number from 1 to 1000".to_owned()),
    }
}
