//! The command line as clap reads it.

use crate::client::Target;
use crate::node::{Mode, NodeArguments};
use crate::replicas::{BackupsArguments, DatabasesArguments, ReplicateArguments, RestoreArguments};
use crate::shell::{Format, Level};
use crate::span::Span;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::path::PathBuf;

/// SQLite that survives losing machines.
#[derive(Debug, Parser)]
#[command(name = "sqlrep", version, propagate_version = true)]
pub(crate) struct Program {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node
    Node(Box<NodeArguments>),
    /// Run a node by the command line of rqlited, as the program does under that name
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Rqlited {
        /// Flags of rqlited, then the data directory
        #[arg(
            trailing_var_arg = true,
            allow_hyphen_values = true,
            value_name = "WORDS"
        )]
        words: Vec<String>,
    },
    /// Run a cluster on this machine, to try things; Ctrl-C stops it
    Cluster(ClusterArguments),
    /// Run SQL on a node
    Shell(ShellArguments),
    /// Show the state of a node and its cluster, or of a database that is replicated
    Status(StatusArguments),
    /// Show the members of a cluster, or change them
    Nodes(NodesArguments),
    /// Show the settings of a cluster, or change its limits while it serves
    Settings(SettingsArguments),
    /// Hash a password for the file that --auth names; it is asked for, or read from standard input
    Password,
    /// Write the whole database to a file
    Backup(BackupArguments),
    /// Load a SQLite file, which replaces the database, or SQL text, which is added to it
    Load(LoadArguments),
    /// Copy a SQLite file that another program writes to a folder or an object store, continuously, as Litestream does
    Replicate(ReplicateArguments),
    /// Restore a database from its replica in a folder or an object store, as Litestream does
    Restore(RestoreArguments),
    /// List what can be restored from a replica
    #[command(visible_alias = "ltx")]
    Backups(BackupsArguments),
    /// List the databases that Litestream's configuration file names, with their replicas
    Databases(DatabasesArguments),
    /// Check a stopped node's data directory, or whether a cluster's replicas are equal
    Check(CheckArguments),
    /// Go on after a lost majority, or after a log entry that ends a node at each start
    Recover(RecoverArguments),
    /// Measure sqlrep on this machine
    #[command(subcommand)]
    Bench(Bench),
}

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
    #[arg(long, value_name = "TIME")]
    pub(crate) sync_floor: Option<Span>,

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

    /// Another build of sqlrep to compare with. Default: none
    #[arg(long, value_name = "PROGRAM", required_if_eq("only", "releases"))]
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
    #[arg(long, value_name = "TIME")]
    pub(crate) delay: Option<Span>,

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
    #[arg(long, value_name = "BYTES")]
    pub(crate) version_memory: Option<u64>,

    /// Bytes of a transaction that each node holds in memory. Default: a node's own
    #[arg(long, value_name = "BYTES")]
    pub(crate) transaction_memory: Option<u64>,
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
    /// Another build of sqlrep, which --beside names
    Releases,
}

fn rounds(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(rounds @ 1..=1000) => Ok(rounds),
        _ => Err("give a number from 1 to 1000".to_owned()),
    }
}

/// Flags of `sqlrep cluster`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClusterArguments {
    /// Nodes of the cluster, 1 to 9. Default: 3, which survives one lost node
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9), hide_default_value = true)]
    pub(crate) nodes: u32,

    /// What is replicated. Default: statement
    #[arg(long, default_value = "statement", hide_default_value = true)]
    pub(crate) mode: Mode,

    /// Folder for the nodes' data, kept at the end and used again with the same ports. Default: a temporary one,
    /// removed at the end
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// What the nodes log to standard error. Default: error, since forming a cluster warns a little
    #[arg(
        long,
        value_name = "LEVEL",
        default_value = "error",
        hide_default_value = true
    )]
    pub(crate) log_level: String,
}

