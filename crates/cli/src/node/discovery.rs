//! `--disco-mode`: converts rqlite's configuration for DNS discovery to join targets. The node
//! resolves those targets again for every attempt to join.

use super::arguments::NodeArguments;
use super::file::FILE_BYTES_MAX;
use super::values::{DiscoMode, RAFT_PORT};
use crate::address::JoinTarget;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use sqlrep_access::read_text;
use std::path::Path;

/// rqlite's environment variable with a comma-separated list of addresses that replace the
/// configured DNS name.
const HOSTS_VARIABLE: &str = "RQLITE_DISCO_DNS_HOSTS";

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Dns {
    name: String,
    port: u16,
}

impl Default for Dns {
    fn default() -> Self {
        Self {
            name: "rqlite".to_owned(),
            port: RAFT_PORT,
        }
    }
}

#[derive(Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DnsSrv {
    name: String,
    service: String,
}

impl Default for DnsSrv {
    fn default() -> Self {
        let name = || "rqlite".to_owned();
        Self {
            name: name(),
            service: name(),
        }
    }
}

/// Returns the targets of `--join`, followed by those of `--disco-mode`.
pub(super) fn join_targets(arguments: &NodeArguments) -> Result<Vec<JoinTarget>, String> {
    let found = match (arguments.disco_mode, arguments.disco_config.as_deref()) {
        (Some(mode), config) => discover(mode, config, std::env::var(HOSTS_VARIABLE).ok())?,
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
    hosts: Option<String>,
) -> Result<Vec<JoinTarget>, String> {
    match mode {
        DiscoMode::Dns => {
            let Dns { name, port } = read(config)?;
            let named = format!("{name}:{port}");
            let hosts = hosts.filter(|hosts| !hosts.is_empty()).unwrap_or(named);
            hosts.split(',').map(|host| host.trim().parse()).collect()
        }
        DiscoMode::DnsSrv => {
            let DnsSrv { name, service } = read(config)?;
            Ok(vec![format!("_{service}._tcp.{name}").parse()?])
        }
    }
}

/// Parses `--disco-config`, which is either JSON or the path of a JSON file.
fn read<T: Default + DeserializeOwned>(config: Option<&str>) -> Result<T, String> {
    let Some(config) = config else {
        return Ok(T::default());
    };
    let text = match config.trim_start().starts_with('{') {
        true => config.to_owned(),
        false => read_text(Path::new(config), FILE_BYTES_MAX)
            .map_err(|error| format!("{error}; check --disco-config"))?,
    };
    serde_json::from_str(&text).map_err(|error| format!("invalid --disco-config: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(mode: DiscoMode, config: Option<&str>, hosts: Option<&str>) -> Result<String, String> {
        let found = discover(mode, config, hosts.map(str::to_owned))?;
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
            (Dns, None, None, "rqlite:4002"),
            (Dns, Some(r#"{"name":"db.svc","port":7}"#), None, "db.svc:7"),
            (Dns, path, Some(""), "db:4002"),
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
