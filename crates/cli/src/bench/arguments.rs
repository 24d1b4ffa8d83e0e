//! The subcommands and flags of `sqlrep bench`.

use crate::node::Mode;
use crate::units::{Delay, Size};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;

/// What is measured.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Bench {
    /// The durable log, beside raw writes and syncs
    Log(MeasureArguments),
    /// SQLite on the page store, beside plain SQLite
    Store(MeasureArguments),
    /// A node in one process without HTTP, beside plain SQLite
    Embedded(EmbeddedArguments),
    /// Three nodes over HTTP, beside raw writes and syncs and plain SQLite
    Http(HttpArguments),
    /// Statement mode and page mode side by side, beside plain SQLite and raw writes and syncs
    Modes(ModesArguments),
    /// Transactions much larger than memory on three nodes: an INSERT, an UPDATE of every row, a VACUUM
    Large(LargeArguments),
    /// A whole database out of three nodes and into them, beside SQLite's .backup
    Sizes(SizesArguments),
    /// More rows, and larger ones, on three nodes and on five: rates and memory
    Growth(GrowthArguments),
}

/// Flags of `sqlrep bench` for what is measured in rounds.
#[derive(Args, Clone, Debug)]
pub(crate) struct MeasureArguments {
    /// Folder on the disk in question. Default: this one
    #[arg(
        long,
        value_name = "DIR",
        default_value = ".",
        hide_default_value = true
    )]
    pub(crate) dir: PathBuf,

    /// Rounds. Default: 9, for medians that hold on a busy machine
    #[arg(long, default_value_t = 9, value_parser = rounds, hide_default_value = true)]
    pub(crate) rounds: usize,

    /// How long each part of a round runs, in ms. Default: 1000
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=60_000), hide_default_value = true)]
    pub(crate) slice_ms: u64,

    /// Each sync lasts at least this long, in us, ms or s, the baselines' too. Default: as long as it takes, and for
    /// writes over HTTP each floor that a target names
    #[arg(long, value_name = "DURATION")]
    pub(crate) sync_floor: Option<Delay>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `sqlrep bench embedded`.
#[derive(Args, Clone, Debug)]
pub(crate) struct EmbeddedArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    /// What is replicated. Default: statement
    #[arg(long, default_value = "statement", hide_default_value = true)]
    pub(crate) mode: Mode,

    /// Measure these parts alone, separated by commas. Default: all
    #[arg(long, value_name = "PART,…", value_delimiter = ',')]
    pub(crate) only: Vec<EmbeddedPart>,
}

/// A part of `sqlrep bench embedded`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum EmbeddedPart {
    /// Reads and writes of one thread on a lone node
    Node,
    /// Both modes' state machines: bytes in the log, and how fast a follower applies
    Machines,
    /// Three nodes with group commit and without
    Gathering,
    /// A reader beside 64 writing clients
    Readers,
}

/// Flags of `sqlrep bench http`.
#[derive(Args, Clone, Debug)]
pub(crate) struct HttpArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    /// What is replicated. Default: statement
    #[arg(long, default_value = "statement", hide_default_value = true)]
    pub(crate) mode: Mode,

    /// Measure these parts alone, separated by commas. Default: all
    #[arg(long, value_name = "PART,…", value_delimiter = ',')]
    pub(crate) only: Vec<HttpPart>,

    /// Accepted for compatibility; the comparison with another build has been removed
    #[arg(long, value_name = "PROGRAM", hide = true)]
    pub(crate) beside: Option<PathBuf>,

    /// Leaders to kill. Default: 20
    #[arg(long, default_value_t = 20, value_parser = rounds, hide_default_value = true)]
    pub(crate) kills: usize,

    /// Size of the database that a node is restarted with, in MB. Default: 200
    #[arg(long, value_name = "MB", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=100_000), hide_default_value = true)]
    pub(crate) database_mb: u64,

    /// How long it is loaded before, in s. Default: 60
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=86_400), hide_default_value = true)]
    pub(crate) load_s: u64,
}

/// Flags of `sqlrep bench modes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ModesArguments {
    #[command(flatten)]
    pub(crate) measure: MeasureArguments,

    /// Compare these kinds of work alone, separated by commas. Default: all
    #[arg(long, value_name = "WORK,…", value_delimiter = ',')]
    pub(crate) work: Vec<WorkKind>,

    /// Numbers of clients at once, separated by commas, each from 1 to 4096. Default: 1,16,64,256
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "1,16,64,256", value_parser = clients, hide_default_value = true)]
    pub(crate) clients: Vec<usize>,

    /// Compare here alone, separated by commas. Default: both
    #[arg(long, value_name = "PLACE,…", value_delimiter = ',')]
    pub(crate) place: Vec<PlaceKind>,

    /// What a relay adds to each direction between nodes, in us, ms or s. Default: nothing, and no relay
    #[arg(long, value_name = "DURATION")]
    pub(crate) delay: Option<Delay>,

    /// Write a page with charts for a browser
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
}