/// Which node to speak to, and as whom.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodeAddress {
    /// The node's client address, http:// or https://. Default: http://127.0.0.1:4001
    #[arg(
        long = "addr",
        env = "SQLREP_ADDR",
        value_name = "URL",
        default_value = "http://127.0.0.1:4001",
        hide_default_value = true
    )]
    pub(crate) target: Target,

    /// User of this name. The password is in SQLREP_PASSWORD or --password-file, or is asked for. Default: nobody
    #[arg(long, env = "SQLREP_USER", value_name = "NAME")]
    pub(crate) user: Option<String>,

    /// File with the user's password
    #[arg(long, env = "SQLREP_PASSWORD_FILE", value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,

    /// Authorities that sign the node's certificate. Default: those that this machine trusts
    #[arg(long, env = "SQLREP_CA_CERT", value_name = "FILE")]
    pub(crate) ca_cert: Option<PathBuf>,

    /// Take any certificate of the node: whoever is in between can read and change everything
    #[arg(long)]
    pub(crate) insecure: bool,

    /// Certificate to show to a node that asks for one
    #[arg(
        long,
        env = "SQLREP_CLIENT_CERT",
        value_name = "FILE",
        requires = "client_key"
    )]
    pub(crate) client_cert: Option<PathBuf>,

    /// Its key
    #[arg(
        long,
        env = "SQLREP_CLIENT_KEY",
        value_name = "FILE",
        requires = "client_cert"
    )]
    pub(crate) client_key: Option<PathBuf>,
}

/// Flags of `sqlrep shell`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ShellArguments {
    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Run these statements and dot commands, each of the latter to the end of its line, and end; code 1 at the first failure. May be
    /// repeated. Default: read standard input
    #[arg(short = 'c', long = "command", value_name = "SQL")]
    pub(crate) commands: Vec<String>,

    /// Output format; .mode changes it. Default: table
    #[arg(long, default_value = "table", hide_default_value = true)]
    pub(crate) format: Format,

    /// Read consistency; .consistency changes it. Default: weak, the leader's state
    #[arg(long, default_value = "weak", hide_default_value = true)]
    pub(crate) level: Level,
}

/// Flags of `sqlrep nodes`.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodesArguments {
    #[command(flatten)]
    pub(crate) node: NodeAddress,

    #[command(subcommand)]
    pub(crate) change: Option<NodesChange>,
}

/// What `sqlrep nodes` changes. Default: nothing, the members are listed.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodesChange {
    /// Take a node out of the cluster
    Remove {
        /// Its name or number
        node: String,
    },
    /// Give a read replica a vote
    Promote {
        /// Its name or number
        node: String,
    },
    /// Make a read replica of a voter, until it is started again as a voter
    Demote {
        /// Its name or number
        node: String,
    },
    /// Let another node lead
    Transfer {
        /// Its name or number. Default: the most caught up
        node: Option<String>,
    },
}

/// Flags of `sqlrep settings`.
#[derive(Args, Clone, Debug)]
pub(crate) struct SettingsArguments {
    /// Limits to change, such as request_bytes_max=268435456. Default: none, they are only shown
    #[arg(value_name = "NAME=VALUE", value_parser = crate::settings::value)]
    pub(crate) values: Vec<(String, String)>,

    #[command(flatten)]
    pub(crate) node: NodeAddress,
}

/// Flags of `sqlrep backup`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupArguments {
    /// File to write: a SQLite file, or SQL text if its name ends in .sql; packed by gzip if it ends in .gz. - is standard output
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Leave out free pages, as VACUUM does. Default: the pages as they are, which is faster
    #[arg(long)]
    pub(crate) vacuum: bool,
}

/// Flags of `sqlrep load`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArguments {
    /// File to load, which another program may have open; packed by gzip or not. - is standard input
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: NodeAddress,
}

/// Flags of `sqlrep status`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StatusArguments {
    /// A database that is replicated. Default: a node is asked, or with --config all that the file names are shown
    #[arg(value_name = "DB")]
    pub(crate) database: Option<PathBuf>,

    /// Litestream's configuration file. Default: with DB /etc/litestream.yml
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Print the whole status as one JSON object. Default: a short summary
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `sqlrep recover`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RecoverArguments {
    /// Data directory of a node that doesn't run
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,

    /// Skip this entry from the next start on. To be run for every node, before any is started. Default: only show it
    #[arg(long, value_name = "ENTRY")]
    pub(crate) pass_over: Option<u64>,

    /// Go on without the other nodes, whose majority is lost for good: what this one has is the database then
    #[arg(long, conflicts_with = "pass_over")]
    pub(crate) new_cluster: bool,
}

/// Flags of `sqlrep check`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CheckArguments {
    /// Data directory of a node that doesn't run; it is only read
    #[arg(value_name = "DIR", required_unless_present = "cluster")]
    pub(crate) directory: Option<PathBuf>,

    /// Ask a node whether all replicas are equal; one that differs checks and repairs itself then
    #[arg(long, conflicts_with = "directory")]
    pub(crate) cluster: bool,

    #[command(flatten)]
    pub(crate) node: NodeAddress,

    /// Print JSON. Default: a line for each part
    #[arg(long)]
    pub(crate) json: bool,
}
