//! The flags of `sqlrep cluster`.

use crate::node::Mode;
use clap::Args;
use std::path::PathBuf;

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
