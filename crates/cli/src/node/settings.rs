//! Settings that were checked against each other: what a node is started with.
//!
//! Invariant: what passes [`NodeSettings::check`] contradicts nothing that can be told without the data directory.

use super::arguments::{Mode, NodeArguments, Profile};
use super::automatic::{AutoBackup, AutoRestore};
use super::continuous::Origin;
use super::file;
use super::memory::Memory;
use super::security::Security;
use super::telemetry::Telemetry;
use super::{continuous, discovery, dqlite};
use crate::address::{Address, Meeting};
use crate::logging::{self, LEVEL_DEFAULT, LogFormat};
use crate::span::{Period, Span};
use sqlrep_core::NodeId;
use sqlrep_http_api::{CallerLimits, QueueOptions as WriteQueue};
use sqlrep_node::ContinuousBackup;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Port for clients, as rqlite's.
pub(crate) const HTTP_PORT: u16 = 4001;

/// Port for the other nodes, as rqlite's.
pub(crate) const RAFT_PORT: u16 = 4002;

/// The default of `NodeOptions`.
const LOG_RETENTION_BYTES: u64 = 64 << 20;

/// Everything a node is started with.
#[derive(Clone, Debug)]
pub(crate) struct NodeSettings {
    pub(crate) directory: PathBuf,
    /// None: what the directory holds.
    pub(crate) mode: Option<Mode>,
    /// None: what the directory holds, else drawn.
    pub(crate) node_id: Option<NodeId>,
    pub(crate) http_address: Address,
    pub(crate) http_advertised: Address,
    /// None: dqlite's clients aren't served.
    pub(crate) dqlite: Option<dqlite::Port>,
    pub(crate) raft_address: Address,
    pub(crate) raft_advertised: Address,
    pub(crate) security: Security,
    pub(crate) join: Vec<Meeting>,
    pub(crate) bootstrap_expect: Option<u32>,
    pub(crate) voter: bool,
    /// How long a voter, and a read replica, may be away; none: for ever.
    pub(crate) reap_after: [Option<Duration>; 2],
    /// Whether it leaves the cluster at its stop.
    pub(crate) leaves: bool,
    /// What a new cluster begins with; none: nothing.
    pub(crate) init_from: Option<PathBuf>,
    pub(crate) backup: Option<ContinuousBackup>,
    pub(crate) backup_takeover: Vec<sqlrep_backup::Owner>,
    pub(crate) restore_from: Option<Origin>,
    pub(crate) auto_backup: Option<AutoBackup>,
    pub(crate) auto_restore: Option<AutoRestore>,
    /// A SQLite file that follows the database; none: there is none.
    pub(crate) mirror: Option<PathBuf>,
    pub(crate) profile: Profile,
    /// None: the defaults of node and HTTP server.
    pub(crate) memory: Option<Memory>,
    /// None: the node's default.
    pub(crate) version_bytes_max: Option<u64>,
    /// None: the node's default.
    pub(crate) transaction_bytes_max: Option<u64>,
    /// None: the node's default.
    pub(crate) spill_bytes_max: Option<u64>,
    /// None: the node's default.
    pub(crate) readers: Option<usize>,
    /// None: the node's default.
    pub(crate) read_queue: Option<usize>,
    /// None: the node's default.
    pub(crate) queue: Option<usize>,
    /// None: the HTTP server's default.
    pub(crate) connections: Option<usize>,
    pub(crate) allow_origin: Option<String>,
    allow_hosts: Vec<String>,
    pub(crate) write_queue: WriteQueue,
    /// What one client address may take.
    pub(crate) caller: CallerLimits,
    /// None: as long as the node waits by itself.
    pub(crate) write_timeout: Option<Duration>,
    /// None: never.
    pub(crate) vacuum_every: Option<Duration>,
    /// None: as long as it takes.
    pub(crate) enter_wait_max: Option<Duration>,
    /// None: the node's default.
    pub(crate) rejoin_wait: Option<Duration>,
    /// None: the node's default.
    pub(crate) log_retention_entries: Option<u64>,
    /// None: the node's default.
    pub(crate) log_retention_bytes: Option<u64>,
    /// None: the node's default.
    pub(crate) log_retention_max_bytes: Option<u64>,
    /// None: as long as a sync takes.
    pub(crate) sync_floor: Option<Duration>,
    /// By name, as JSON: what isn't here is as the cluster has it.
    pub(crate) cluster: BTreeMap<String, String>,
    pub(crate) log_format: LogFormat,
    pub(crate) log_level: String,
    pub(crate) telemetry: Option<Telemetry>,
    /// Where it is told that the node is ready; none: nowhere.
    pub(crate) ready_fd: Option<u32>,
    pub(crate) stop_with_stdin: bool,
    /// What an operator should know, and isn't wrong.
    pub(crate) warnings: Vec<String>,
}

