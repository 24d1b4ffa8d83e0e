//! The combinations of flags on which rqlited and `sqlrep node` disagree.
//!
//! [`check`] rejects what only rqlited rejects. [`adapt`] rewrites what only `sqlrep node` rejects
//! into flags with the effect that they have in rqlited.

use super::line::{Line, Value};
use crate::commands::node::check_origin;
use sqlrep_transport_tcp::binding::ALL_INTERFACES;
use std::net::SocketAddr;
use std::time::Duration;

/// rqlited's default for `-raft-addr`.
const RAFT_ADDRESS: &str = "localhost:4002";

/// Maximum number of reader connections. For rqlited the flag is an upper bound on a pool that
/// grows on demand, but each of sqlrep's readers is a thread.
const READERS_MAX: i128 = 256;

/// The maximum of `--write-queue-timeout`.
const QUEUE_TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Returns whether a flag of `sqlrep node` may be set outside the command line.
pub(super) type IsSetElsewhere<'a> = &'a dyn Fn(&str) -> bool;

/// Flags that need the last flag of their row.
const REQUIREMENTS: [(&[&str], &str); 3] = [
    (&["http-verify-common-name"], "http-verify-client"),
    (&["node-verify-common-name"], "node-verify-client"),
    (
        &[
            "otlp-insecure",
            "otlp-no-verify",
            "otlp-ca-cert",
            "otlp-cert",
        ],
        "otlp-endpoint",
    ),
];

/// Flags that can't be combined with the last flag of their row.
const CONFLICTS: [(&[&str], &str); 3] = [
    (&["disco-mode"], "join"),
    (&["cdc-config"], "raft-non-voter"),
    (
        &["otlp-no-verify", "otlp-ca-cert", "otlp-cert"],
        "otlp-insecure",
    ),
];

/// Flags that have no effect without one of the flags at the end of their row.
const DEPENDENCIES: [(&[&str], &[&str]); 5] = [
    (
        &[
            "http-ca-cert",
            "http-verify-client",
            "http-verify-common-name",
        ],
        &["http-cert"],
    ),
    (
        &[
            "node-ca-cert",
            "node-verify-client",
            "node-verify-server-name",
            "node-verify-common-name",
        ],
        &["node-cert", "node-secret"],
    ),
    (&["join-as"], &["auth"]),
    (&["disco-config"], &["disco-mode"]),
    (&["otlp-interval"], &["otlp-endpoint"]),
];

fn expected_nodes(line: &Line) -> usize {
    let expect = line.number("bootstrap-expect").unwrap_or(0);
    usize::try_from(expect).unwrap_or(0)
}

fn join_addresses(line: &Line) -> impl Iterator<Item = &str> {
    line.text("join").into_iter().flat_map(|all| all.split(','))
}

/// Returns the Raft address that is advertised.
fn own_address(line: &Line) -> &str {
    let address = line.text("raft-adv-addr").or(line.text("raft-addr"));
    address.unwrap_or(RAFT_ADDRESS)
}

