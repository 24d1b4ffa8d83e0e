//! Validation of a node's arguments, and their conversion to the options of a server.
//!
//! Invariant: [`NodeSettings::read`] rejects every conflict between settings that can be detected
//! without opening the data directory.

use super::arguments::NodeArguments;
use super::first_start::FirstStart;
use super::security::Security;
use super::sources::NodeCommand;
use super::values::{HTTP_PORT, Mode, Profile, RAFT_PORT};
use super::{backup, change_feed, discovery, mistakes, telemetry};
use crate::flags::address::Address;
use crate::flags::units::{Period, normalize_setting};
use crate::output::logging::{self, LEVEL_DEFAULT, LogFormat};
use crate::services::Catalog;
use sqlrep_http_api::CallerLimits;
use sqlrep_node::NodeOptions;
use sqlrep_server::{Dqlite, Protocol, ServerOptions};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The segment sizes that the Raft log supports. They are checked here too, so that an invalid size
/// is reported as a usage error before the data directory is touched.
const LOG_SEGMENT_BYTES: RangeInclusive<u64> = (4 << 10)..=(1 << 30);

/// The validated configuration of `sqlrep node`.
#[derive(Clone, Debug)]
pub(super) struct NodeSettings {
    /// The server options. They are complete except for the certificates and users that `security`
    /// loads from files.
    pub(super) server: ServerOptions,
    pub(super) security: Security,
    pub(super) http_address: Address,
    pub(super) first_start: Option<FirstStart>,
    pub(super) memory_limit_bytes: Option<u64>,
    pub(super) log_format: LogFormat,
    pub(super) log_level: String,
    /// The file descriptor on which readiness is reported.
    pub(super) ready_fd: Option<u32>,
    pub(super) stop_with_stdin: bool,
    /// Warnings about settings that are valid, but insecure or probably mistaken.
    pub(super) warnings: Vec<String>,
}

impl NodeSettings {
    /// Merges and validates all settings. The error says what is wrong and how to fix it.
    pub(super) fn read(command: &NodeCommand) -> Result<Self, String> {
        let mut arguments = command.merge()?;
        let first_start = FirstStart::apply(&mut arguments)?;
        let security = Security::from_arguments(&arguments)?;
        let directory = arguments.data_dir.as_ref().ok_or(
            "--data-dir is missing; specify the directory for this node's data, or set \
             SQLREP_DATA_DIR",
        )?;
        let mut server = ServerOptions::new(directory);
        // Apply the total first, because the flags for individual limits override it.
        if let Some(memory) = arguments.memory {
            server.limit_memory(memory.0);
        }
        check_counts(&arguments)?;
        configure_node(&arguments, &mut server.node)?;
        configure_http(&arguments, &mut server.http)?;
        let http_address = configure_ports(&arguments, &mut server)?;
        backup::configure(&arguments, &mut server)?;
        server.mounts = super::mount::mounts(&arguments)?;
        server.reports_unreplicated = true;
        if first_start.as_ref().is_some_and(FirstStart::is_new_cluster) {
            record_services(&arguments, &mut server.node)?;
        }
        server.metrics_exporter = telemetry::exporter(&arguments)?;
        let mut warnings = change_feed::configure(&arguments, &mut server)?;
        warnings.extend(segment_warning(&arguments));
        warnings.extend(mistakes::readable_secrets(&arguments));
        warnings.extend(mistakes::trial_directory(&arguments));
        warnings.extend(mistakes::confused_backups(&arguments));
        server.vacuum_interval = nonzero(arguments.auto_vacuum_int);
        server.optimize_interval = nonzero(arguments.auto_optimize_int);
        server.leave_on_stop = arguments.leave_on_stop.unwrap_or(false);
        server.stop_on_signal = true;
        server.notify_socket = std::env::var_os("NOTIFY_SOCKET");
        let log_level = arguments.log_level.unwrap_or(LEVEL_DEFAULT.to_owned());
        logging::filter(&log_level)?;
        server.node.check().map_err(|error| error.to_string())?;
        warnings.extend(security.clear_text_warning(&http_address));
        Ok(Self {
            server,
            warnings,
            security,
            http_address,
            first_start,
            memory_limit_bytes: arguments.memory.as_ref().map(|memory| memory.1),
            log_format: arguments.log_format.unwrap_or_default(),
            log_level,
            ready_fd: arguments.ready_fd,
            stop_with_stdin: arguments.stop_with_stdin.unwrap_or(false),
        })
    }
}