impl NodeSettings {
    /// From flags and environment, which clap has joined, and the file that they name.
    ///
    /// # Errors
    ///
    /// What is wrong and what to do.
    pub(crate) fn read(arguments: NodeArguments) -> Result<Self, String> {
        let file = match &arguments.config {
            Some(path) => file::read(path)?,
            None => NodeArguments::default(),
        };
        Self::of(arguments.over(file))
    }

    fn of(arguments: NodeArguments) -> Result<Self, String> {
        let cluster = cluster(&arguments)?;
        let join = discovery::meetings(&arguments)?;
        let security = Security::of(&arguments)?;
        let dqlite = dqlite::Port::of(&arguments)?;
        let backup = continuous::backup(&arguments)?;
        let backup_takeover = continuous::takeover(&arguments)?;
        let restore_from = continuous::origin(&arguments)?;
        let telemetry = Telemetry::of(&arguments)?;
        let directory = arguments.data_dir.ok_or(
            "--data-dir is missing; name the folder for this node's data, or set SQLREP_DATA_DIR",
        )?;
        let or_loopback =
            |address: Option<Address>, port| address.unwrap_or_else(|| Address::loopback(port));
        let http_address = or_loopback(arguments.http_addr, HTTP_PORT);
        let raft_address = or_loopback(arguments.raft_addr, RAFT_PORT);
        let settings = Self {
            directory,
            mode: arguments.mode,
            node_id: arguments.node_id,
            http_advertised: arguments.http_adv_addr.unwrap_or(http_address.clone()),
            raft_advertised: arguments.raft_adv_addr.unwrap_or(raft_address.clone()),
            http_address,
            dqlite,
            raft_address,
            security,
            join,
            bootstrap_expect: arguments.bootstrap_expect,
            voter: !arguments.non_voter.unwrap_or(false),
            reap_after: [
                arguments.reap_node_timeout,
                arguments.reap_read_only_node_timeout,
            ]
            .map(|period| period.map(|period| period.0)),
            leaves: arguments.leave_on_stop.unwrap_or(false),
            init_from: arguments.init_from,
            backup,
            restore_from,
            auto_backup: read(arguments.auto_backup, AutoBackup::read)?
                .map(|uploads| uploads.with_takeover(backup_takeover.clone())),
            backup_takeover,
            auto_restore: read(arguments.auto_restore, AutoRestore::read)?,
            mirror: arguments.mirror,
            profile: arguments.profile.unwrap_or_default(),
            memory: arguments.memory,
            version_bytes_max: arguments.version_memory,
            transaction_bytes_max: arguments.transaction_memory,
            spill_bytes_max: arguments.spill_limit,
            readers: arguments.readers,
            read_queue: arguments.read_queue,
            queue: arguments.queue,
            connections: arguments.connections,
            allow_origin: arguments.http_allow_origin,
            allow_hosts: arguments.http_allow_host,
            caller: CallerLimits {
                connections_max: arguments.client_connections,
                requests_per_second: arguments.client_requests,
                bodies_bytes_max: arguments.client_bytes,
            },
            write_timeout: some_time(arguments.write_timeout),
            vacuum_every: some_time(arguments.auto_vacuum_int),
            rejoin_wait: arguments.rejoin_wait.map(|period| period.0),
            enter_wait_max: some_time(arguments.bootstrap_expect_timeout),
            write_queue: write_queue(
                arguments.write_queue_capacity,
                arguments.write_queue_batch_size,
                arguments.write_queue_timeout,
                arguments.write_queue_tx,
            ),
            log_retention_entries: arguments.log_retention_entries,
            log_retention_bytes: arguments.log_retention_bytes,
            log_retention_max_bytes: arguments.log_retention_max,
            sync_floor: arguments.sync_floor.map(|span| span.0),
            cluster,
            log_format: arguments.log_format.unwrap_or_default(),
            log_level: arguments.log_level.unwrap_or(LEVEL_DEFAULT.to_owned()),
            telemetry,
            ready_fd: arguments.ready_fd,
            stop_with_stdin: arguments.stop_with_stdin.unwrap_or(false),
            warnings: Vec::new(),
        };
        settings.check()?;
        let warnings = settings.exposed();
        Ok(Self {
            warnings,
            ..settings
        })
    }

