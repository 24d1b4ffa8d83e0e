//! The arguments of `sqlrep mount`.

use clap::Args;
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Debug, Args)]
#[cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, reason = "the command only prints an error")
)]
pub(crate) struct MountArguments {
    /// The path that the local node has as --mount or --mount-read-only
    pub(super) marker: PathBuf,
    /// The path of the application's database. A database at this path moves into an empty cluster
    pub(super) path: PathBuf,
    /// The same two paths for each of the application's other databases
    #[arg(value_name = "MARKER PATH")]
    pub(super) more: Vec<PathBuf>,
    /// Run the application on only one of the machines that give this name, and start it on another
    /// when that one fails
    #[arg(long, value_name = "NAME", value_parser = parse_singleton, requires = "command")]
    pub(super) singleton: Option<String>,
    #[command(flatten)]
    pub(super) options: crate::flags::singleton::SingletonOptions,
    /// First create the named databases of the mounts, unless they exist
    #[arg(long)]
    pub(super) create_databases: bool,
    /// Keep the daemon's files in this directory, and only a link at PATH, which may then be on
    /// storage that all machines share. Give the same directory everywhere [default: next to PATH]
    #[arg(long, value_name = "DIR")]
    pub(super) local_dir: Option<PathBuf>,
    /// The socket of `sqlrep fuse-helper`, which mounts for a daemon in a sandbox
    #[arg(long, value_name = "SOCKET", requires = "local_dir", hide = true)]
    pub(super) helper: Option<PathBuf>,
    /// Run the application as this user, without capabilities. The daemon must run as root. The
    /// group defaults to the user's number, and further groups are supplementary
    #[arg(long, value_name = "UID[:GID,...]", requires = "command")]
    pub(super) user: Option<super::user::User>,
    /// The application and its arguments [default: run until stopped]
    #[arg(last = true, value_name = "COMMAND")]
    pub(super) command: Vec<OsString>,
    /// Log level: error, warn, info, debug or trace, which logs every request of the application
    #[arg(long, env = "SQLREP_LOG_LEVEL", value_name = "LEVEL")]
    pub(super) log_level: Option<String>,
}

pub(crate) fn parse_singleton(name: &str) -> Result<String, &'static str> {
    sqlrep_pages_wire::singleton::check_name(name).map(|()| name.to_owned())
}
