//! The arguments of `sqlrep backup` and `sqlrep load`.

use crate::client::each::Each;
use crate::client::remote::DatabaseAddress;
use crate::commands::backups::KeyArgument;
use clap::Args;
use sqlrep_script::Encoding;
use std::path::PathBuf;

/// The file name that stands for standard input or output.
pub(super) const STDIO: &str = "-";

/// Flags of `sqlrep backup`.
#[derive(Args, Clone, Debug)]
pub(crate) struct BackupArguments {
    /// Output file, or - for standard output. The format is a SQLite database, or a SQL script if
    /// the name ends in .sql. A final .gz adds gzip compression. With --each, {} stands for the
    /// name of the database
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: DatabaseAddress,

    /// Omit free pages, as VACUUM does. Default: copy all pages, which is faster
    #[arg(long)]
    pub(crate) vacuum: bool,

    /// Download this node's own copy, which needs no leader or quorum but may lack the newest
    /// writes. Default: the cluster's newest state
    #[arg(long)]
    pub(crate) local: bool,

    #[command(flatten)]
    pub(crate) key: KeyArgument,

    #[command(flatten)]
    pub(super) each: Each,
}

/// Flags of `sqlrep load`.
#[derive(Args, Clone, Debug)]
pub(crate) struct LoadArguments {
    /// SQLite database or SQL script to load, or - for standard input. It may be compressed with
    /// gzip, and another program may have it open
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    #[command(flatten)]
    pub(crate) node: DatabaseAddress,

    /// Encoding of a SQL script, such as windows-1252. Default: UTF-8
    #[arg(long, value_name = "NAME")]
    pub(crate) encoding: Option<Encoding>,

    #[command(flatten)]
    pub(crate) key: KeyArgument,
}