    fn check(&self) -> Result<(), String> {
        for (flag, value) in [
            ("--readers", self.readers),
            ("--read-queue", self.read_queue),
            ("--queue", self.queue),
            ("--connections", self.connections),
            ("--client-connections", self.caller.connections_max),
            ("--client-bytes", self.caller.bodies_bytes_max),
            (
                "--client-requests",
                self.caller.requests_per_second.map(|rate| rate as usize),
            ),
            (
                "--write-queue-capacity",
                Some(self.write_queue.requests_max),
            ),
            (
                "--write-queue-batch-size",
                Some(self.write_queue.batch_requests_max),
            ),
        ] {
            if value == Some(0) {
                return Err(format!("{flag} is 0; give it at least one"));
            }
        }
        logging::filter(&self.log_level)?;
        self.origin()?;
        self.check_hosts()?;
        self.retention()?;
        self.addresses()?;
        let options = super::run::options(self);
        options.check().map_err(|error| error.to_string())
    }

    /// An origin as browsers send it (RFC 6454): scheme, host and perhaps a port, no path.
    fn origin(&self) -> Result<(), String> {
        let Some(origin) = self.allow_origin.as_deref() else {
            return Ok(());
        };
        let host = origin.split_once("://").map_or("", |(_, host)| host);
        let whole = !host.is_empty()
            && !host.contains('/')
            && origin.bytes().all(|byte| byte.is_ascii_graphic());
        if origin == "*" || whole {
            return Ok(());
        }
        Err(format!(
            "--http-allow-origin is {origin:?}; write * or an origin such as https://example.com, without a path"
        ))
    }

    fn check_hosts(&self) -> Result<(), String> {
        let is_name = |host: &str| {
            let allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.:".contains(letter);
            host == "*" || (!host.is_empty() && host.chars().all(allowed))
        };
        match self.allow_hosts.iter().find(|host| !is_name(host)) {
            None => Ok(()),
            Some(host) => Err(format!(
                "invalid --http-allow-host {host:?}: expected * or a host name such as db.example.com"
            )),
        }
    }

    /// The host names under which browsers may call this node, besides `localhost`.
    pub(crate) fn browser_hosts(&self) -> Vec<String> {
        let own = [&self.http_address, &self.http_advertised].map(ToString::to_string);
        self.allow_hosts.iter().cloned().chain(own).collect()
    }

    fn retention(&self) -> Result<(), String> {
        let stays = self.log_retention_bytes.unwrap_or(LOG_RETENTION_BYTES);
        match self.log_retention_max_bytes {
            Some(held) if held < stays => Err(format!(
                "--log-retention-max is {held}, and --log-retention-bytes is {stays}: what a slow node may hold can't be \
                 less than what stays anyway"
            )),
            _ => Ok(()),
        }
    }