/// Gives a new cluster the set-up of its first machine's services.
fn record_services(arguments: &NodeArguments, node: &mut NodeOptions) -> Result<(), String> {
    let services = super::mount::services(arguments)?;
    let mut catalog = Catalog::default();
    catalog.merge(services.iter().map(|(application, _)| application));
    if !catalog.is_empty() {
        (node.cluster_settings).insert(sqlrep_node::SERVICES.to_owned(), catalog.encode());
    }
    Ok(())
}

/// Overrides a default if the setting is present.
fn set<T>(option: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *option = value;
    }
}

/// Treats a duration of zero as an absent setting.
fn nonzero(period: Option<Period>) -> Option<Duration> {
    period.map(|period| period.0).filter(|time| !time.is_zero())
}

/// Maximum number of reader connections, each of which has a thread.
const READERS_MAX: usize = 4096;

/// Maximum capacity of the write queue. Its channel panics if the capacity is absurd.
const WRITE_QUEUE_MAX: usize = 500_000_000;

fn check_counts(arguments: &NodeArguments) -> Result<(), String> {
    let client_requests = arguments.client_requests.map(|rate| rate as usize);
    let counts = [
        ("--readers", arguments.readers),
        ("--read-queue", arguments.read_queue),
        ("--queue", arguments.queue),
        ("--connections", arguments.connections),
        ("--client-connections", arguments.client_connections),
        ("--client-bytes", arguments.client_bytes.map(|size| size.0)),
        ("--client-requests", client_requests),
        ("--write-queue-capacity", arguments.write_queue_capacity),
        ("--write-queue-batch-size", arguments.write_queue_batch_size),
    ];
    if let Some((flag, _)) = counts.iter().find(|(_, count)| *count == Some(0)) {
        return Err(format!("{flag} is 0; it must be at least 1"));
    }
    for (flag, count, max) in [
        ("--readers", arguments.readers, READERS_MAX),
        (
            "--write-queue-capacity",
            arguments.write_queue_capacity,
            WRITE_QUEUE_MAX,
        ),
    ] {
        if let Some(count) = count.filter(|count| *count > max) {
            return Err(format!("{flag} is {count}; it must be at most {max}"));
        }
    }
    Ok(())
}

fn configure_node(arguments: &NodeArguments, node: &mut NodeOptions) -> Result<(), String> {
    node.mode = arguments.mode.map(Mode::to_node_mode);
    node.node_id = arguments.node_id;
    node.allow_unauthenticated = arguments.allow_unauthenticated.unwrap_or(false);
    node.cluster_settings = cluster_settings(arguments)?;
    node.mirror.clone_from(&arguments.mirror);
    let named = arguments.mirror_database.iter().cloned();
    node.named_mirrors = named.map(|it| (it.name, it.path)).collect();
    node.extensions.clone_from(&arguments.extensions_path);
    node.sync_floor = arguments.sync_floor.map(|delay| delay.0);

    let targets = discovery::join_targets(arguments)?;
    node.join = targets.iter().map(ToString::to_string).collect();
    node.bootstrap_expect = arguments.bootstrap_expect;
    let may_form = arguments.bootstrap_expect.is_some() || arguments.restore_from.is_some();
    node.join_only = arguments.join_only == Some(true) && !may_form;
    node.voter = !arguments.non_voter.unwrap_or(false);
    node.reap_voter_after = arguments.reap_node_timeout.map(|period| period.0);
    node.reap_learner_after = arguments.reap_read_only_node_timeout.map(|period| period.0);
    set(&mut node.profile, arguments.profile.map(Profile::into));
    set(&mut node.leader_priority, arguments.leader_priority);
    set(&mut node.failure_domain, arguments.failure_domain.clone());
    if arguments.slow_query_time.is_some() {
        node.slow_query_time = nonzero(arguments.slow_query_time);
    }
    let join_timeout = nonzero(arguments.bootstrap_expect_timeout);
    set(&mut node.enter_wait_max, join_timeout);
    let rejoin_wait = arguments.rejoin_wait.map(|period| period.0);
    set(&mut node.rejoin_wait, rejoin_wait);

    set(&mut node.readers, arguments.readers);
    set(&mut node.read_queue_max, arguments.read_queue);
    set(&mut node.queue_requests_max, arguments.queue);
    let entries = arguments.log_retention_entries;
    set(&mut node.log_retention_entries, entries);
    for (limit, size) in [
        (&mut node.version_bytes_max, arguments.version_memory),
        (
            &mut node.transaction_bytes_max,
            arguments.transaction_memory,
        ),
        (&mut node.log_segment_bytes, arguments.log_segment_size),
        (&mut node.spill_bytes_max, arguments.spill_limit),
        (&mut node.log_retention_bytes, arguments.log_retention_bytes),
        (
            &mut node.log_retention_max_bytes,
            arguments.log_retention_max,
        ),
    ] {
        set(limit, size.map(|size| size.0));
    }
    if !LOG_SEGMENT_BYTES.contains(&node.log_segment_bytes) {
        return Err(format!(
            "invalid --log-segment-size of {} bytes: expected 4KiB to 1GiB",
            node.log_segment_bytes
        ));
    }
    let (max, retained) = (node.log_retention_max_bytes, node.log_retention_bytes);
    if arguments.log_retention_max.is_some() && max < retained {
        return Err(format!(
            "--log-retention-max is {max}, but must be at least --log-retention-bytes, which is \
             {retained}"
        ));
    }
    Ok(())
}

