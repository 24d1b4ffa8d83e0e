//! Flags of the commands about replicas.

use crate::units::Delay;
use clap::{Args, ValueEnum};
use jiff::Timestamp;
use sqlrep_backup::{Txid, redact_url};
use std::fmt;
use std::path::PathBuf;

/// An argument that may be a URL with secrets, which `Debug` hides.
#[derive(Clone)]
pub(crate) struct Destination(pub(super) String);

impl From<String> for Destination {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        redact_url(&self.0).fmt(f)
    }
}

/// Where a replica is.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplicaAddress {
    /// The replica: a URL, its folder, or the path of a database that the configuration file names
    #[arg(value_name = "URL|DB")]
    pub(crate) replica: Destination,

    /// Litestream's configuration file. Default: /etc/litestream.yml if it is there
    #[arg(long, env = "LITESTREAM_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Flags of `sqlrep backups`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupsArguments {
    #[command(flatten)]
    pub(crate) address: ReplicaAddress,

    /// Only the files of this level, 0 to 9. Default: all
    #[arg(long, value_name = "LEVEL", default_value = "all", hide_default_value = true, value_parser = level)]
    pub(crate) level: ChosenLevel,

    /// Print JSON. Default: a line for each file
    #[arg(long)]
    pub(crate) json: bool,
}

/// One level, or all of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChosenLevel(Option<u8>);

impl ChosenLevel {
    pub(super) fn has(self, level: u8) -> bool {
        self.0.is_none_or(|only| only == level)
    }
}

fn level(text: &str) -> Result<ChosenLevel, String> {
    match text.parse() {
        _ if text == "all" => Ok(ChosenLevel(None)),
        Ok(level @ 0..=9) => Ok(ChosenLevel(Some(level))),
        _ => Err("give 0 to 9, or all".to_owned()),
    }
}

/// Flags of `sqlrep databases`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DatabasesArguments {
    /// Litestream's configuration file. Default: /etc/litestream.yml if it is there
    #[arg(long, env = "LITESTREAM_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Print JSON. Default: a line for each database
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `sqlrep restore`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArguments {
    #[command(flatten)]
    pub(crate) address: ReplicaAddress,

    /// File to write. Default: the database's own, if the configuration file names it
    #[arg(short = 'o', value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,

    /// The state behind this transaction, 16 hexadecimal digits. Default: the newest
    #[arg(long, value_name = "TXID", value_parser = txid)]
    pub(crate) txid: Option<Txid>,

    /// The newest state that isn't behind this entry of a cluster's log. Default: the newest
    #[arg(long, value_name = "INDEX", conflicts_with_all = ["txid", "timestamp"])]
    pub(crate) raft_index: Option<u64>,

    /// The newest state from before this time, such as 2026-01-31T12:00:00Z. Default: the newest
    #[arg(long, value_name = "TIME", conflicts_with = "txid")]
    pub(crate) timestamp: Option<Timestamp>,

    /// Do nothing, successfully, if the file is there already
    #[arg(long)]
    pub(crate) if_db_not_exists: bool,

    /// Do nothing, successfully, if there is no backup
    #[arg(long)]
    pub(crate) if_replica_exists: bool,

    /// Replace the file if it is there; no program may have it open
    #[arg(long)]
    pub(crate) force: bool,

    /// Only tell which files would be read
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Have SQLite check the database too, before it gets its name. Default: none, since every checksum is compared
    #[arg(
        long,
        value_name = "HOW",
        default_value = "none",
        hide_default_value = true
    )]
    pub(crate) integrity_check: Check,

    /// Litestream's; files are always read side by side
    #[arg(long, value_name = "N", hide = true)]
    pub(crate) parallelism: Option<u32>,
}

/// Flags of `sqlrep replicate`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplicateArguments {
    /// The database, which another program may write. Default: those of the configuration file
    #[arg(value_name = "FILE", requires = "replica")]
    pub(crate) database: Option<PathBuf>,

    /// Where its replica is: a URL or a folder
    #[arg(value_name = "URL")]
    pub(crate) replica: Option<Destination>,

    /// Litestream's configuration file. Default: /etc/litestream.yml if it is there
    #[arg(long, env = "LITESTREAM_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Run this program, and end with it once all that it wrote is stored
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: Option<String>,

    /// How long commits wait for others, in us, ms or s; the first one after a quiet time doesn't. Default: 1s
    #[arg(long, value_name = "DURATION")]
    pub(crate) sync_interval: Option<Delay>,

    /// Store what there is, and end
    #[arg(long)]
    pub(crate) once: bool,

    /// What is logged to standard error: error, warn, info or debug. Default: warn
    #[arg(
        long,
        value_name = "LEVEL",
        default_value = "warn",
        hide_default_value = true
    )]
    pub(crate) log_level: String,
}

/// How SQLite checks a restored database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Check {
    /// Not at all
    None,
    /// Without comparing indexes with their tables
    Quick,
    /// Everything
    Full,
}

fn txid(text: &str) -> Result<Txid, String> {
    let is_whole = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let number = is_whole
        .then(|| u64::from_str_radix(text, 16).ok())
        .flatten();
    let number = number.filter(|number| *number > 0);
    number
        .map(Txid)
        .ok_or_else(|| "give 16 hexadecimal digits, as `sqlrep backups` shows them".to_owned())
}
