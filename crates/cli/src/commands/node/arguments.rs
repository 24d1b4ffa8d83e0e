//! The settings of a node. Flags, environment variables and the configuration file share this one
//! type, so that they always accept the same settings.
//!
//! Each doc comment is the flag's help. It must end with the default, because
//! `cargo xtask settings` generates `docs/reference/settings.md` from it.

use super::mount_values::{Begin, Commits, FileMode, NamedPath, Reads};
use super::values::{
    DiscoMode, Memory, Mode, Profile, Setting, deserialize_node_id, parse_node_id,
};
use crate::flags::address::{Address, JoinTarget};
use crate::flags::units::{Delay, Period, Size};
use crate::output::logging::LogFormat;
use clap::Args;
use serde::Deserialize;
use sqlrep_core::NodeId;
use std::path::PathBuf;

const GENERAL: &str = "General";
const MOUNTS: &str = "Applications that open the database as a file";
const NETWORK: &str = "Network";
const TLS: &str = "TLS and authentication";
const MEMBERSHIP: &str = "Cluster membership";
const BACKUP: &str = "Backup and restore";
const CHANGES: &str = "Change feed";
const STORAGE: &str = "Memory and storage";
const LIMITS: &str = "Request limits and queues";
const CLUSTER: &str = "Cluster settings (the same on all nodes)";
const TELEMETRY: &str = "Logging and telemetry";

const AFTER_HELP: &str = "\
    Every flag can also be set in its environment variable or in the --config file. A flag takes \
    precedence over the environment, and the environment over the file.\n\n\
    A DURATION is written like 500ms, 1m30s or 7d. A SIZE is a number of bytes, or is written \
    like 64MiB.";