/// A starting node reads a whole segment into memory, whatever its memory limit is.
fn segment_warning(arguments: &NodeArguments) -> Option<String> {
    let (segment, memory) = (arguments.log_segment_size?.0, arguments.memory?.1);
    (segment > memory / 2).then(|| {
        format!(
            "--log-segment-size is {segment} bytes, so a restart may exceed --memory; use {} bytes \
             or less",
            memory / 2
        )
    })
}

fn configure_http(
    arguments: &NodeArguments,
    http: &mut sqlrep_http_api::Options,
) -> Result<(), String> {
    if let Some(origin) = &arguments.http_allow_origin {
        check_origin(origin)?;
        http.allow_origin = Some(origin.clone());
    }
    set(&mut http.connections_max, arguments.connections);
    http.apply_timeout = nonzero(arguments.write_timeout);
    http.caller = CallerLimits {
        connections_max: arguments.client_connections,
        requests_per_second: arguments.client_requests,
        bodies_bytes_max: arguments.client_bytes.map(|size| size.0),
    };
    let queue = &mut http.queue;
    let batch_size = arguments.write_queue_batch_size;
    let batch_timeout = arguments.write_queue_timeout.map(|delay| delay.0);
    set(&mut queue.requests_max, arguments.write_queue_capacity);
    set(&mut queue.batch_requests_max, batch_size);
    set(&mut queue.gather_max, batch_timeout);
    set(&mut queue.transaction, arguments.write_queue_tx);
    Ok(())
}

/// Accepts `*`, or an origin as browsers send it (RFC 6454): scheme, host and an optional port.
pub(crate) fn check_origin(origin: &str) -> Result<(), String> {
    let host = origin.split_once("://").map_or("", |(_, host)| host);
    let is_origin = !host.is_empty()
        && !host.contains('/')
        && origin.bytes().all(|byte| byte.is_ascii_graphic());
    if origin == "*" || is_origin {
        return Ok(());
    }
    Err(format!(
        "invalid --http-allow-origin {origin:?}: expected * or an origin such as \
         https://example.com, without a path"
    ))
}

fn check_host(host: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    if host == "*" || (!host.is_empty() && host.chars().all(is_allowed)) {
        return Ok(());
    }
    Err(format!(
        "invalid --http-allow-host {host:?}: expected * or a host name such as db.example.com"
    ))
}

/// A listening port, as configured by `--NAME-addr` and `--NAME-adv-addr`.
struct Port {
    name: &'static str,
    address: Address,
    advertised: Address,
}

impl Port {
    fn new(
        name: &'static str,
        address: Address,
        advertised: Option<&Address>,
    ) -> Result<Self, String> {
        let advertised = advertised.unwrap_or(&address).clone();
        if advertised.is_unspecified() {
            return Err(format!(
                "{advertised} is a wildcard address and can't be advertised; add --{name}-adv-addr \
                 with an address of this host"
            ));
        }
        Ok(Self {
            name,
            address,
            advertised,
        })
    }
}

