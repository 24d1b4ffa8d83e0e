//! What can be set for a node. One type for flags, environment and file, so that the three can't drift apart.

use super::discovery::DiscoMode;
use super::memory::Memory;
use crate::address::{Address, Meeting};
use crate::logging::LogFormat;
use crate::span::{Period, Span};
use crate::text::from_text;
use clap::{Args, ValueEnum};
use serde::Deserialize;
use sqlrep_core::NodeId;
use std::path::PathBuf;

/// What is replicated: a property of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    /// The log carries SQL, every node executes it
    Statement,
    /// The log carries changed pages, the leader executes
    Page,
}

impl Mode {
    /// The same, as a node is told.
    pub(crate) fn of_node(self) -> sqlrep_node::Mode {
        match self {
            Self::Statement => sqlrep_node::Mode::Statement,
            Self::Page => sqlrep_node::Mode::Page,
        }
    }
}

/// Heartbeat and election times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Profile {
    /// Machines that share a disk or network with others: writes go on about 1.5 s after a leader is lost
    #[default]
    Standard,
    /// Quiet machines with fast disks: within 0.5 s
    Fast,
    /// Up to 150 ms for a round trip between the nodes, or 200 ms for a sync of the disk: within 4 s
    Wide,
}

/// Settings of a node. Each may also stand in the environment as SQLREP_<NAME> and in the file under its flag's name;
/// a flag wins over the environment, the environment over the file.
#[derive(Args, Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct NodeArguments {
    /// File with these settings, in TOML, each under its flag's name. Default: none
    #[arg(long, env = "SQLREP_CONFIG", value_name = "FILE")]
    #[serde(skip)]
    pub(crate) config: Option<PathBuf>,

    /// What is replicated, SQL or pages; all nodes have the same. Default: what the data directory holds, so it is needed at
    /// the first start only
    #[arg(long, env = "SQLREP_MODE")]
    pub(crate) mode: Option<Mode>,

    /// This node's number in the cluster, 0 to 9223372036854775807, or a name; it stays when the disk is replaced. Default: what the data directory holds, else drawn at random; one of your own is easier to recognize
    #[arg(long, env = "SQLREP_NODE_ID", value_name = "ID", value_parser = node_id)]
    #[serde(deserialize_with = "file_node_id")]
    pub(crate) node_id: Option<NodeId>,

    /// Folder for this node's data, made if missing. No default: where data lies is yours to say
    #[arg(long, env = "SQLREP_DATA_DIR", value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// Address to listen on for clients. Default: 127.0.0.1:4001, the loopback because there is no TLS by default
    #[arg(long, env = "SQLREP_HTTP_ADDR", value_name = "HOST:PORT")]
    pub(crate) http_addr: Option<Address>,

    /// Address under which clients reach this node. Default: --http-addr; differs behind NAT or for 0.0.0.0
    #[arg(long, env = "SQLREP_HTTP_ADV_ADDR", value_name = "HOST:PORT")]
    pub(crate) http_adv_addr: Option<Address>,

    /// Address to listen on for dqlite's clients. Default: none, they aren't served
    #[arg(long, env = "SQLREP_DQLITE_ADDR", value_name = "HOST:PORT")]
    pub(crate) dqlite_addr: Option<Address>,

    /// Address under which dqlite's clients reach this node, as they write it. Default: --dqlite-addr
    #[arg(long, env = "SQLREP_DQLITE_ADV_ADDR", value_name = "HOST:PORT")]
    pub(crate) dqlite_adv_addr: Option<Address>,

    /// Origin whose pages may call this node from a browser, * for all. Default: none, other origins get 403
    #[arg(long, env = "SQLREP_HTTP_ALLOW_ORIGIN", value_name = "ORIGIN")]
    pub(crate) http_allow_origin: Option<String>,

    /// Further host names under which browsers may call a node on a loopback address without --auth,
    /// separated by commas; * for all. Default: none, only localhost, IP addresses and the node's own names
    #[arg(
        long,
        env = "SQLREP_HTTP_ALLOW_HOST",
        value_name = "NAME,…",
        value_delimiter = ','
    )]
    pub(crate) http_allow_host: Vec<String>,

    /// Certificate for clients, in PEM, with what signs it behind it: turns HTTPS on. Read again when it changes. Default: none, HTTP
    #[arg(long, env = "SQLREP_HTTP_CERT", value_name = "FILE")]
    pub(crate) http_cert: Option<PathBuf>,

    /// Its key, without a passphrase. Default: none
    #[arg(long, env = "SQLREP_HTTP_KEY", value_name = "FILE")]
    pub(crate) http_key: Option<PathBuf>,

    /// Authorities that sign the certificates of clients. Default: none
    #[arg(long, env = "SQLREP_HTTP_CA_CERT", value_name = "FILE")]
    pub(crate) http_ca_cert: Option<PathBuf>,

    /// Serve clients with a certificate alone. Default: false
    #[arg(long, env = "SQLREP_HTTP_VERIFY_CLIENT", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) http_verify_client: Option<bool>,

    /// And with this common name in it. Default: any
    #[arg(long, env = "SQLREP_HTTP_VERIFY_COMMON_NAME", value_name = "NAME")]
    pub(crate) http_verify_common_name: Option<String>,

    /// Users and what each may do, as rqlite's file has it. Read again when it changes. Default: none, everybody may do everything
    #[arg(long, env = "SQLREP_AUTH", value_name = "FILE")]
    pub(crate) auth: Option<PathBuf>,

    /// Address to listen on for the other nodes. Default: 127.0.0.1:4002, the loopback because there is no TLS by default
    #[arg(long, env = "SQLREP_RAFT_ADDR", value_name = "HOST:PORT")]
    pub(crate) raft_addr: Option<Address>,

    /// Address under which the other nodes reach this one. Default: --raft-addr; differs behind NAT or for 0.0.0.0
    #[arg(long, env = "SQLREP_RAFT_ADV_ADDR", value_name = "HOST:PORT")]
    pub(crate) raft_adv_addr: Option<Address>,

    /// Certificate of this node for the others: turns TLS between nodes on. One that all nodes have will do. Default: none
    #[arg(long, env = "SQLREP_NODE_CERT", value_name = "FILE")]
    pub(crate) node_cert: Option<PathBuf>,

    /// Its key, without a passphrase. Default: none
    #[arg(long, env = "SQLREP_NODE_KEY", value_name = "FILE")]
    pub(crate) node_key: Option<PathBuf>,

    /// File with a secret that all nodes have, 16 characters at least: TLS between nodes without certificates. Default: none
    #[arg(long, env = "SQLREP_NODE_SECRET", value_name = "FILE")]
    pub(crate) node_secret: Option<PathBuf>,

    /// Authorities that sign the certificates of the other nodes. Default: those that the machine trusts for nodes that are called; who calls
    /// has this node's own certificate
    #[arg(long, env = "SQLREP_NODE_CA_CERT", value_name = "FILE")]
    pub(crate) node_ca_cert: Option<PathBuf>,

    /// Take any certificate of other nodes. Default: false, or anybody could be one
    #[arg(long, env = "SQLREP_NODE_NO_VERIFY", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) node_no_verify: Option<bool>,

    /// Serve nodes with a trusted certificate alone. Default: true, unless --node-no-verify
    #[arg(long, env = "SQLREP_NODE_VERIFY_CLIENT", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) node_verify_client: Option<bool>,

    /// Name in the certificates of called nodes. Default: the host that is called
    #[arg(long, env = "SQLREP_NODE_VERIFY_SERVER_NAME", value_name = "NAME")]
    pub(crate) node_verify_server_name: Option<String>,

    /// Common name in the certificates of nodes that call. Default: any
    #[arg(long, env = "SQLREP_NODE_VERIFY_COMMON_NAME", value_name = "NAME")]
    pub(crate) node_verify_common_name: Option<String>,

    /// Serve and call those without TLS too, while a cluster and its clients are switched over. Default: false
    #[arg(long, env = "SQLREP_TLS_OPTIONAL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) tls_optional: Option<bool>,

    /// Raft addresses of the nodes to join, separated by commas; this node's own may be among them, and a name may lead to
    /// several. A name such as _sqlrep._tcp.example.com is looked up as a service, whose records tell the ports. Default: none, a node on
    /// its own
    #[arg(
        long,
        env = "SQLREP_JOIN",
        value_name = "HOST:PORT,…",
        value_delimiter = ','
    )]
    pub(crate) join: Vec<Meeting>,

    /// User of the file of --auth as whom this node joins, where nodes have no certificates. It takes the permission join, or join-read-only
    /// for a read replica. Default: none
    #[arg(long, env = "SQLREP_JOIN_AS", value_name = "NAME")]
    pub(crate) join_as: Option<String>,

    /// Find the nodes to join as rqlite does, looked up at each try. Default: none, --join names them
    #[arg(long, env = "SQLREP_DISCO_MODE")]
    pub(crate) disco_mode: Option<DiscoMode>,

    /// Where to look: JSON, or a file with it. Default: {"name":"rqlite","port":4002}, and for dns-srv {"name":"rqlite","service":"rqlite"}
    #[arg(long, env = "SQLREP_DISCO_CONFIG", value_name = "JSON")]
    pub(crate) disco_config: Option<String>,

    /// Form a new cluster of this many nodes once all of --join are there and empty. Default: none, so that a node
    /// that lost its disk never forms a second cluster by itself
    #[arg(long, env = "SQLREP_BOOTSTRAP_EXPECT", value_name = "NODES")]
    pub(crate) bootstrap_expect: Option<u32>,

    /// End if the cluster isn't formed or joined after so long, in s, m or h. Default: never, a node tries as long as it takes
    #[arg(long, env = "SQLREP_BOOTSTRAP_EXPECT_TIMEOUT", value_name = "TIME")]
    pub(crate) bootstrap_expect_timeout: Option<Period>,

    /// How long a node with an empty data directory waits for calls from its former cluster before it forms a new cluster by itself; 0s disables the wait. Default: 1500ms
    #[arg(long, env = "SQLREP_REJOIN_WAIT", value_name = "TIME")]
    pub(crate) rejoin_wait: Option<Period>,

    /// Join as a read replica, without a vote. Default: false, since votes are what survives a lost machine
    #[arg(long, env = "SQLREP_NON_VOTER", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) non_voter: Option<bool>,

    /// Remove a voter that hasn't answered for so long, in s, m or h. Default: never, since only people know whether it comes back
    #[arg(long, env = "SQLREP_REAP_NODE_TIMEOUT", value_name = "TIME")]
    pub(crate) reap_node_timeout: Option<Period>,

    /// Remove a read replica that hasn't answered for so long. Default: never
    #[arg(long, env = "SQLREP_REAP_READ_ONLY_NODE_TIMEOUT", value_name = "TIME")]
    pub(crate) reap_read_only_node_timeout: Option<Period>,

    /// Leave the cluster when this node is stopped, and empty its data directory: the next start joins anew. Default: false, a node that
    /// is stopped comes back
    #[arg(long, env = "SQLREP_LEAVE_ON_STOP", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) leave_on_stop: Option<bool>,

    /// SQLite file or SQL text that a new cluster begins with; nothing once anything was written. Default: none, an empty database
    #[arg(long, env = "SQLREP_INIT_FROM", value_name = "FILE")]
    pub(crate) init_from: Option<PathBuf>,

    /// Where the cluster keeps a copy of itself up to date, as a URL of docs/backups.md; the same on all nodes. Default: none
    #[arg(long, env = "SQLREP_BACKUP", value_name = "URL")]
    pub(crate) backup: Option<String>,

    /// How long changes wait to be stored together, up to 60s; the first one after a quiet time doesn't. Default: 1s
    #[arg(long, env = "SQLREP_BACKUP_INTERVAL", value_name = "TIME")]
    pub(crate) backup_interval: Option<Span>,

    /// How often the whole database is stored. Default: 24h
    #[arg(long, env = "SQLREP_BACKUP_SNAPSHOT_INTERVAL", value_name = "TIME")]
    pub(crate) backup_snapshot_interval: Option<Period>,

    /// How far back a state can be restored; 0s is for ever. Default: 24h
    #[arg(long, env = "SQLREP_BACKUP_RETENTION", value_name = "TIME")]
    pub(crate) backup_retention: Option<Period>,

    /// How often the newest state is read back and compared with the cluster's; 0s is never. Default: 24h
    #[arg(long, env = "SQLREP_BACKUP_PROOF_INTERVAL", value_name = "TIME")]
    pub(crate) backup_proof_interval: Option<Period>,

    /// Allow this cluster to replace the backup of another owner at the destination of --backup or --auto-backup. OWNER is
    /// the cluster id, `external` or `unknown`, as shown in the error. Default: none
    #[arg(
        long,
        env = "SQLREP_BACKUP_TAKEOVER",
        value_name = "OWNER,…",
        value_delimiter = ','
    )]
    pub(crate) backup_takeover: Vec<String>,

    /// Backup that a new cluster begins with; nothing once anything was written. Default: none
    #[arg(
        long,
        env = "SQLREP_RESTORE_FROM",
        value_name = "URL",
        conflicts_with_all = ["init_from", "auto_restore"]
    )]
    pub(crate) restore_from: Option<String>,

    /// rqlite's file for automatic backups: the leader uploads the whole database every so often. Default: none
    #[arg(long, env = "SQLREP_AUTO_BACKUP", value_name = "FILE")]
    pub(crate) auto_backup: Option<PathBuf>,

    /// rqlite's file for automatic restore: a node without data begins with the database that it names. Default: none
    #[arg(
        long,
        env = "SQLREP_AUTO_RESTORE",
        value_name = "FILE",
        conflicts_with = "init_from"
    )]
    pub(crate) auto_restore: Option<PathBuf>,

    /// SQLite file that follows this node's database, for any program on this machine to read. Default: none
    #[arg(long, env = "SQLREP_MIRROR", value_name = "FILE")]
    pub(crate) mirror: Option<PathBuf>,

    /// Heartbeat and election times. Default: standard, which survives a busy disk without elections
    #[arg(long, env = "SQLREP_PROFILE")]
    pub(crate) profile: Option<Profile>,

    /// Memory that this node may take, such as 256MiB: all its bounds follow from it, that of the largest request too. At least 128MiB.
    /// Default: bounds that add up to 488 MiB, with requests of up to 192 MiB; SQLite may use 1 GiB for queries and 1 GiB for a write
    #[arg(long, env = "SQLREP_MEMORY", value_name = "SIZE")]
    pub(crate) memory: Option<Memory>,

    /// Bytes of changed pages held in memory between checkpoints. Default: 134217728 (128 MiB), or 5/32 of what --memory leaves, a few seconds of
    /// heavy writing
    #[arg(long, env = "SQLREP_VERSION_MEMORY", value_name = "BYTES")]
    pub(crate) version_memory: Option<u64>,

    /// Bytes that one transaction holds in memory, its journal and sorts included; more goes to scratch files. Default:
    /// 33554432 (32 MiB), or a sixteenth of what --memory leaves, hardly a transaction is larger
    #[arg(long, env = "SQLREP_TRANSACTION_MEMORY", value_name = "BYTES")]
    pub(crate) transaction_memory: Option<u64>,

    /// Bytes of old pages on disk for readers that outlive a checkpoint. Default: 4294967296 (4 GiB), the longest
    /// backup that still ends by itself
    #[arg(long, env = "SQLREP_SPILL_LIMIT", value_name = "BYTES")]
    pub(crate) spill_limit: Option<u64>,

    /// Connections that read at the same time. Default: 4, about one per core of a small machine
    #[arg(long, env = "SQLREP_READERS", value_name = "CONNECTIONS")]
    pub(crate) readers: Option<usize>,

    /// Queries that wait for one of these connections; one more is answered 429 at once. Default: 4096, what as many
    /// clients ask at the same time
    #[arg(long, env = "SQLREP_READ_QUEUE", value_name = "QUERIES")]
    pub(crate) read_queue: Option<usize>,

    /// Writes that wait on the leader to be proposed; one more is answered 429 at once. Default: 16384, a second
    /// of writing on a fast disk
    #[arg(long, env = "SQLREP_QUEUE", value_name = "WRITES")]
    pub(crate) queue: Option<usize>,

    /// How long a write waits that names no `timeout`, in ms, s or m. Default: 30s
    #[arg(long, env = "SQLREP_WRITE_TIMEOUT", value_name = "TIME")]
    pub(crate) write_timeout: Option<Period>,

    /// VACUUM the database every so often, in s, m or h; the leader does. Default: never, free pages are used again
    #[arg(long, env = "SQLREP_AUTO_VACUUM_INT", value_name = "TIME")]
    pub(crate) auto_vacuum_int: Option<Period>,

    /// Requests with `queue` that this node holds; further ones wait. Default: 1024, as rqlite's
    #[arg(long, env = "SQLREP_WRITE_QUEUE_CAPACITY", value_name = "REQUESTS")]
    pub(crate) write_queue_capacity: Option<usize>,

    /// How many of them are written together. Default: 128
    #[arg(long, env = "SQLREP_WRITE_QUEUE_BATCH_SIZE", value_name = "REQUESTS")]
    pub(crate) write_queue_batch_size: Option<usize>,

    /// How long a part-filled batch waits for more, in us, ms or s. Default: 50ms
    #[arg(long, env = "SQLREP_WRITE_QUEUE_TIMEOUT", value_name = "TIME")]
    pub(crate) write_queue_timeout: Option<Span>,

    /// Run each queued request as a transaction, as if it had the `transaction` parameter. Default: false
    #[arg(long, env = "SQLREP_WRITE_QUEUE_TX", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) write_queue_tx: Option<bool>,

    /// Connections of clients at the same time; one more is answered 503 at once. Default: 4096, each takes a file
    /// descriptor
    #[arg(long, env = "SQLREP_CONNECTIONS", value_name = "CONNECTIONS")]
    pub(crate) connections: Option<usize>,

    /// Connections of one client address; one more is answered 503 at once. Default: three quarters of --connections, so that others get in; all from this machine
    #[arg(long, env = "SQLREP_CLIENT_CONNECTIONS", value_name = "CONNECTIONS")]
    pub(crate) client_connections: Option<usize>,

    /// Requests a second of one client address; more are answered 429. Default: any number
    #[arg(long, env = "SQLREP_CLIENT_REQUESTS", value_name = "REQUESTS")]
    pub(crate) client_requests: Option<u32>,

    /// Bytes of requests under way from one client address; more are answered 429. Default: as from all together, 201326592 (192 MiB) or what --memory leaves for it
    #[arg(long, env = "SQLREP_CLIENT_BYTES", value_name = "BYTES")]
    pub(crate) client_bytes: Option<usize>,

    /// Applied entries kept in the log for nodes that were away; one that needs older ones is sent a snapshot. Default: 100000, minutes of writing
    #[arg(long, env = "SQLREP_LOG_RETENTION_ENTRIES", value_name = "ENTRIES")]
    pub(crate) log_retention_entries: Option<u64>,

    /// Bytes of applied entries kept, if that is less. Default: 67108864 (64 MiB), what a snapshot of a small database costs
    #[arg(long, env = "SQLREP_LOG_RETENTION_BYTES", value_name = "BYTES")]
    pub(crate) log_retention_bytes: Option<u64>,

    /// Bytes of the log kept for a node that is slow or receives a snapshot; past that it is sent a new snapshot.
    /// Default: 1073741824 (1 GiB), minutes of a disk's writing; at least --log-retention-bytes
    #[arg(long, env = "SQLREP_LOG_RETENTION_MAX", value_name = "BYTES")]
    pub(crate) log_retention_max: Option<u64>,
    /// Each sync of the disk lasts at least this long, in us, ms or s: shows on a fast disk how a cluster behaves on a
    /// slow one. Default: as long as it takes
    #[arg(long, env = "SQLREP_SYNC_FLOOR", value_name = "TIME")]
    pub(crate) sync_floor: Option<Span>,

    /// Cluster setting: bytes of a database page, a power of two from 512 to 65536. Default: 4096, SQLite's own
    #[arg(long, env = "SQLREP_PAGE_SIZE", value_name = "BYTES", help_heading = CLUSTER)]
    pub(crate) page_size: Option<u32>,

    /// Cluster setting: whether foreign keys are enforced. Default: false, as in SQLite
    #[arg(long, env = "SQLREP_FOREIGN_KEYS", num_args = 0..=1, require_equals = true, default_missing_value = "true",
          help_heading = CLUSTER)]
    pub(crate) foreign_keys: Option<bool>,

    /// Cluster setting: bytes of the largest request, text and values. Default: 134217728 (128 MiB), so that a
    /// value of 64 MB fits as a literal too; nodes hold a few copies of it
    #[arg(long, env = "SQLREP_REQUEST_LIMIT", value_name = "BYTES", help_heading = CLUSTER)]
    pub(crate) request_limit: Option<u64>,

    /// Cluster setting: steps of SQLite's virtual machine that a writing request may take. Default: 500000000, seconds
    /// of work on every node; counted in steps since clocks differ between nodes
    #[arg(long, env = "SQLREP_STEP_BUDGET", value_name = "STEPS", help_heading = CLUSTER)]
    pub(crate) step_budget: Option<u64>,

    /// Cluster setting: distinct pages that a transaction may change. Default: 65536, 256 MiB at 4096 bytes
    #[arg(long, env = "SQLREP_TRANSACTION_LIMIT", value_name = "PAGES", help_heading = CLUSTER)]
    pub(crate) transaction_limit: Option<u32>,

    /// Cluster setting: entries for which an idempotency key is kept at least. Default: 1000000, hours of writing in
    /// single requests: a client that asks again within them gets its first answer
    #[arg(long, env = "SQLREP_KEY_RETENTION_ENTRIES", value_name = "ENTRIES", help_heading = CLUSTER)]
    pub(crate) key_retention_entries: Option<u64>,

    /// Cluster setting: bytes of idempotency keys and their replies that are kept beyond that. Default: 67108864
    /// (64 MiB); in memory on every node, and written with each checkpoint that finds new ones
    #[arg(long, env = "SQLREP_KEY_TABLE_BYTES", value_name = "BYTES", help_heading = CLUSTER)]
    pub(crate) key_table_bytes: Option<u64>,

    /// Cluster setting: what 'localtime' in SQL is on every node, UTC or a rule such as CET-1CEST,M3.5.0,M10.5.0/3 (as
    /// POSIX has it for TZ). Default: UTC, wherever a node stands
    #[arg(long, env = "SQLREP_LOCAL_TIME", value_name = "RULE", help_heading = CLUSTER)]
    pub(crate) local_time: Option<String>,

    /// Cluster setting by its name in /status, as NAME=VALUE with a number, true or false, such as
    /// SQLite's limits. May be repeated. Default: SQLite's limits, lowered where a client could
    /// exhaust a node
    #[arg(long, env = "SQLREP_SETTING", value_name = "NAME=VALUE", value_delimiter = ',', help_heading = CLUSTER)]
    pub(crate) setting: Vec<Setting>,

    /// Format of log lines. Default: text
    #[arg(long, env = "SQLREP_LOG_FORMAT")]
    pub(crate) log_format: Option<LogFormat>,

    /// What is logged: error, warn, info, debug, trace, or a filter such as warn,sqlrep_core=debug. Default: warn, so
    /// that a healthy node is silent
    #[arg(long, env = "SQLREP_LOG_LEVEL", value_name = "LEVEL")]
    pub(crate) log_level: Option<String>,

    /// OpenTelemetry collector that gets the numbers of /metrics, by gRPC: HOST:PORT or a URL. Default: none
    #[arg(long, env = "SQLREP_OTLP_ENDPOINT", value_name = "ADDRESS")]
    pub(crate) otlp_endpoint: Option<String>,

    /// How often it gets them. Default: 30s
    #[arg(long, env = "SQLREP_OTLP_INTERVAL", value_name = "TIME")]
    pub(crate) otlp_interval: Option<Period>,

    /// Call the collector without TLS. Default: false
    #[arg(long, env = "SQLREP_OTLP_INSECURE", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) otlp_insecure: Option<bool>,

    /// Take any certificate of the collector. Default: false
    #[arg(long, env = "SQLREP_OTLP_NO_VERIFY", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) otlp_no_verify: Option<bool>,

    /// File with the authorities that sign the collector's certificate, or with itself. Default: those that the machine trusts
    #[arg(long, env = "SQLREP_OTLP_CA_CERT", value_name = "FILE")]
    pub(crate) otlp_ca_cert: Option<PathBuf>,

    /// File with the certificate that the collector is shown. Default: none
    #[arg(long, env = "SQLREP_OTLP_CERT", value_name = "FILE")]
    pub(crate) otlp_cert: Option<PathBuf>,

    /// File with its key. Default: none
    #[arg(long, env = "SQLREP_OTLP_KEY", value_name = "FILE")]
    pub(crate) otlp_key: Option<PathBuf>,

    /// Write one line of JSON to this file descriptor when the node is ready: {"node":"1","http":"HOST:PORT","raft":"HOST:PORT"}. 1 is standard
    /// output. Default: none
    #[arg(long, env = "SQLREP_READY_FD", value_name = "NUMBER")]
    pub(crate) ready_fd: Option<u32>,

    /// Stop in order when standard input ends: a parent process that dies takes its nodes along. Default: false
    #[arg(long, env = "SQLREP_STOP_WITH_STDIN", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) stop_with_stdin: Option<bool>,
}