    fn addresses(&self) -> Result<(), String> {
        if self.http_address == self.raft_address {
            return Err(format!(
                "--http-addr and --raft-addr are both {}; give each its own port",
                self.http_address
            ));
        }
        let dqlite = self.dqlite.as_ref().map(|port| &port.address);
        for (flag, address) in [
            ("--http-addr", &self.http_address),
            ("--raft-addr", &self.raft_address),
        ] {
            if dqlite == Some(address) {
                return Err(format!(
                    "--dqlite-addr and {flag} are both {address}; give each its own port"
                ));
            }
        }
        for (flag, address) in [
            ("--http-adv-addr", &self.http_advertised),
            ("--raft-adv-addr", &self.raft_advertised),
        ] {
            if address.is_unspecified() {
                return Err(format!(
                    "{address} means every interface and can't be reached by others; add {flag} with this machine's address"
                ));
            }
        }
        Ok(())
    }

    /// A warning for each address that others can reach without being asked who they are.
    fn exposed(&self) -> Vec<String> {
        let security = &self.security;
        let missing = match (&security.http, &security.users) {
            (None, None) => "without TLS or passwords",
            (None, Some(_)) => "without TLS, so that passwords can be read on their way",
            (Some(tls), None) if !tls.knows_callers() => {
                "without passwords or clients' certificates"
            }
            _ => "",
        };
        let between = match &security.nodes {
            None => "without TLS, and whoever reaches it can be a node",
            Some(tls) if !tls.knows_callers() => "and takes nodes without a certificate",
            Some(_) => "",
        };
        let dqlite = self.dqlite.as_ref();
        [
            ("--http-addr", &self.http_address, missing),
            ("--raft-addr", &self.raft_address, between),
        ]
        .into_iter()
        .chain(dqlite.map(|port| ("--dqlite-addr", &port.address, missing)))
        .filter(|(_, address, missing)| !address.is_loopback() && !missing.is_empty())
        .map(|(flag, address, missing)| {
            format!(
                "{flag} {address} is open to the network {missing}; keep it inside a trusted one"
            )
        })
        .collect()
    }
}

fn read<T>(
    path: Option<PathBuf>,
    read: fn(&Path) -> Result<T, String>,
) -> Result<Option<T>, String> {
    path.as_deref().map(read).transpose()
}

/// Zero is never.
fn some_time(period: Option<Period>) -> Option<Duration> {
    period.map(|period| period.0).filter(|time| !time.is_zero())
}

fn write_queue(
    capacity: Option<usize>,
    batch_size: Option<usize>,
    gather_max: Option<Span>,
    transaction: Option<bool>,
) -> WriteQueue {
    let standard = WriteQueue::default();
    WriteQueue {
        requests_max: capacity.unwrap_or(standard.requests_max),
        batch_requests_max: batch_size.unwrap_or(standard.batch_requests_max),
        gather_max: gather_max.map_or(standard.gather_max, |span| span.0),
        transaction: transaction.unwrap_or(standard.transaction),
    }
}

/// The cluster settings that are set, under their own names.
fn cluster(arguments: &NodeArguments) -> Result<BTreeMap<String, String>, String> {
    let text = |value: Option<u64>| value.map(|value| value.to_string());
    let flags = [
        ("page_bytes", text(arguments.page_size.map(u64::from))),
        ("request_bytes_max", text(arguments.request_limit)),
        ("steps_max", text(arguments.step_budget)),
        (
            "transaction_pages_max",
            text(arguments.transaction_limit.map(u64::from)),
        ),
        (
            "key_retention_entries",
            text(arguments.key_retention_entries),
        ),
        ("key_table_bytes", text(arguments.key_table_bytes)),
        (
            "foreign_keys",
            arguments.foreign_keys.map(|on| on.to_string()),
        ),
        ("local_time", arguments.local_time.clone()),
    ];
    let flags = flags
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let named = arguments.setting.iter().cloned();
    let mut all = BTreeMap::new();
    for (name, value) in flags.chain(named.map(|one| (one.name, one.value))) {
        if all.insert(name.clone(), value).is_some() {
            return Err(format!(
                "the cluster setting {name} is given twice; give it once"
            ));
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
