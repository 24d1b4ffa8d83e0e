//! The flags of the commands for continuous backups.

use super::key::KeyArgument;
use super::time::parse_time;
use crate::flags::units::{Delay, Period};
use clap::{Args, ValueEnum};
use jiff::Timestamp;
use sqlrep_backup::{Owner, Txid, redact_url};
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// An argument that may be a URL with secrets, which `Debug` hides.
#[derive(Clone)]
pub(crate) struct SecretUrl(pub(super) String);

impl From<String> for SecretUrl {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        redact_url(&self.0).fmt(f)
    }
}

/// The flags that select Litestream's configuration file.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConfigArguments {
    /// Litestream configuration file. Default: /etc/litestream.yml if it exists
    #[arg(
        long,
        visible_alias = "litestream-config",
        env = "LITESTREAM_CONFIG",
        value_name = "FILE"
    )]
    pub(crate) config: Option<PathBuf>,

    /// Don't expand environment variables in the configuration file
    #[arg(long)]
    pub(crate) no_expand_env: bool,
}

/// The location of a continuous backup.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplicaAddress {
    /// URL or directory of the backup, or the path of a database in the configuration file.
    /// Default: the backup of the node in --dir, with its key and credentials
    #[arg(value_name = "URL|DB")]
    pub(crate) replica: Option<SecretUrl>,

    /// Directory that sqlrep init has set up. Default: /etc/sqlrep
    #[arg(long, value_name = "DIR", conflicts_with = "replica")]
    pub(crate) dir: Option<PathBuf>,

    /// Name of a database in a cluster's backup. Default: the default database
    #[arg(long, env = "SQLREP_DATABASE", value_name = "NAME")]
    pub(crate) database: Option<String>,

    #[command(flatten)]
    pub(crate) config: ConfigArguments,

    #[command(flatten)]
    pub(crate) key: KeyArgument,
}

/// Flags of `sqlrep backups`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupsArguments {
    #[command(flatten)]
    pub(crate) address: ReplicaAddress,

    /// List only the files of this compaction level, from 0 to 9. Default: all
    #[arg(long, value_name = "LEVEL", default_value = "all", hide_default_value = true,
          visible_alias = "compaction-level", value_parser = level)]
    pub(crate) level: ChosenLevel,

    /// List the databases in a cluster's backup instead of the files
    #[arg(long, conflicts_with = "level")]
    pub(crate) list_databases: bool,

    /// List the keys of --backup-key instead, and what still needs each of them
    #[arg(long, conflicts_with_all = ["level", "list_databases"])]
    pub(crate) list_keys: bool,

    /// Print JSON. Default: one line for each file
    #[arg(long)]
    pub(crate) json: bool,
}

/// One compaction level, or `None` for all levels.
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
        _ => Err("expected a number from 0 to 9, or all".to_owned()),
    }
}

/// Flags of `sqlrep databases`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DatabasesArguments {
    #[command(flatten)]
    pub(crate) config: ConfigArguments,

    /// Print JSON. Default: one line for each database
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `sqlrep restore`.
#[derive(Args, Clone, Debug)]
pub(crate) struct RestoreArguments {
    #[command(flatten)]
    pub(crate) address: ReplicaAddress,

    /// Output file. Default: the path of the database in the configuration file
    #[arg(short = 'o', long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,