/// Run a node
#[derive(Args, Clone, Debug, Default, PartialEq, Deserialize)]
#[command(after_help = AFTER_HELP)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct NodeArguments {
    /// TOML file with these settings, each under the name of its flag. Default: none
    #[arg(long, env = "SQLREP_CONFIG", value_name = "FILE", help_heading = GENERAL)]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,

    /// Directory for this node's data, created if it doesn't exist. No default: this setting is
    /// required
    #[arg(long, env = "SQLREP_DATA_DIR", value_name = "DIR", help_heading = GENERAL)]
    pub(crate) data_dir: Option<PathBuf>,

    /// Replication mode, which must be the same on all nodes. Default: the mode stored in the data
    /// directory. A new node adopts the mode of the cluster that it joins, and a new cluster uses
    /// page mode
    #[arg(long, env = "SQLREP_MODE", help_heading = GENERAL)]
    pub(crate) mode: Option<Mode>,

    /// ID of this node in the cluster: a name, or a number from 0 to 9223372036854775807. Keep the
    /// ID when you replace the node's disk. Default: the ID stored in the data directory, or a
    /// random number for a new node
    #[arg(long, env = "SQLREP_NODE_ID", value_name = "ID", value_parser = parse_node_id,
          help_heading = GENERAL)]
    #[serde(deserialize_with = "deserialize_node_id")]
    pub(crate) node_id: Option<NodeId>,

    /// Keep a copy of this node's database up to date in this SQLite file, which other programs on
    /// the same host can read. Default: none
    #[arg(long, env = "SQLREP_MIRROR", value_name = "FILE", help_heading = GENERAL)]
    pub(crate) mirror: Option<PathBuf>,

    /// Like --mirror, for the database NAME. May be repeated. Default: none
    #[arg(long, env = "SQLREP_MIRROR_DATABASE", value_name = "NAME=FILE", value_delimiter = ',',
          help_heading = GENERAL)]
    pub(crate) mirror_database: Vec<NamedPath>,

    /// SQLite extensions to load into every connection: shared libraries, directories, and zip or
    /// tar.gz archives, separated by commas. Requires page mode. Default: none
    #[arg(long, env = "SQLREP_EXTENSIONS_PATH", value_name = "PATH,…", value_delimiter = ',',
          help_heading = GENERAL)]
    pub(crate) extensions_path: Vec<PathBuf>,

    /// Interval at which the leader runs VACUUM. Default: never; SQLite reuses free pages
    #[arg(long, env = "SQLREP_AUTO_VACUUM_INT", value_name = "DURATION", help_heading = GENERAL)]
    pub(crate) auto_vacuum_int: Option<Period>,

    /// Interval at which the leader runs PRAGMA optimize to update the query planner's statistics.
    /// Default: never
    #[arg(long, env = "SQLREP_AUTO_OPTIMIZE_INT", value_name = "DURATION", help_heading = GENERAL)]
    pub(crate) auto_optimize_int: Option<Period>,

    /// When the node is ready, write one line of JSON to this file descriptor (1 is standard
    /// output): {"node":"1","http":"HOST:PORT","raft":"HOST:PORT"}. Default: none
    #[arg(long, env = "SQLREP_READY_FD", value_name = "NUMBER", help_heading = GENERAL)]
    pub(crate) ready_fd: Option<u32>,

    /// Shut down gracefully when standard input is closed, so that the node doesn't outlive its
    /// parent process. Default: false
    #[arg(long, env = "SQLREP_STOP_WITH_STDIN", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = GENERAL)]
    pub(crate) stop_with_stdin: Option<bool>,

    /// Let applications with libsqlrep open the cluster's database at this path. Requires page
    /// mode. Default: none
    #[arg(long, env = "SQLREP_MOUNT", value_name = "FILE", help_heading = MOUNTS)]
    pub(crate) mount: Option<PathBuf>,

    /// Like --mount, for applications that may only read. Default: none
    #[arg(long, env = "SQLREP_MOUNT_READ_ONLY", value_name = "FILE", help_heading = MOUNTS)]
    pub(crate) mount_read_only: Option<PathBuf>,

    /// Like --mount, for the database NAME, which `sqlrep db create` or --init-from creates. May be
    /// repeated. Default: none
    #[arg(long, env = "SQLREP_MOUNT_DATABASE", value_name = "NAME=FILE", value_delimiter = ',',
          help_heading = MOUNTS)]
    pub(crate) mount_database: Vec<NamedPath>,

    /// Like --mount-database, for applications that may only read. Default: none
    #[arg(long, env = "SQLREP_MOUNT_DATABASE_READ_ONLY", value_name = "NAME=FILE",
          value_delimiter = ',', help_heading = MOUNTS)]
    pub(crate) mount_database_read_only: Vec<NamedPath>,

    /// Make each database that applications with libsqlrep create in this directory a database of
    /// the cluster. Requires page mode and --databases. Default: none
    #[arg(long, env = "SQLREP_MOUNT_DIR", value_name = "DIR", help_heading = MOUNTS)]
    pub(crate) mount_dir: Option<PathBuf>,

    /// Consistency of reads through a mount. Default: linearizable
    #[arg(long, env = "SQLREP_MOUNT_READS", value_name = "LEVEL", help_heading = MOUNTS)]
    pub(crate) mount_reads: Option<Reads>,

    /// When a transaction that starts with a plain BEGIN takes its database's write lock. Most web
    /// applications should use immediate. Default: deferred
    #[arg(long, env = "SQLREP_MOUNT_BEGIN", value_name = "WHEN", help_heading = MOUNTS)]
    pub(crate) mount_begin: Option<Begin>,

    /// Whether concurrent transactions on this node's mounts are replicated together. Default:
    /// chained
    #[arg(long, env = "SQLREP_MOUNT_COMMITS", value_name = "HOW", help_heading = MOUNTS)]
    pub(crate) mount_commits: Option<Commits>,

    /// Report a problem unless this application uses the mounts under a supervisor. Default: none
    #[arg(long, env = "SQLREP_MOUNT_APPLICATION", value_name = "NAME", help_heading = MOUNTS)]
    pub(crate) mount_application: Option<String>,

    /// The services that `sqlrep init` has set up, whose databases the node mounts. Default: none
    #[arg(long, env = "SQLREP_SERVICES", value_name = "FILE", help_heading = MOUNTS)]
    pub(crate) services: Option<PathBuf>,

    /// Permissions of a mount's files: 0660 gives access to the group of their directory, and 0666
    /// to everyone who can enter that directory. Default: 0600; only the node's user
    #[arg(long, env = "SQLREP_MOUNT_MODE", value_name = "MODE", help_heading = MOUNTS)]
    pub(crate) mount_mode: Option<FileMode>,

    /// Time after which an application's transaction loses its database's write lock, even if it
    /// is working. It then fails if anything else is written. Default: 30s after it last read or
    /// wrote a page, and at most 10m in total
    #[arg(long, env = "SQLREP_MOUNT_WRITER_TIMEOUT", value_name = "DURATION",
          help_heading = MOUNTS)]
    pub(crate) mount_writer_timeout: Option<Period>,

    /// Address on which the HTTP API listens. Default: 127.0.0.1:4001
    #[arg(long, env = "SQLREP_HTTP_ADDR", value_name = "HOST:PORT", help_heading = NETWORK)]
    pub(crate) http_addr: Option<Address>,

    /// HTTP address that is advertised to clients. Set it if the node is behind NAT or listens on
    /// 0.0.0.0. Default: --http-addr
    #[arg(long, env = "SQLREP_HTTP_ADV_ADDR", value_name = "HOST:PORT", help_heading = NETWORK)]
    pub(crate) http_adv_addr: Option<Address>,

    /// Address on which this node listens for other nodes. Default: 127.0.0.1:4002
    #[arg(long, env = "SQLREP_RAFT_ADDR", value_name = "HOST:PORT", help_heading = NETWORK)]
    pub(crate) raft_addr: Option<Address>,

    /// Raft address that is advertised to other nodes. Set it if the node is behind NAT or listens
    /// on 0.0.0.0. Default: --raft-addr
    #[arg(long, env = "SQLREP_RAFT_ADV_ADDR", value_name = "HOST:PORT", help_heading = NETWORK)]
    pub(crate) raft_adv_addr: Option<Address>,

    /// Address on which this node listens for dqlite clients. Default: none; the dqlite protocol is
    /// disabled
    #[arg(long, env = "SQLREP_DQLITE_ADDR", value_name = "HOST:PORT", help_heading = NETWORK)]
    pub(crate) dqlite_addr: Option<Address>,

    /// Address that is advertised to dqlite clients, spelled as in their configuration. Default:
    /// --dqlite-addr
    #[arg(long, env = "SQLREP_DQLITE_ADV_ADDR", value_name = "HOST:PORT", help_heading = NETWORK)]
    pub(crate) dqlite_adv_addr: Option<Address>,

    /// Origin whose web pages may call this node from a browser (CORS), or * for all. Default:
    /// none; cross-origin requests get 403
    #[arg(long, env = "SQLREP_HTTP_ALLOW_ORIGIN", value_name = "ORIGIN", help_heading = NETWORK)]
    pub(crate) http_allow_origin: Option<String>,

    /// Public host names under which clients may call a node without authentication, separated by
    /// commas, or * for all. Default: only IP addresses, private names and the node's own names
    #[arg(long, env = "SQLREP_HTTP_ALLOW_HOST", value_name = "NAME,…", value_delimiter = ',',
          help_heading = NETWORK)]
    pub(crate) http_allow_host: Vec<String>,

    /// Give anyone full access through the ports that don't authenticate, even on a network address
    /// or on a node with a mount. Default: false
    #[arg(long, env = "SQLREP_ALLOW_UNAUTHENTICATED", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = TLS)]
    pub(crate) allow_unauthenticated: Option<bool>,

    /// JSON file with users and their permissions, in rqlite's format. It is reloaded when it
    /// changes. Default: none; every client has all permissions
    #[arg(long, env = "SQLREP_AUTH", value_name = "FILE", help_heading = TLS)]
    pub(crate) auth: Option<PathBuf>,

    /// File with the Ed25519 public keys that verify the JWTs of libSQL's drivers, as PEM or
    /// URL-safe base64. It is reloaded when it changes. Default: none; JWTs aren't verified
    #[arg(long, env = "SQLREP_AUTH_JWT_KEY_FILE", value_name = "FILE", help_heading = TLS)]
    pub(crate) auth_jwt_key_file: Option<PathBuf>,

    /// PEM certificate chain for the HTTP API. Enables HTTPS. The file is reloaded when it changes.
    /// Default: none; plain HTTP
    #[arg(long, env = "SQLREP_HTTP_CERT", value_name = "FILE", help_heading = TLS)]
    pub(crate) http_cert: Option<PathBuf>,

    /// Unencrypted private key for --http-cert. Default: none
    #[arg(long, env = "SQLREP_HTTP_KEY", value_name = "FILE", help_heading = TLS)]
    pub(crate) http_key: Option<PathBuf>,

    /// CA certificates with which client certificates are verified. Default: none
    #[arg(long, env = "SQLREP_HTTP_CA_CERT", value_name = "FILE", help_heading = TLS)]
    pub(crate) http_ca_cert: Option<PathBuf>,

    /// Require a client certificate (mutual TLS). Default: false
    #[arg(long, env = "SQLREP_HTTP_VERIFY_CLIENT", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = TLS)]
    pub(crate) http_verify_client: Option<bool>,

    /// Require a client certificate with this common name. Default: any name
    #[arg(long, env = "SQLREP_HTTP_VERIFY_COMMON_NAME", value_name = "NAME", help_heading = TLS)]
    pub(crate) http_verify_common_name: Option<String>,

    /// PEM certificate that this node presents to other nodes. Enables TLS between nodes. All nodes
    /// may share one certificate. Default: none
    #[arg(long, env = "SQLREP_NODE_CERT", value_name = "FILE", help_heading = TLS)]
    pub(crate) node_cert: Option<PathBuf>,

    /// Unencrypted private key for --node-cert. Default: none
    #[arg(long, env = "SQLREP_NODE_KEY", value_name = "FILE", help_heading = TLS)]
    pub(crate) node_key: Option<PathBuf>,

    /// File with a secret of at least 16 characters that all nodes share. Enables TLS between nodes
    /// without certificates. Default: none
    #[arg(long, env = "SQLREP_NODE_SECRET", value_name = "FILE", help_heading = TLS)]
    pub(crate) node_secret: Option<PathBuf>,

    /// CA certificates with which the certificates of other nodes are verified. Default: the
    /// system's CAs for outgoing connections; incoming connections must present the same
    /// certificate as this node
    #[arg(long, env = "SQLREP_NODE_CA_CERT", value_name = "FILE", help_heading = TLS)]
    pub(crate) node_ca_cert: Option<PathBuf>,

    /// Accept any certificate from other nodes. This is insecure, because anyone can then pose as a
    /// node. Default: false
    #[arg(long, env = "SQLREP_NODE_NO_VERIFY", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = TLS)]
    pub(crate) node_no_verify: Option<bool>,

    /// Require a trusted certificate from nodes that connect to this node. Default: true, unless
    /// --node-no-verify is set
    #[arg(long, env = "SQLREP_NODE_VERIFY_CLIENT", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = TLS)]
    pub(crate) node_verify_client: Option<bool>,

    /// Name that must appear in the certificate of a node that this node connects to. Default: the
    /// host name of that node's address
    #[arg(long, env = "SQLREP_NODE_VERIFY_SERVER_NAME", value_name = "NAME", help_heading = TLS)]
    pub(crate) node_verify_server_name: Option<String>,

    /// Common name that must appear in the certificate of a node that connects to this node.
    /// Default: any name
    #[arg(long, env = "SQLREP_NODE_VERIFY_COMMON_NAME", value_name = "NAME", help_heading = TLS)]
    pub(crate) node_verify_common_name: Option<String>,

    /// Also allow connections without TLS, from clients and between nodes. Use this while you
    /// migrate a cluster to TLS. Default: false
    #[arg(long, env = "SQLREP_TLS_OPTIONAL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = TLS)]
    pub(crate) tls_optional: Option<bool>,

    /// User from the --auth file as whom this node joins a cluster whose nodes have no
    /// certificates. The user needs the permission join, or join-read-only for a read replica.
    /// Default: none
    #[arg(long, env = "SQLREP_JOIN_AS", value_name = "NAME", help_heading = TLS)]
    pub(crate) join_as: Option<String>,

    /// Raft addresses of the nodes to join, separated by commas. The list may include this node,
    /// and a host name may resolve to several nodes. A name such as _sqlrep._tcp.example.com is
    /// looked up as DNS SRV records, which include the ports. Default: none; the node forms a
    /// single-node cluster
    #[arg(long, env = "SQLREP_JOIN", value_name = "HOST:PORT,…", value_delimiter = ',',
          help_heading = MEMBERSHIP)]
    pub(crate) join: Vec<JoinTarget>,

    /// Form a new cluster of this number of nodes once all nodes in --join are reachable and empty.
    /// Default: none; a node with --join only joins an existing cluster
    #[arg(long, env = "SQLREP_BOOTSTRAP_EXPECT", value_name = "NODES", help_heading = MEMBERSHIP)]
    pub(crate) bootstrap_expect: Option<u32>,

    /// Exit if the node hasn't formed or joined a cluster within this time. Default: no timeout
    #[arg(long, env = "SQLREP_BOOTSTRAP_EXPECT_TIMEOUT", value_name = "DURATION",
          help_heading = MEMBERSHIP)]
    pub(crate) bootstrap_expect_timeout: Option<Period>,

    /// Discover the nodes to join through DNS, as rqlite does. The lookup is repeated for every
    /// attempt. Default: none; only --join is used
    #[arg(long, env = "SQLREP_DISCO_MODE", help_heading = MEMBERSHIP)]
    pub(crate) disco_mode: Option<DiscoMode>,

    /// Configuration of --disco-mode, as JSON or as the path of a JSON file. $NAME is replaced with
    /// the environment variable. Default: {"name":"rqlite"} with the port of --raft-addr for dns,
    /// and {"name":"rqlite","service":"rqlite"} for dns-srv
    #[arg(long, env = "SQLREP_DISCO_CONFIG", value_name = "JSON", help_heading = MEMBERSHIP)]
    pub(crate) disco_config: Option<String>,

    /// Time that a node with an empty data directory waits to be contacted by its former cluster
    /// before it forms a new single-node cluster. 0s disables the wait. Default: 1.5s
    #[arg(long, env = "SQLREP_REJOIN_WAIT", value_name = "DURATION", help_heading = MEMBERSHIP)]
    pub(crate) rejoin_wait: Option<Period>,

    /// With an empty data directory, wait to be contacted by the cluster instead of forming one.
    /// --bootstrap-expect and --restore-from override this. Default: false
    #[arg(long, env = "SQLREP_JOIN_ONLY", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = MEMBERSHIP)]
    pub(crate) join_only: Option<bool>,

    /// Join as a read replica, which doesn't vote and so adds no fault tolerance. Default: false
    #[arg(long, env = "SQLREP_NON_VOTER", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = MEMBERSHIP)]
    pub(crate) non_voter: Option<bool>,

    /// Remove a voter from the cluster after it has been unreachable for this time. Default: never,
    /// because only an operator can know whether the node will return
    #[arg(long, env = "SQLREP_REAP_NODE_TIMEOUT", value_name = "DURATION",
          help_heading = MEMBERSHIP)]
    pub(crate) reap_node_timeout: Option<Period>,

    /// Remove a read replica from the cluster after it has been unreachable for this time. Default:
    /// never
    #[arg(long, env = "SQLREP_REAP_READ_ONLY_NODE_TIMEOUT", value_name = "DURATION",
          help_heading = MEMBERSHIP)]
    pub(crate) reap_read_only_node_timeout: Option<Period>,

    /// On a graceful shutdown, leave the cluster and empty the data directory. The next start joins
    /// as a new member. Default: false; a stopped node remains a member
    #[arg(long, env = "SQLREP_LEAVE_ON_STOP", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = MEMBERSHIP)]
    pub(crate) leave_on_stop: Option<bool>,

    /// Heartbeat and election timeouts, which determine the failover time. Default: standard, which
    /// tolerates a busy disk without spurious elections
    #[arg(long, env = "SQLREP_PROFILE", help_heading = MEMBERSHIP)]
    pub(crate) profile: Option<Profile>,

    /// Preference for being the leader. The leadership moves to a voter with a higher value once
    /// that voter has been healthy for 10 s. Default: 0
    #[arg(long, env = "SQLREP_LEADER_PRIORITY", value_name = "N", allow_negative_numbers = true,
          help_heading = MEMBERSHIP)]
    pub(crate) leader_priority: Option<i32>,

    /// Rack or zone of this node. With the cluster setting voters, the leader spreads the votes
    /// over these names. Default: none
    #[arg(long, env = "SQLREP_FAILURE_DOMAIN", value_name = "NAME", help_heading = MEMBERSHIP)]
    pub(crate) failure_domain: Option<String>,

    /// Destination of the cluster's continuous backup, as a URL such as s3://bucket/app. Use the
    /// same value on all nodes. Default: none
    #[arg(long, env = "SQLREP_BACKUP", value_name = "URL", help_heading = BACKUP)]
    pub(crate) backup: Option<String>,

    /// Time for which changes are batched before they are uploaded, at most 1h. The first change
    /// after an idle period is uploaded immediately. Default: 1s
    #[arg(long, env = "SQLREP_BACKUP_INTERVAL", value_name = "DURATION", help_heading = BACKUP)]
    pub(crate) backup_interval: Option<Delay>,

    /// Interval between full snapshots in the continuous backup. Default: 24h
    #[arg(long, env = "SQLREP_BACKUP_SNAPSHOT_INTERVAL", value_name = "DURATION",
          help_heading = BACKUP)]
    pub(crate) backup_snapshot_interval: Option<Period>,

    /// How far back point-in-time recovery is possible. 0s keeps everything. This is the cluster
    /// setting backup_retention, which the flag can lengthen, and only `sqlrep settings` shortens.
    /// Default: 24h
    #[arg(long, env = "SQLREP_BACKUP_RETENTION", value_name = "DURATION", help_heading = BACKUP)]
    pub(crate) backup_retention: Option<Period>,

    /// Interval at which the backup is verified by restoring its newest state and comparing that
    /// with the cluster. 0s disables verification. Default: 24h
    #[arg(long, env = "SQLREP_BACKUP_PROOF_INTERVAL", value_name = "DURATION",
          help_heading = BACKUP)]
    pub(crate) backup_proof_interval: Option<Period>,

    /// Identity file from age-keygen. Its first identity encrypts --backup and --auto-backup, and
    /// all of them decrypt backups. Use the same file on all nodes. It is reloaded when it changes.
    /// Default: no encryption
    #[arg(long, env = "SQLREP_BACKUP_KEY", value_name = "FILE", help_heading = BACKUP)]
    pub(crate) backup_key: Option<PathBuf>,

    /// Allow this cluster to replace the backup of another owner at the destination of --backup or
    /// --auto-backup. OWNER is the cluster ID, `external` or `unknown`, as shown in the error.
    /// Default: none
    #[arg(long, env = "SQLREP_BACKUP_TAKEOVER", value_name = "OWNER,…", value_delimiter = ',',
          help_heading = BACKUP)]
    pub(crate) backup_takeover: Vec<String>,

    /// Configuration file for automatic backups, in rqlite's format. The leader periodically
    /// uploads the whole database. Default: none
    #[arg(long, env = "SQLREP_AUTO_BACKUP", value_name = "FILE", help_heading = BACKUP)]
    pub(crate) auto_backup: Option<PathBuf>,

    /// Initialize a new cluster from this SQLite file or SQL script. Ignored once the cluster has
    /// its initial data. May be repeated with the FILE of each --mount-database, which then moves
    /// into its named database. Default: none; the database starts empty
    #[arg(long, env = "SQLREP_INIT_FROM", value_name = "FILE", help_heading = BACKUP)]
    #[serde(deserialize_with = "super::mount_values::one_or_several")]
    pub(crate) init_from: Vec<PathBuf>,

    /// Initialize a new cluster from this continuous backup. Ignored once the cluster has its
    /// initial data. Default: none
    #[arg(long, env = "SQLREP_RESTORE_FROM", value_name = "URL",
          conflicts_with_all = ["init_from", "auto_restore"], help_heading = BACKUP)]
    pub(crate) restore_from: Option<String>,

    /// Let --restore-from accept lost files: a database gets its last intact state, or is omitted.
    /// Default: false; the restore fails and lists those databases
    #[arg(long, env = "SQLREP_RESTORE_INCOMPLETE", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = BACKUP)]
    pub(crate) restore_incomplete: Option<bool>,

    /// Restore only the databases of --restore-from, without its settings and users. Default: false
    #[arg(long, env = "SQLREP_RESTORE_DATA_ONLY", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = BACKUP)]
    pub(crate) restore_data_only: Option<bool>,

    /// Configuration file for automatic restore, in rqlite's format. A new cluster is initialized
    /// from the backup that the file names. Default: none
    #[arg(long, env = "SQLREP_AUTO_RESTORE", value_name = "FILE", conflicts_with = "init_from",
          help_heading = BACKUP)]
    pub(crate) auto_restore: Option<PathBuf>,

    /// Total memory that this node may use, such as 256MiB; at least 128MiB. All other memory
    /// limits are derived from it, including the maximum request size. Default: limits that add up
    /// to 488MiB, with requests of up to 192MiB; in addition, SQLite may use 1GiB for queries and
    /// 1GiB for a write
    #[arg(long, env = "SQLREP_MEMORY", value_name = "SIZE", help_heading = STORAGE)]
    pub(crate) memory: Option<Memory>,

    /// Memory for pages that have changed since the last checkpoint. Default: 128MiB, enough for a
    /// few seconds of heavy writing; with --memory, 5/32 of what remains after 96MiB of overhead
    #[arg(long, env = "SQLREP_VERSION_MEMORY", value_name = "SIZE", help_heading = STORAGE)]
    pub(crate) version_memory: Option<Size>,

    /// Memory for one transaction, including its journal and sorts. The excess spills to scratch
    /// files. Default: 32MiB, which few transactions exceed; with --memory, 1/16 of what remains
    /// after 96MiB of overhead
    #[arg(long, env = "SQLREP_TRANSACTION_MEMORY", value_name = "SIZE", help_heading = STORAGE)]
    pub(crate) transaction_memory: Option<Size>,

    /// Maximum disk space for old page versions that readers still need after a checkpoint. It
    /// limits how long a backup can run under write load. Default: 4GiB
    #[arg(long, env = "SQLREP_SPILL_LIMIT", value_name = "SIZE", help_heading = STORAGE)]
    pub(crate) spill_limit: Option<Size>,

    /// Number of applied entries that are kept in the Raft log for lagging nodes. A node that needs
    /// older entries receives a snapshot. Default: 100000, enough for minutes of writing
    #[arg(long, env = "SQLREP_LOG_RETENTION_ENTRIES", value_name = "ENTRIES",
          help_heading = STORAGE)]
    pub(crate) log_retention_entries: Option<u64>,

    /// Maximum total size of the entries that --log-retention-entries keeps. Default: 64MiB, about
    /// the cost of a snapshot of a small database
    #[arg(long, env = "SQLREP_LOG_RETENTION_BYTES", value_name = "SIZE", help_heading = STORAGE)]
    pub(crate) log_retention_bytes: Option<Size>,

    /// Maximum size of the Raft log that is kept for a node that is slow or is receiving a
    /// snapshot. A node that lags further receives a new snapshot. Must be at least
    /// --log-retention-bytes. Default: 1GiB, enough for minutes of writing
    #[arg(long, env = "SQLREP_LOG_RETENTION_MAX", value_name = "SIZE", help_heading = STORAGE)]
    pub(crate) log_retention_max: Option<Size>,

    /// Size of one segment file of the Raft log, from 4KiB to 1GiB. Segments are filled with zeros
    /// when they are created, so smaller ones make a new node start faster. Default: 64MiB
    #[arg(long, env = "SQLREP_LOG_SEGMENT_SIZE", value_name = "SIZE", help_heading = STORAGE)]
    pub(crate) log_segment_size: Option<Size>,

    /// Make every fsync take at least this time, at most 1h. Use it to test on a fast disk how a
    /// cluster behaves on a slow one. Default: no added delay
    #[arg(long, env = "SQLREP_SYNC_FLOOR", value_name = "DURATION", help_heading = STORAGE)]
    pub(crate) sync_floor: Option<Delay>,

    /// Maximum number of concurrent client connections, each of which needs a file descriptor.
    /// Further connections get 503 immediately. Default: 4096
    #[arg(long, env = "SQLREP_CONNECTIONS", value_name = "CONNECTIONS", help_heading = LIMITS)]
    pub(crate) connections: Option<usize>,

    /// Maximum number of concurrent connections from one IP address. Further connections get 503
    /// immediately. Default: three quarters of --connections, so that other clients can still
    /// connect; no separate limit for clients on the same host
    #[arg(long, env = "SQLREP_CLIENT_CONNECTIONS", value_name = "CONNECTIONS",
          help_heading = LIMITS)]
    pub(crate) client_connections: Option<usize>,

    /// Rate limit for one IP address, in requests per second. Further requests get 429. Default:
    /// unlimited
    #[arg(long, env = "SQLREP_CLIENT_REQUESTS", value_name = "REQUESTS", help_heading = LIMITS)]
    pub(crate) client_requests: Option<u32>,

    /// Maximum total size of the requests in flight from one IP address. Further requests get 429.
    /// Default: the limit for all clients together, which is 192MiB or is derived from --memory
    #[arg(long, env = "SQLREP_CLIENT_BYTES", value_name = "SIZE", help_heading = LIMITS)]
    pub(crate) client_bytes: Option<Size<usize>>,

    /// Number of SQLite connections that run queries concurrently. Default: 4, about one per core
    /// of a small machine
    #[arg(long, env = "SQLREP_READERS", value_name = "CONNECTIONS", help_heading = LIMITS)]
    pub(crate) readers: Option<usize>,

    /// Maximum number of queries that wait for one of the --readers. Further queries get 429
    /// immediately. Default: 4096, one for each client connection
    #[arg(long, env = "SQLREP_READ_QUEUE", value_name = "QUERIES", help_heading = LIMITS)]
    pub(crate) read_queue: Option<usize>,

    /// Maximum number of writes that wait on the leader to be proposed. Further writes get 429
    /// immediately. Default: 16384, about one second of writing on a fast disk
    #[arg(long, env = "SQLREP_QUEUE", value_name = "WRITES", help_heading = LIMITS)]
    pub(crate) queue: Option<usize>,

    /// Timeout for a write that has no `timeout` parameter. Default: 30s
    #[arg(long, env = "SQLREP_WRITE_TIMEOUT", value_name = "DURATION", help_heading = LIMITS)]
    pub(crate) write_timeout: Option<Period>,

    /// Maximum number of queued writes (requests with the `queue` parameter) that this node
    /// buffers. Further requests wait. Default: 1024, as in rqlite
    #[arg(long, env = "SQLREP_WRITE_QUEUE_CAPACITY", value_name = "REQUESTS",
          help_heading = LIMITS)]
    pub(crate) write_queue_capacity: Option<usize>,

    /// Maximum number of queued writes in one batch. Default: 128
    #[arg(long, env = "SQLREP_WRITE_QUEUE_BATCH_SIZE", value_name = "REQUESTS",
          help_heading = LIMITS)]
    pub(crate) write_queue_batch_size: Option<usize>,

    /// Time that an incomplete batch waits for more queued writes, at most 1h. Default: 50ms
    #[arg(long, env = "SQLREP_WRITE_QUEUE_TIMEOUT", value_name = "DURATION", help_heading = LIMITS)]
    pub(crate) write_queue_timeout: Option<Delay>,

    /// Run each queued write as a transaction, as if it had the `transaction` parameter. Default:
    /// false
    #[arg(long, env = "SQLREP_WRITE_QUEUE_TX", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = LIMITS)]
    pub(crate) write_queue_tx: Option<bool>,

    /// Size of a database page, a power of two from 512 to 65536 bytes. Default: 4096, as in SQLite
    #[arg(long, env = "SQLREP_PAGE_SIZE", value_name = "SIZE", help_heading = CLUSTER)]
    pub(crate) page_size: Option<Size<u32>>,

    /// Enforce foreign key constraints for all clients. Default: false, as in SQLite and rqlite
    #[arg(long, env = "SQLREP_FOREIGN_KEYS", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = CLUSTER)]
    pub(crate) foreign_keys: Option<bool>,

    /// Enforce foreign key constraints on the connections of libSQL's drivers, even without
    /// --foreign-keys. Default: true, as in libSQL; false in a cluster formed by an earlier release
    #[arg(long, env = "SQLREP_DRIVER_FOREIGN_KEYS", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = CLUSTER)]
    pub(crate) driver_foreign_keys: Option<bool>,

    /// Make a driver's transaction that begins with a write wait for its turn, instead of failing
    /// at COMMIT on a conflict. Default: true
    #[arg(long, env = "SQLREP_WRITERS_WAIT", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = CLUSTER)]
    pub(crate) writers_wait: Option<bool>,

    /// Start the next transaction as soon as the previous commit is proposed. It may then read
    /// rows that are lost with the leader, in which case it can't commit. Default: false
    #[arg(long, env = "SQLREP_PIPELINED_TRANSACTIONS", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = CLUSTER)]
    pub(crate) pipelined_transactions: Option<bool>,

    /// Maximum size of a write request, including SQL text and parameters. Each node holds a few
    /// copies of a request in memory. Default: 128MiB, so that a value of 64 MB also fits as a
    /// literal
    #[arg(long, env = "SQLREP_REQUEST_LIMIT", value_name = "SIZE", help_heading = CLUSTER)]
    pub(crate) request_limit: Option<Size>,

    /// Maximum number of steps of SQLite's virtual machine for one write request. The limit counts
    /// steps, not time, so that all nodes reach it at the same point. Default: 500000000, which
    /// takes several seconds
    #[arg(long, env = "SQLREP_STEP_BUDGET", value_name = "STEPS", help_heading = CLUSTER)]
    pub(crate) step_budget: Option<u64>,

    /// Maximum number of distinct pages that a transaction may change. Default: 524288, which is
    /// 2GiB with the default page size; fewer with larger pages
    #[arg(long, env = "SQLREP_TRANSACTION_LIMIT", value_name = "PAGES", help_heading = CLUSTER)]
    pub(crate) transaction_limit: Option<u32>,

    /// Minimum number of log entries for which an idempotency key is kept. A retry within this
    /// window gets the original response. If the keys don't fit, the setting key_expiry_by_age
    /// keeps them for as little as five minutes. Default: 1000000, enough for hours of individual
    /// writes
    #[arg(long, env = "SQLREP_KEY_RETENTION_ENTRIES", value_name = "ENTRIES",
          help_heading = CLUSTER)]
    pub(crate) key_retention_entries: Option<u64>,

    /// Keep idempotency keys for longer than --key-retention-entries while all keys and their
    /// responses fit in this size. Every node holds them in memory, and writes them at each
    /// checkpoint that finds new keys. Default: 64MiB
    #[arg(long, env = "SQLREP_KEY_TABLE_BYTES", value_name = "SIZE", help_heading = CLUSTER)]
    pub(crate) key_table_bytes: Option<Size>,

    /// Time zone of 'localtime' in SQL on all nodes: UTC, or a POSIX TZ rule such as
    /// CET-1CEST,M3.5.0,M10.5.0/3. Default: the zone of the machine that forms the cluster
    #[arg(long, env = "SQLREP_LOCAL_TIME", value_name = "RULE", help_heading = CLUSTER)]
    pub(crate) local_time: Option<String>,

    /// Set a cluster setting, such as one of SQLite's limits, by its name in /status. VALUE is a
    /// number, a size, true or false. May be repeated. Default: SQLite's limits, lowered where a
    /// client could exhaust a node's resources
    #[arg(long, env = "SQLREP_SETTING", value_name = "NAME=VALUE", value_delimiter = ',',
          help_heading = CLUSTER)]
    pub(crate) setting: Vec<Setting>,

    /// Allow named databases next to the default one. This is a cluster setting, and can't be
    /// turned off again. Default: false
    #[arg(long, env = "SQLREP_DATABASES", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = CLUSTER)]
    pub(crate) databases: Option<bool>,

    /// Let the host name NAME.DOMAIN of an HTTP request select the database NAME, as libSQL's
    /// server does. Default: the host name selects no database
    #[arg(long, env = "SQLREP_DATABASE_DOMAIN", value_name = "DOMAIN", help_heading = CLUSTER)]
    pub(crate) database_domain: Option<String>,

    /// Record every committed change in the change feed. This is a cluster setting. Default: false;
    /// true with --cdc-config
    #[arg(long, env = "SQLREP_CHANGE_FEED", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = CHANGES)]
    pub(crate) change_feed: Option<bool>,

    /// Disk space for the change feed's events on this node. Beyond it the oldest events are
    /// deleted, and a consumer that still needs them receives a gap. Default: 256MiB
    #[arg(long, env = "SQLREP_CHANGE_FEED_SIZE", value_name = "SIZE", help_heading = CHANGES)]
    pub(crate) change_feed_size: Option<Size>,

    /// Send the change feed to a webhook in rqlite's format: a URL, stdout, or the path of a JSON
    /// file. Only the leader sends, so every voter needs this setting. Default: none
    #[arg(long, env = "SQLREP_CDC_CONFIG", value_name = "TARGET", help_heading = CHANGES)]
    pub(crate) cdc_config: Option<String>,

    /// Log level (error, warn, info, debug or trace), or a filter such as warn,sqlrep_core=debug.
    /// Default: info
    #[arg(long, env = "SQLREP_LOG_LEVEL", value_name = "LEVEL", help_heading = TELEMETRY)]
    pub(crate) log_level: Option<String>,

    /// Format of the log. Default: text
    #[arg(long, env = "SQLREP_LOG_FORMAT", help_heading = TELEMETRY)]
    pub(crate) log_format: Option<LogFormat>,

    /// Log each request whose statements run for this time, without their literals and parameters.
    /// 0s disables that log. Default: 1s
    #[arg(long, env = "SQLREP_SLOW_QUERY_TIME", value_name = "DURATION", help_heading = TELEMETRY)]
    pub(crate) slow_query_time: Option<Period>,

    /// OpenTelemetry collector to which the metrics of /metrics are exported over gRPC, as
    /// HOST:PORT or a URL. Default: none
    #[arg(long, env = "SQLREP_OTLP_ENDPOINT", value_name = "ADDRESS", help_heading = TELEMETRY)]
    pub(crate) otlp_endpoint: Option<String>,

    /// Interval between metrics exports. Default: 30s
    #[arg(long, env = "SQLREP_OTLP_INTERVAL", value_name = "DURATION", help_heading = TELEMETRY)]
    pub(crate) otlp_interval: Option<Period>,

    /// Connect to the collector without TLS. Default: false
    #[arg(long, env = "SQLREP_OTLP_INSECURE", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = TELEMETRY)]
    pub(crate) otlp_insecure: Option<bool>,

    /// Accept any certificate from the collector. Default: false
    #[arg(long, env = "SQLREP_OTLP_NO_VERIFY", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", help_heading = TELEMETRY)]
    pub(crate) otlp_no_verify: Option<bool>,

    /// CA certificates with which the collector's certificate is verified, or that certificate
    /// itself. Default: the system's CAs
    #[arg(long, env = "SQLREP_OTLP_CA_CERT", value_name = "FILE", help_heading = TELEMETRY)]
    pub(crate) otlp_ca_cert: Option<PathBuf>,

    /// Client certificate that is presented to the collector. Default: none
    #[arg(long, env = "SQLREP_OTLP_CERT", value_name = "FILE", help_heading = TELEMETRY)]
    pub(crate) otlp_cert: Option<PathBuf>,

    /// Private key for --otlp-cert. Default: none
    #[arg(long, env = "SQLREP_OTLP_KEY", value_name = "FILE", help_heading = TELEMETRY)]
    pub(crate) otlp_key: Option<PathBuf>,
}
