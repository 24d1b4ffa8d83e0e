//! `--disco-mode`: converts rqlite's configuration for DNS discovery to join targets. The node
//! resolves those targets again for every attempt to join.

use super::arguments::NodeArguments;
use super::file::FILE_BYTES_MAX;
use super::values::{DiscoMode, RAFT_PORT};
use crate::flags::address::{Address, JoinTarget};
use serde::Deserialize;
use sqlrep_access::read_text;
use sqlrep_env::expand_variables;
use std::net::SocketAddr;
use std::path::Path;

/// rqlite's environment variable with a comma-separated list of addresses that replace the
/// configured DNS name.
const HOSTS_VARIABLE: &str = "RQLITE_DISCO_DNS_HOSTS";

/// The configuration of both modes. As in rqlite, an empty value selects the default, and a mode
/// ignores the key of the other mode.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Config {
    name: Option<String>,
    port: Option<u16>,
    service: Option<String>,
}

/// Returns the targets of `--join`, followed by those of `--disco-mode`.
pub(super) fn join_targets(arguments: &NodeArguments) -> Result<Vec<JoinTarget>, String> {
    let own_port = arguments
        .raft_addr
        .as_ref()
        .map_or(RAFT_PORT, Address::port);
    let found = match (arguments.disco_mode, arguments.disco_config.as_deref()) {
        (Some(mode), config) => discover(mode, config, own_port, &|name| std::env::var(name).ok())?,
        (None, Some(_)) => {
            return Err("--disco-config requires --disco-mode, which is dns or dns-srv".to_owned());
        }
        (None, None) => Vec::new(),
    };
    let mut all = arguments.join.clone();
    all.extend(found);
    Ok(all)
}

fn discover(
    mode: DiscoMode,
    config: Option<&str>,
    own_port: u16,
    variables: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<JoinTarget>, String> {
    let config = config.map(|config| read(config, variables)).transpose()?;
    let Config {
        name,
        port,
        service,
    } = config.unwrap_or_default();
    let [name, service] = [name, service].map(|text| {
        let text = text.filter(|text| !text.is_empty());
        text.unwrap_or_else(|| "rqlite".to_owned())
    });
    match mode {
        DiscoMode::Dns => {
            let port = port.filter(|port| *port != 0).unwrap_or(own_port);
            let named = match name.parse() {
                Ok(ip) => SocketAddr::new(ip, port).to_string(),
                Err(_) => format!("{name}:{port}"),
            };
            let hosts = variables(HOSTS_VARIABLE).filter(|hosts| !hosts.is_empty());
            let hosts = hosts.unwrap_or(named);
            hosts.split(',').map(|host| host.trim().parse()).collect()
        }
        DiscoMode::DnsSrv => Ok(vec![format!("_{service}._tcp.{name}").parse()?]),
    }
}

/// Parses `--disco-config`, which is either JSON or the path of a JSON file.
fn read(config: &str, variables: &dyn Fn(&str) -> Option<String>) -> Result<Config, String> {
    let text = match config.trim_start().starts_with('{') {
        true => config.to_owned(),
        false => read_text(Path::new(config), FILE_BYTES_MAX)
            .map_err(|error| format!("{error}; check --disco-config"))?,
    };
    let text = expand_variables(&text, variables);
    serde_json::from_str(&text).map_err(|error| format!("invalid --disco-config: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(mode: DiscoMode, config: Option<&str>, hosts: Option<&str>) -> Result<String, String> {
        let variables = |name: &str| match name {
            HOSTS_VARIABLE => hosts.map(str::to_owned),
            "PEERS" => Some("peers".to_owned()),
            "PORT" => Some("9".to_owned()),
            _ => None,
        };
        let found = discover(mode, config, 5002, &variables)?;
        let texts: Vec<String> = found.iter().map(ToString::to_string).collect();
        Ok(texts.join(" "))
    }

    #[test]
    fn rqlite_configurations_become_join_targets() {
        use DiscoMode::{Dns, DnsSrv};
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}{\"name\": \"db\"}\r\n").unwrap();
        let path = file.path().to_str();
        for (mode, config, hosts, expected) in [
            (Dns, None, None, "rqlite:5002"),
            (Dns, Some(r#"{"name":"db.svc","port":7}"#), None, "db.svc:7"),
            (Dns, path, Some(""), "db:5002"),
            (
                Dns,
                Some(r#"{"name":"$PEERS","port":${PORT}}"#),
                None,
                "peers:9",
            ),
            (Dns, Some(r#"{"name":"","port":0}"#), None, "rqlite:5002"),
            (
                Dns,
                Some(r#"{"name":"::1","service":"s"}"#),
                None,
                "[::1]:5002",
            ),
            (Dns, None, Some("a:1, [::1]:2"), "a:1 [::1]:2"),
            (DnsSrv, None, None, "_rqlite._tcp.rqlite"),
            (DnsSrv, path, Some("a:1"), "_rqlite._tcp.db"),
            (
                DnsSrv,
                Some(r#" {"service":"raft","name":"db."}"#),
                None,
                "_raft._tcp.db.",
            ),
        ] {
            assert_eq!(
                found(mode, config, hosts).as_deref(),
                Ok(expected),
                "{config:?}"
            );
        }
        for (mode, config, fragment) in [
            (Dns, r#"{"nmae":"db"}"#, "nmae"),
            (Dns, r#"{"port":70000}"#, "70000"),
            (DnsSrv, r#"{"name":"a b"}"#, "letters"),
            (DnsSrv, "/nonexistent/disco.json", "check --disco-config"),
        ] {
            let error = found(mode, Some(config), None).unwrap_err();
            assert!(error.contains(fragment), "{config}: {error}");
        }
    }
}
