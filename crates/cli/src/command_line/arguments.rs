//! The list of commands. The doc comments are their help texts.

use crate::commands::activity::{ActivityArguments, CancelArguments, StatisticsArguments};
use crate::commands::backups::{
    BackupsArguments, DatabasesArguments, ReplicateArguments, RestoreArguments,
};
use crate::commands::bench::Bench;
use crate::commands::changes::ChangesArguments;
use crate::commands::check::CheckArguments;
use crate::commands::cluster::ClusterArguments;
use crate::commands::files::{BackupArguments, LoadArguments};
use crate::commands::init::InitArguments;
use crate::commands::library::{LibraryArguments, RunArguments};
use crate::commands::mount::MountArguments;
use crate::commands::node::NodeCommand;
use crate::commands::nodes::NodesArguments;
use crate::commands::recover::RecoverArguments;
use crate::commands::settings::SettingsArguments;
use crate::commands::shell::ShellArguments;
use crate::commands::status::StatusArguments;
use clap::{Parser, Subcommand};

/// Replicated SQLite that survives the loss of machines
#[derive(Debug, Parser)]
#[command(name = "sqlrep", version = crate::output::version::VERSION.as_str(), propagate_version = true)]
pub(crate) struct Program {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The commands of `sqlrep`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set up a machine that begins, joins or rebuilds a cluster
    Init(InitArguments),
    /// Run a node
    Node(NodeCommand),
    /// Run a node with rqlited's flags
    ///
    /// This is the default if the binary is named rqlited.
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Rqlited {
        /// rqlited's flags, followed by the data directory
        #[arg(
            trailing_var_arg = true,
            allow_hyphen_values = true,
            value_name = "WORDS"
        )]
        words: Vec<String>,
    },
    /// Run a trial cluster on this host until Ctrl-C is pressed
    ///
    /// Node 1 is the first leader. The directory has the process ID of node N in N.pid, and in page
    /// mode its mount at N.db. If a node is killed, the others keep running.
    Cluster(ClusterArguments),
    /// Run a program whose SQLite opens the databases that a node has mounted
    Run(RunArguments),
    /// Run a command with the user, the environment and the databases of a service
    ///
    /// The service may be stopped. For a singleton that runs on another machine, the command fails
    /// and names that machine.
    Exec(crate::commands::service::ExecArguments),
    /// Write libsqlrep, the SQLite extension for mounts, and print its path
    Library(LibraryArguments),
    /// Provide a node's mounted database as a file for any SQLite, through FUSE
    #[command(visible_alias = "fuse")]
    Mount(MountArguments),
    /// Check that a singleton's program works here, or that this machine stands by
    ///
    /// Exits with code 0 or 1. A probe applies only where the program runs.
    Health(crate::commands::health::HealthArguments),
    /// Copy this binary, for example into a volume that another container mounts
    CopyBinary {
        /// The file or directory to write the binary to
        path: std::path::PathBuf,
    },
    /// Run SQL on a node, interactively or from a script
    Shell(ShellArguments),
    /// Print committed changes as they happen, one JSON object per line
    Changes(ChangesArguments),
    /// Show the status of a node and its cluster, or of a SQLite file's backup
    Status(StatusArguments),
    /// List the running statements and open transactions of a cluster
    Activity(ActivityArguments),
    /// Cancel a statement, or roll back a transaction
    Cancel(CancelArguments),
    /// Show the statements that a cluster has spent the most time on
    Statistics(StatisticsArguments),
    /// List or change the members of a cluster
    Nodes(NodesArguments),
    /// Show the settings of a cluster, or change them at runtime
    Settings(SettingsArguments),
    /// List, create, copy, rename or delete the databases of a cluster
    Db(crate::commands::db::DbArguments),
    /// List, add, change or remove the users of a cluster
    Users(crate::commands::users::UsersArguments),
    /// Hash a password for the --auth file
    ///
    /// Prompts for the password, or reads it from standard input.
    Password,
    /// Download a database from a cluster to a file
    ///
    /// `sqlrep load` reads that file. For a continuous backup, start the nodes with --backup.
    #[command(visible_alias = "export")]
    Backup(BackupArguments),
    /// Replace a cluster's database with a SQLite file, or run a SQL script on it
    #[command(visible_alias = "import")]
    Load(LoadArguments),
    /// Continuously back up a SQLite file without a cluster, as Litestream does
    Replicate(ReplicateArguments),
    /// Write a SQLite file from a continuous backup, optionally as of an earlier time
    ///
    /// This changes no cluster. Use `sqlrep rewind` for a running cluster, and `sqlrep node
    /// --restore-from` for a new one.
    Restore(RestoreArguments),
    /// Return a database to an earlier state from the continuous backup
    Rewind(crate::commands::backups::RewindArguments),
    /// List the files of a continuous backup
    #[command(visible_alias = "ltx")]
    Backups(BackupsArguments),
    /// List the databases and destinations in a Litestream configuration file
    ///
    /// `sqlrep db list` lists the databases of a cluster.
    Databases(DatabasesArguments),
    /// Verify a stopped node's data directory, or that all nodes have identical data
    Check(CheckArguments),
    /// Recover from quorum loss, or skip a log entry that crashes the node on startup
    Recover(RecoverArguments),
    /// Run benchmarks on this host
    Bench(Bench),
    /// Print the script that completes commands and flags in a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the version
    Version,
    /// Start and stop a service, from the units that `sqlrep init` has written for it
    #[command(hide = true)]
    Companion(crate::commands::service::CompanionArguments),
    /// Mount for the daemon of `sqlrep mount --helper`, whose connection is the standard input
    #[command(hide = true)]
    FuseHelper { local_dir: std::path::PathBuf },
    /// Write the manual pages and shell completions into a directory such as /usr/share
    #[command(hide = true)]
    PackageFiles { share: std::path::PathBuf },
}