    /// Restore all databases of this service on this machine, into the directory in -o
    #[arg(long, value_name = "NAME", value_parser = crate::services::parse_service,
          requires = "output",
          conflicts_with_all = ["database", "txid", "raft_index", "follow", "json"])]
    pub(crate) service: Option<String>,

    /// Restore the state immediately after this transaction, given as 16 hexadecimal digits.
    /// Default: the newest state
    #[arg(long, value_name = "TXID", value_parser = txid)]
    pub(crate) txid: Option<Txid>,

    /// Restore the newest state at or before this Raft log index. Default: the newest state
    #[arg(long, value_name = "INDEX", conflicts_with_all = ["txid", "timestamp"])]
    pub(crate) raft_index: Option<u64>,

    /// Restore the newest state before this time, such as '10m ago' or 2026-01-31T12:00:00Z.
    /// Default: the newest state
    #[arg(long, visible_alias = "to", value_name = "TIME", conflicts_with = "txid",
          value_parser = parse_time)]
    pub(crate) timestamp: Option<Timestamp>,

    /// Exit successfully without restoring if the output file already exists
    #[arg(long)]
    pub(crate) if_db_not_exists: bool,

    /// Exit successfully without restoring if there is no backup
    #[arg(long)]
    pub(crate) if_replica_exists: bool,

    /// Overwrite an existing output file. No other program may have that file open
    #[arg(long)]
    pub(crate) force: bool,

    /// Only list the backup files that would be read
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Print the result as JSON. Default: a line of text
    #[arg(long)]
    pub(crate) json: bool,

    /// After the restore, keep applying new transactions until Ctrl-C. Other programs can read the
    /// file meanwhile
    #[arg(short = 'f', long,
          conflicts_with_all = ["txid", "raft_index", "timestamp", "dry_run", "json"])]
    pub(crate) follow: bool,

    /// Interval at which -f looks for new transactions. Default: 1s
    #[arg(long, value_name = "DURATION", requires = "follow", value_parser = interval)]
    pub(crate) follow_interval: Option<Period>,

    /// Run SQLite's integrity check before the restored database is moved into place. Default:
    /// none, because all checksums are verified anyway
    #[arg(
        long,
        value_name = "HOW",
        default_value = "none",
        hide_default_value = true
    )]
    pub(crate) integrity_check: Check,

    /// Accepted for compatibility with Litestream; files are always read in parallel
    #[arg(long, value_name = "N", hide = true)]
    pub(crate) parallelism: Option<u32>,
}

/// Flags of `sqlrep replicate`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReplicateArguments {
    /// SQLite database to back up, which another program may be writing. Default: all databases in
    /// the configuration file
    #[arg(value_name = "FILE", requires = "replica")]
    pub(crate) database: Option<PathBuf>,

    /// Destination of the backup, as a URL or a directory
    #[arg(value_name = "URL")]
    pub(crate) replica: Option<SecretUrl>,

    #[command(flatten)]
    pub(crate) config: ConfigArguments,

    #[command(flatten)]
    pub(crate) key: KeyArgument,

    /// Run this command. When it exits, upload its remaining writes and exit too
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: Option<String>,

    /// Time for which commits are batched before they are uploaded, at most 1h. The first commit
    /// after an idle period is uploaded immediately. Default: 1s
    #[arg(long, value_name = "DURATION")]
    pub(crate) sync_interval: Option<Delay>,

    /// Upload the current state and exit
    #[arg(long)]
    pub(crate) once: bool,

    /// With --once, also upload a snapshot of the whole database
    #[arg(long, requires = "once")]
    pub(crate) force_snapshot: bool,

    /// With --once, fail if expired backup files can't be deleted
    #[arg(long, requires = "once")]
    pub(crate) enforce_retention: bool,

    /// First restore each database that doesn't exist, if it has a backup
    #[arg(long)]
    pub(crate) restore_if_db_not_exists: bool,

    /// Replace the backup of this owner even if it has newer data. The error message names the
    /// owner
    #[arg(long, value_name = "OWNER")]
    pub(crate) backup_takeover: Vec<Owner>,

    /// Log level: error, warn, info or debug. Default: LOG_LEVEL, the configuration file, or warn
    #[arg(long, value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,
}

/// The integrity check for a restored database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Check {
    /// No check
    None,
    /// PRAGMA quick_check, which doesn't compare indexes with their tables
    Quick,
    /// PRAGMA integrity_check
    Full,
}

fn interval(text: &str) -> Result<Period, String> {
    match text.parse()? {
        Period(Duration::ZERO) => Err("expected a duration greater than 0".to_owned()),
        period => Ok(period),
    }
}

pub(super) fn txid(text: &str) -> Result<Txid, String> {
    let is_whole = text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let number = is_whole
        .then(|| u64::from_str_radix(text, 16).ok())
        .flatten();
    let number = number.filter(|number| *number > 0);
    number
        .map(Txid)
        .ok_or_else(|| "expected 16 hexadecimal digits, as shown by `sqlrep backups`".to_owned())
}
