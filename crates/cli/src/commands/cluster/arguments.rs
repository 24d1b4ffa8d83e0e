//! The flags of `sqlrep cluster`.

use crate::commands::node::{HTTP_PORT, Mode};
use clap::Args;
use std::path::PathBuf;

/// Flags of `sqlrep cluster`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClusterArguments {
    /// Number of nodes, from 1 to 9. Default: 3, which tolerates the loss of one node
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9),
          hide_default_value = true)]
    pub(crate) nodes: u32,

    /// Replication mode. Default: the mode of the cluster in --data-dir, or page for a new cluster
    #[arg(long)]
    pub(crate) mode: Option<Mode>,

    /// Directory for the data of all nodes. It is kept on exit, and a later run with the same
    /// directory uses the same ports. Default: a temporary directory that is removed on exit
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// First port to try for a new cluster, or 0 for any free ports. Each node takes two ports, and
    /// those in use are skipped. Default: 4001
    #[arg(long, default_value_t = HTTP_PORT, hide_default_value = true)]
    pub(crate) port: u16,

    /// Log level of the nodes, which log to standard error. Default: error, because forming a
    /// cluster causes a few harmless warnings
    #[arg(
        long,
        value_name = "LEVEL",
        default_value = "error",
        hide_default_value = true
    )]
    pub(crate) log_level: String,
}