/// Returns rqlited's default node id if no Raft address is given. The default address of
/// `sqlrep node` has `127.0.0.1` in place of `localhost`.
pub(super) fn default_id(line: &Line, elsewhere: IsSetElsewhere<'_>) -> Option<&'static str> {
    let is_set = |flag| line.has(flag) || elsewhere(flag);
    (!is_set("raft-addr") && !is_set("raft-adv-addr")).then_some(RAFT_ADDRESS)
}

/// Rejects the discovery modes that sqlrep doesn't have.
pub(super) fn check_supported(line: &Line) -> Result<(), String> {
    match line.text("disco-mode") {
        Some(mode @ ("consul-kv" | "etcd-kv")) => Err(format!(
            "-disco-mode {mode} isn't supported: sqlrep doesn't use Consul or etcd for discovery; \
             use dns, dns-srv or -join"
        )),
        _ => Ok(()),
    }
}

/// Rejects a command line that rqlited rejects.
pub(super) fn check(line: &Line, elsewhere: IsSetElsewhere<'_>) -> Result<(), String> {
    let first_set = |flags: &[&'static str]| flags.iter().copied().find(|flag| line.has(flag));
    for (flags, required) in REQUIREMENTS {
        if let Some(flag) = first_set(flags).filter(|_| !line.has(required) && !elsewhere(required))
        {
            return Err(format!("-{flag} requires -{required}"));
        }
    }
    for (flags, other) in CONFLICTS {
        if let Some(flag) = first_set(flags).filter(|_| line.has(other)) {
            return Err(format!("-{flag} can't be combined with -{other}"));
        }
    }
    for flag in ["raft-reap-node-timeout", "raft-reap-read-only-node-timeout"] {
        if line.time(flag) == Some(Duration::ZERO) {
            return Err(format!(
                "-{flag} must be positive; omit it to keep unreachable nodes"
            ));
        }
    }
    if line
        .number("write-queue-capacity")
        .is_some_and(|capacity| capacity < 0)
    {
        return Err("-write-queue-capacity must not be negative".to_owned());
    }
    if line
        .text("otlp-endpoint")
        .is_some_and(|address| address.contains("://"))
    {
        return Err("-otlp-endpoint must be HOST:PORT, without a scheme".to_owned());
    }
    if line.text("http-adv-addr").or(line.text("http-addr")) == Some(own_address(line)) {
        return Err("the advertised HTTP and Raft addresses must differ".to_owned());
    }
    check_joining(line, elsewhere)
}

fn check_joining(line: &Line, elsewhere: IsSetElsewhere<'_>) -> Result<(), String> {
    let is_voter = !line.has("raft-non-voter");
    if expected_nodes(line) > 0 {
        return match is_voter {
            true => Ok(()),
            false => Err("-raft-non-voter can't be combined with -bootstrap-expect".to_owned()),
        };
    }
    let own = [
        own_address(line),
        line.text("raft-addr").unwrap_or(RAFT_ADDRESS),
    ];
    let what = if elsewhere("bootstrap-expect") {
        return Ok(());
    } else if line.has("disco-mode") && is_voter && !elsewhere("non-voter") {
        "-disco-mode on a voter"
    } else if join_addresses(line).any(|address| own.contains(&address)) {
        "-join with the node's own address"
    } else if line.has("join") && line.has("auto-restore") {
        "-auto-restore with -join"
    } else {
        return Ok(());
    };
    Err(format!("{what} requires -bootstrap-expect"))
}

/// Rewrites a valid command line so that `sqlrep node` accepts it. Returns warnings about flags
/// whose effect may be unexpected.
pub(super) fn adapt(line: &mut Line, elsewhere: IsSetElsewhere<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (flags, needed) in DEPENDENCIES {
        if needed.iter().any(|flag| line.has(flag) || elsewhere(flag)) {
            continue;
        }
        for flag in flags {
            if line.has(flag) {
                warnings.push(format!("-{flag} has no effect without -{}", needed[0]));
                line.values.remove(flag);
            }
        }
    }
    if let Some(Err(error)) = line.text("http-allow-origin").map(check_origin) {
        warnings.push(format!("{error}; no other origin is allowed"));
        line.values.remove("http-allow-origin");
    }
    adapt_numbers(line);
    adapt_addresses(line);
    warnings.extend(adapt_log_level(line));
    warnings.extend(adapt_bootstrap(line, elsewhere));
    warnings
}

fn adapt_numbers(line: &mut Line) {
    // These values mean "none" or "no limit", for which the defaults are the closest.
    for flag in [
        "bootstrap-expect",
        "db-max-ro-conns",
        "write-queue-batch-size",
    ] {
        if line.number(flag).is_some_and(|number| number <= 0) {
            line.values.remove(flag);
        }
    }
    for (flag, value) in &mut line.values {
        match (*flag, value) {
            ("db-max-ro-conns", Value::Number(readers)) => *readers = READERS_MAX.min(*readers),
            ("write-queue-capacity", Value::Number(capacity @ 0)) => *capacity = 1,
            ("write-queue-timeout", Value::Time(time)) => *time = QUEUE_TIMEOUT_MAX.min(*time),
            _ => {}
        }
    }
}

/// Completes addresses without a host. Go listens on all interfaces for such an address, and
/// connects to the local host.
fn adapt_addresses(line: &mut Line) {
    for (bound, advertised) in [
        ("http-addr", "http-adv-addr"),
        ("raft-addr", "raft-adv-addr"),
    ] {
        let port = line.text(bound).filter(|address| is_port(address));
        let port = port.map(str::to_owned);
        if let Some(address) = line.text(advertised).or(port.as_deref()).map(with_host) {
            if let Some(port) = port {
                line.values
                    .insert(bound, Value::Text(format!("{ALL_INTERFACES}{port}")));
            }
            line.values.insert(advertised, Value::Text(address));
        }
    }
}

fn is_port(address: &str) -> bool {
    address.rfind(':') == Some(0)
}

fn with_host(address: &str) -> String {
    let host = if is_port(address) { "localhost" } else { "" };
    format!("{host}{address}")
}

/// rqlited's level applies only to Raft, so a high level must not hide the node's other warnings.
fn adapt_log_level(line: &mut Line) -> Option<String> {
    const FLAG: &str = "raft-log-level";
    let level = line.values.remove(FLAG)?.to_string().trim().to_lowercase();
    match &*level {
        "trace" | "debug" | "info" => drop(line.values.insert(FLAG, Value::Text(level))),
        "warn" | "error" | "off" => {}
        _ => return Some(format!("ignoring the unknown -{FLAG} {level:?}")),
    }
    None
}

/// `sqlrep node` requires `--join` to list exactly the initial members, so that no two subsets of
/// the nodes can each form a cluster.
fn adapt_bootstrap(line: &mut Line, elsewhere: IsSetElsewhere<'_>) -> Option<String> {
    const FLAG: &str = "bootstrap-expect";
    let expect = expected_nodes(line);
    let mut listed: Vec<String> = Vec::new();
    for address in join_addresses(line).map(with_host) {
        if !listed.contains(&address) {
            listed.push(address);
        }
    }
    if listed.is_empty() {
        if line.has("disco-mode") || elsewhere("join") || elsewhere("disco-mode") {
            return None;
        }
        line.values.remove(FLAG);
        return (expect > 1).then(|| {
            format!("-{FLAG} has no effect without -join; a new node forms a cluster by itself")
        });
    }
    let own = own_address(line).to_owned();
    let may_name_all = matches!(&listed[..], [name] if name.parse::<SocketAddr>().is_err());
    if listed.len() + 1 == expect && !listed.contains(&own) && !may_name_all {
        listed.push(own);
    }
    line.values.insert("join", Value::Text(listed.join(",")));
    let count = listed.len();
    (1..count).contains(&expect).then(|| {
        line.values.insert(FLAG, Value::Text(count.to_string()));
        format!("-{FLAG} is {expect}, but a new cluster waits for all {count} nodes in -join")
    })
}