/// Sets all addresses, registers the additional client protocols, and returns the HTTP address.
fn configure_ports(
    arguments: &NodeArguments,
    server: &mut ServerOptions,
) -> Result<Address, String> {
    let or_loopback =
        |address: &Option<Address>, port| address.clone().unwrap_or(Address::loopback(port));
    let http = or_loopback(&arguments.http_addr, HTTP_PORT);
    let http = Port::new("http", http, arguments.http_adv_addr.as_ref())?;
    server.http_address = http.address.to_string();
    server.node.http_advertised = http.advertised.to_string();
    for host in &arguments.http_allow_host {
        check_host(host)?;
        server.allowed_hosts.push(host.clone());
    }
    server
        .database_domain
        .clone_from(&arguments.database_domain);

    let raft = or_loopback(&arguments.raft_addr, RAFT_PORT);
    let raft = Port::new("raft", raft, arguments.raft_adv_addr.as_ref())?;
    server.node.raft_address = raft.address.to_string();
    server.node.raft_advertised = Some(raft.advertised.to_string());

    let mut ports = vec![http, raft];
    let dqlite = [&arguments.dqlite_addr, &arguments.dqlite_adv_addr];
    ports.extend(register(Dqlite, dqlite, arguments, server)?);

    for (index, port) in ports.iter().enumerate() {
        let is_same = |other: &&Port| other.address == port.address;
        if let Some(other) = ports[..index].iter().find(is_same) {
            return Err(format!(
                "--{}-addr and --{}-addr are both {}; each needs its own port",
                other.name, port.name, port.address
            ));
        }
    }
    Ok(ports[0].address.clone())
}

/// Registers `protocol` if its `--NAME-addr` is set.
fn register(
    protocol: impl Protocol + 'static,
    [address, advertised]: [&Option<Address>; 2],
    arguments: &NodeArguments,
    server: &mut ServerOptions,
) -> Result<Option<Port>, String> {
    let name = protocol.name();
    let Some(address) = address else {
        return match advertised {
            Some(_) => Err(format!("--{name}-adv-addr requires --{name}-addr")),
            None => Ok(None),
        };
    };
    let bypassed = match (&arguments.auth, &arguments.auth_jwt_key_file) {
        (Some(_), _) if !protocol.authenticates_users() => Some(("--auth", "passwords")),
        (None, Some(_)) => Some(("--auth-jwt-key-file", "tokens")),
        _ => None,
    };
    if let Some((flag, secrets)) = bypassed {
        return Err(format!(
            "--{name}-addr can't be combined with {flag}, because {name} clients have no \
             {secrets}. Remove one of the two flags, or require client certificates instead: \
             --http-cert, --http-key, --http-ca-cert and --http-verify-client apply to both ports"
        ));
    }
    let port = Port::new(name, address.clone(), advertised.as_ref())?;
    server.register(protocol, address.to_string());
    let advertised = port.advertised.to_string();
    server.node.advertised.insert(name.to_owned(), advertised);
    Ok(Some(port))
}

/// Returns the cluster settings that were specified, under the names that `/status` uses.
fn cluster_settings(arguments: &NodeArguments) -> Result<BTreeMap<String, String>, String> {
    let numbers = [
        ("page_bytes", arguments.page_size.map(|size| size.0.into())),
        (
            "request_bytes_max",
            arguments.request_limit.map(|size| size.0),
        ),
        ("steps_max", arguments.step_budget),
        (
            "transaction_pages_max",
            arguments.transaction_limit.map(u64::from),
        ),
        ("key_retention_entries", arguments.key_retention_entries),
        (
            "key_table_bytes",
            arguments.key_table_bytes.map(|size| size.0),
        ),
    ];
    let numbers =
        numbers.map(|(name, value): (_, Option<u64>)| (name, value.map(|n| n.to_string())));
    let switches = [
        ("foreign_keys", arguments.foreign_keys),
        ("driver_foreign_keys", arguments.driver_foreign_keys),
        ("writers_wait", arguments.writers_wait),
        ("pipelined_transactions", arguments.pipelined_transactions),
        ("change_feed", arguments.change_feed),
        ("databases", arguments.databases),
    ];
    let switches = switches.map(|(name, on)| (name, on.map(|on| on.to_string())));
    let retention = arguments.backup_retention.map(|period| period.to_string());
    let texts = [
        ("local_time", arguments.local_time.clone()),
        (sqlrep_node::BACKUP_RETENTION, retention),
    ];
    let flags = numbers.into_iter().chain(switches).chain(texts);
    let flags = flags.filter_map(|(name, value)| Some((name, value?)));
    let named = arguments.setting.iter();
    let named = named.map(|setting| {
        (
            &*setting.name,
            normalize_setting(&setting.name, &setting.value),
        )
    });
    let mut settings = BTreeMap::new();
    for (name, value) in flags.chain(named) {
        if settings.insert(name.to_owned(), value).is_some() {
            return Err(format!("the cluster setting {name} is given twice"));
        }
    }
    Ok(settings)
}

#[cfg(test)]
mod tests;