const CLUSTER: &str = "Cluster settings (equal on every node, from when the cluster is formed)";

fn node_id(text: &str) -> Result<NodeId, String> {
    NodeId::named(text).map_err(|error| error.to_string())
}

/// As [`node_id`], so that both ways tell the same; TOML's own numbers end at the same place.
fn file_node_id<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<NodeId>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Called {
        Number(i64),
        Text(String),
    }
    let text = match Called::deserialize(from)? {
        Called::Number(number) => number.to_string(),
        Called::Text(text) => text,
    };
    // A negative number is none, and no name either.
    let text = if text.starts_with('-') { "" } else { &text };
    node_id(text).map(Some).map_err(serde::de::Error::custom)
}

/// A cluster setting by name.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Setting {
    pub(crate) name: String,
    pub(crate) value: String,
}

from_text!(Setting);

impl std::str::FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refused = || format!("{text:?} is no NAME=VALUE; write for example foreign_keys=true");
        let (name, value) = text.split_once('=').ok_or_else(refused)?;
        let word = |text: &str| {
            !text.is_empty()
                && text
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
        };
        if word(name) && word(value) {
            Ok(Self {
                name: name.to_owned(),
                value: value.to_owned(),
            })
        } else {
            Err(refused())
        }
    }
}

impl NodeArguments {
    /// These, and from `file` what isn't set here.
    pub(crate) fn over(self, file: Self) -> Self {
        fn list<T>(own: Vec<T>, other: Vec<T>) -> Vec<T> {
            if own.is_empty() { other } else { own }
        }
        Self {
            config: self.config,
            mode: self.mode.or(file.mode),
            node_id: self.node_id.or(file.node_id),
            data_dir: self.data_dir.or(file.data_dir),
            http_addr: self.http_addr.or(file.http_addr),
            http_adv_addr: self.http_adv_addr.or(file.http_adv_addr),
            dqlite_addr: self.dqlite_addr.or(file.dqlite_addr),
            dqlite_adv_addr: self.dqlite_adv_addr.or(file.dqlite_adv_addr),
            http_allow_origin: self.http_allow_origin.or(file.http_allow_origin),
            http_allow_host: list(self.http_allow_host, file.http_allow_host),
            http_cert: self.http_cert.or(file.http_cert),
            http_key: self.http_key.or(file.http_key),
            http_ca_cert: self.http_ca_cert.or(file.http_ca_cert),
            http_verify_client: self.http_verify_client.or(file.http_verify_client),
            http_verify_common_name: self
                .http_verify_common_name
                .or(file.http_verify_common_name),
            auth: self.auth.or(file.auth),
            node_cert: self.node_cert.or(file.node_cert),
            node_secret: self.node_secret.or(file.node_secret),
            node_key: self.node_key.or(file.node_key),
            node_ca_cert: self.node_ca_cert.or(file.node_ca_cert),
            node_no_verify: self.node_no_verify.or(file.node_no_verify),
            node_verify_client: self.node_verify_client.or(file.node_verify_client),
            node_verify_server_name: self
                .node_verify_server_name
                .or(file.node_verify_server_name),
            node_verify_common_name: self
                .node_verify_common_name
                .or(file.node_verify_common_name),
            tls_optional: self.tls_optional.or(file.tls_optional),
            raft_addr: self.raft_addr.or(file.raft_addr),
            raft_adv_addr: self.raft_adv_addr.or(file.raft_adv_addr),
            join: list(self.join, file.join),
            join_as: self.join_as.or(file.join_as),
            disco_mode: self.disco_mode.or(file.disco_mode),
            disco_config: self.disco_config.or(file.disco_config),
            bootstrap_expect: self.bootstrap_expect.or(file.bootstrap_expect),
            bootstrap_expect_timeout: self
                .bootstrap_expect_timeout
                .or(file.bootstrap_expect_timeout),
            rejoin_wait: self.rejoin_wait.or(file.rejoin_wait),
            non_voter: self.non_voter.or(file.non_voter),
            reap_node_timeout: self.reap_node_timeout.or(file.reap_node_timeout),
            reap_read_only_node_timeout: self
                .reap_read_only_node_timeout
                .or(file.reap_read_only_node_timeout),
            leave_on_stop: self.leave_on_stop.or(file.leave_on_stop),
            init_from: self.init_from.or(file.init_from),
            backup: self.backup.or(file.backup),
            backup_interval: self.backup_interval.or(file.backup_interval),
            backup_snapshot_interval: self
                .backup_snapshot_interval
                .or(file.backup_snapshot_interval),
            backup_retention: self.backup_retention.or(file.backup_retention),
            backup_proof_interval: self.backup_proof_interval.or(file.backup_proof_interval),
            restore_from: self.restore_from.or(file.restore_from),
            backup_takeover: list(self.backup_takeover, file.backup_takeover),
            auto_backup: self.auto_backup.or(file.auto_backup),
            auto_restore: self.auto_restore.or(file.auto_restore),
            mirror: self.mirror.or(file.mirror),
            profile: self.profile.or(file.profile),
            memory: self.memory.or(file.memory),
            version_memory: self.version_memory.or(file.version_memory),
            transaction_memory: self.transaction_memory.or(file.transaction_memory),
            spill_limit: self.spill_limit.or(file.spill_limit),
            readers: self.readers.or(file.readers),
            read_queue: self.read_queue.or(file.read_queue),
            queue: self.queue.or(file.queue),
            write_timeout: self.write_timeout.or(file.write_timeout),
            auto_vacuum_int: self.auto_vacuum_int.or(file.auto_vacuum_int),
            write_queue_capacity: self.write_queue_capacity.or(file.write_queue_capacity),
            write_queue_batch_size: self.write_queue_batch_size.or(file.write_queue_batch_size),
            write_queue_timeout: self.write_queue_timeout.or(file.write_queue_timeout),
            write_queue_tx: self.write_queue_tx.or(file.write_queue_tx),
            connections: self.connections.or(file.connections),
            client_connections: self.client_connections.or(file.client_connections),
            client_requests: self.client_requests.or(file.client_requests),
            client_bytes: self.client_bytes.or(file.client_bytes),
            log_retention_entries: self.log_retention_entries.or(file.log_retention_entries),
            log_retention_bytes: self.log_retention_bytes.or(file.log_retention_bytes),
            log_retention_max: self.log_retention_max.or(file.log_retention_max),
            sync_floor: self.sync_floor.or(file.sync_floor),
            page_size: self.page_size.or(file.page_size),
            foreign_keys: self.foreign_keys.or(file.foreign_keys),
            local_time: self.local_time.or(file.local_time),
            request_limit: self.request_limit.or(file.request_limit),
            step_budget: self.step_budget.or(file.step_budget),
            transaction_limit: self.transaction_limit.or(file.transaction_limit),
            key_retention_entries: self.key_retention_entries.or(file.key_retention_entries),
            key_table_bytes: self.key_table_bytes.or(file.key_table_bytes),
            setting: if self.setting.is_empty() {
                file.setting
            } else {
                self.setting
            },
            log_format: self.log_format.or(file.log_format),
            log_level: self.log_level.or(file.log_level),
            otlp_endpoint: self.otlp_endpoint.or(file.otlp_endpoint),
            otlp_interval: self.otlp_interval.or(file.otlp_interval),
            otlp_insecure: self.otlp_insecure.or(file.otlp_insecure),
            otlp_no_verify: self.otlp_no_verify.or(file.otlp_no_verify),
            otlp_ca_cert: self.otlp_ca_cert.or(file.otlp_ca_cert),
            otlp_cert: self.otlp_cert.or(file.otlp_cert),
            otlp_key: self.otlp_key.or(file.otlp_key),
            ready_fd: self.ready_fd.or(file.ready_fd),
            stop_with_stdin: self.stop_with_stdin.or(file.stop_with_stdin),
        }
    }
}
