//! The command line as clap reads it.

use crate::bench::Bench;
use crate::check::CheckArguments;
use crate::cluster::ClusterArguments;
use crate::files::{BackupArguments, LoadArguments};
use crate::node::NodeCommand;
use crate::nodes::NodesArguments;
use crate::recover::RecoverArguments;
use crate::replicas::{BackupsArguments, DatabasesArguments, ReplicateArguments, RestoreArguments};
use crate::settings::SettingsArguments;
use crate::shell::ShellArguments;
use crate::status::StatusArguments;
use clap::{Parser, Subcommand};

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
    Node(NodeCommand),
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