/// Flags of `sqlrep bench` for a cluster with a large database.
#[derive(Args, Clone, Debug)]
pub(crate) struct DatabaseArguments {
    /// Folder on the disk in question, with room for about twelve times the database. Default: this one
    #[arg(
        long,
        value_name = "DIR",
        default_value = ".",
        hide_default_value = true
    )]
    pub(crate) dir: PathBuf,

    /// What is replicated. Default: statement
    #[arg(long, default_value = "statement", hide_default_value = true)]
    pub(crate) mode: Mode,

    /// Size of the database, in MiB. Default: 1024
    #[arg(long, value_name = "MIB", default_value_t = 1024, value_parser = clap::value_parser!(u64).range(1..=65_536), hide_default_value = true)]
    pub(crate) mib: u64,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `sqlrep bench large`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LargeArguments {
    #[command(flatten)]
    pub(crate) database: DatabaseArguments,

    /// Bytes of changed pages that each node holds in memory. Default: a node's own
    #[arg(long, value_name = "SIZE")]
    pub(crate) version_memory: Option<Size>,

    /// Bytes of a transaction that each node holds in memory. Default: a node's own
    #[arg(long, value_name = "SIZE")]
    pub(crate) transaction_memory: Option<Size>,
}

/// Flags of `sqlrep bench sizes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SizesArguments {
    #[command(flatten)]
    pub(crate) database: DatabaseArguments,

    /// Rounds. Default: 3
    #[arg(long, default_value_t = 3, value_parser = rounds, hide_default_value = true)]
    pub(crate) rounds: usize,
}

/// Flags of `sqlrep bench growth`.
#[derive(Args, Clone, Debug)]
pub(crate) struct GrowthArguments {
    /// Folder on the disk in question, with room for about 2 kB a row. Default: this one
    #[arg(
        long,
        value_name = "DIR",
        default_value = ".",
        hide_default_value = true
    )]
    pub(crate) dir: PathBuf,

    /// What is replicated. Default: statement
    #[arg(long, default_value = "statement", hide_default_value = true)]
    pub(crate) mode: Mode,

    /// Only a cluster of so many nodes. Default: both
    #[arg(long, value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|text| text.parse::<usize>()))]
    pub(crate) nodes: Option<usize>,

    /// Rows of 100 bytes at the end. Default: 1000000
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000), hide_default_value = true)]
    pub(crate) rows: u64,

    /// Rounds at each stop. Default: 3
    #[arg(long, default_value_t = 3, value_parser = rounds, hide_default_value = true)]
    pub(crate) rounds: usize,

    /// How long each part of a round runs, in ms. Default: 1000
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=60_000), hide_default_value = true)]
    pub(crate) slice_ms: u64,

    /// Write a page with charts for a browser
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Work of `sqlrep bench modes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum WorkKind {
    /// INSERT of one row
    Insert,
    /// INSERT of one row with a random index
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

/// Where `sqlrep bench modes` runs nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PlaceKind {
    /// Three processes, over HTTP
    Http,
    /// Three nodes in one process
    Embedded,
}

fn clients(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(clients @ 1..=4096) => Ok(clients),
        _ => Err("give a number from 1 to 4096".to_owned()),
    }
}

/// A part of `sqlrep bench http`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum HttpPart {
    /// One-row INSERTs of 1 and 64 clients
    Writes,
    /// 50,000 INSERTs in one request
    Bulk,
    /// Point SELECTs at each level
    Reads,
    /// What TLS and users cost
    Secured,
    /// What a continuous backup costs, and how soon a write is in it
    Backup,
    /// Clients that write beside others that hold transactions open
    Holders,
    /// What libSQL's protocol costs beside this server's own
    Drivers,
    /// kill -9 of the leader
    Kills,
    /// All nodes stopped and started in turn
    Rolling,
    /// Restart with a large database
    Restart,
    /// Accepted for compatibility; the comparison with another build has been removed
    #[value(hide = true)]
    Releases,
}

fn rounds(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(rounds @ 1..=1000) => Ok(rounds),
        _ => Err("give a number from 1 to 1000".to_owned()),
    }
}
