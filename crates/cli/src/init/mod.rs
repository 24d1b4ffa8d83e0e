//! `sqlrep init`: writes the configuration of a node that uses TLS and passwords.
//!
//! The result consists of the ordinary files that the flags of `sqlrep node` name. The command
//! contacts no other machine: everything that the machines share is in the cluster secret.

mod authority;
mod files;
mod secret;

use crate::address::Address;
use crate::exit::Exit;
use crate::node::{HTTP_PORT, RAFT_PORT};
use crate::profile::{self, SYSTEM_DIRECTORY};
use crate::replicas::variable;
use crate::terminal;
use clap::Args;
use files::{File, Reader};
use secret::ClusterSecret;
use serde_json::json;
use sqlrep_backup::Destination;
use sqlrep_env::Env;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use toml::{Table, Value};

const CONFIG: &str = "sqlrep.toml";
const SECRET: &str = "cluster-secret";
const PASSWORD: &str = "admin-password";
const BACKUP_KEY: &str = "backup-key";
const ADMIN: &str = "admin";

/// Flags of `sqlrep init`.
#[derive(Args, Clone, Debug)]
pub(crate) struct InitArguments {
    /// Name or IP address at which clients and other nodes reach this machine. The default port of
    /// HTTPS is 4001. Default: with --join, the IP address that leads to that node
    #[arg(long, value_name = "HOST[:PORT]", required_unless_present = "join",
          visible_aliases = ["addr", "http-addr"],
          value_parser = |text: &str| with_port(text, HTTP_PORT))]
    address: Option<Address>,

    /// Address at which other nodes reach this node. Default: --address, with the next port
    #[arg(long, value_name = "HOST:PORT")]
    raft_addr: Option<Address>,

    /// Join the cluster of this node. The default port is 4002. Default: begin a new cluster
    #[arg(long, value_name = "HOST[:PORT]", requires = "secret", value_delimiter = ',',
          value_parser = |text: &str| with_port(text, RAFT_PORT))]
    join: Vec<Address>,

    /// The file cluster-secret from another machine of the cluster, or - for standard input
    #[arg(long, value_name = "FILE", requires = "join")]
    secret: Option<PathBuf>,

    /// Destination of an encrypted continuous backup, for all nodes. Default: none
    #[arg(long, value_name = "URL", conflicts_with = "join")]
    backup: Option<String>,

    /// Let applications on this machine open the database at this path. Default: none
    #[arg(long, value_name = "FILE")]
    mount: Option<PathBuf>,

    /// Directory for the configuration
    #[arg(long, value_name = "DIR", default_value = SYSTEM_DIRECTORY)]
    dir: PathBuf,

    /// Directory for the node's data. Default: /var/lib/sqlrep, or data within another --dir
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

fn with_port(text: &str, port: u16) -> Result<Address, String> {
    let has_port = text
        .rsplit_once(':')
        .is_some_and(|(_, it)| !it.ends_with(']'));
    let address: Address = match text.parse::<std::net::Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]:{port}").parse()?,
        Err(_) if has_port => text.parse()?,
        Err(_) => format!("{text}:{port}").parse()?,
    };
    match address.is_unspecified() {
        true => Err("other machines can't connect to a wildcard address".to_owned()),
        false => Ok(address),
    }
}

pub(crate) fn run(arguments: &InitArguments) -> Exit {
    terminal::print_result(init(arguments))
}

/// Returns an absolute path as text, because a service runs in another working directory.
fn absolute(path: &Path) -> Result<String, String> {
    let invalid = |why: String| format!("invalid path {}: {why}", path.display());
    let whole = std::path::absolute(path).map_err(|error| invalid(error.to_string()))?;
    let text = whole.into_os_string().into_string();
    text.map_err(|_| invalid("a configuration file can hold only UTF-8".to_owned()))
}

impl InitArguments {
    /// Returns the addresses for clients and for other nodes.
    fn addresses(&self) -> Result<(Address, Address), String> {
        let http = match &self.address {
            Some(address) => address.clone(),
            None => route_to(&self.join[0])?,
        };
        let next = || format!("{}:{}", http.host(), u32::from(http.port()) + 1).parse();
        let raft = self.raft_addr.clone().map_or_else(next, Ok)?;
        if raft == http || self.join.contains(&raft) {
            return Err(format!(
                "{raft} would belong to two ports or nodes; choose another --address or --raft-addr"
            ));
        }
        if raft.is_loopback() && !self.join.iter().all(Address::is_loopback) {
            return Err(format!(
                "other machines can't reach {raft}; choose another --address"
            ));
        }
        Ok((http, raft))
    }

    fn backup_url(&self) -> Result<Option<String>, String> {
        let Some(url) = &self.backup else {
            return Ok(None);
        };
        Destination::parse(url, &variable).map_err(|error| format!("--backup: {error}"))?;
        match url.contains(':') {
            true => Ok(Some(url.clone())),
            false => absolute(Path::new(url)).map(Some),
        }
    }

    fn config(
        &self,
        secret: &ClusterSecret,
        http: &Address,
        raft: &Address,
    ) -> Result<Table, String> {
        let mut config = Table::new();
        let mut set = |key: &str, value: String| config.insert(key.to_owned(), value.into());
        let is_default = http.port() == HTTP_PORT;
        let name = is_default.then(|| http.host().to_owned());
        set("node-id", name.unwrap_or_else(|| http.to_string()));
        let data = match self.dir == Path::new(SYSTEM_DIRECTORY) {
            true => PathBuf::from("/var/lib/sqlrep"),
            false => self.dir.join("data"),
        };
        set(
            "data-dir",
            absolute(self.data_dir.as_ref().unwrap_or(&data))?,
        );
        for (port, address) in [("http", http), ("raft", raft)] {
            set(&format!("{port}-addr"), listening(address));
            set(&format!("{port}-adv-addr"), address.to_string());
        }
        for (key, file) in [
            ("node-secret", "node-secret"),
            ("http-cert", "cert.pem"),
            ("http-key", "key.pem"),
            ("auth", "users.json"),
        ] {
            set(key, absolute(&self.dir.join(file))?);
        }
        if let Some(backup) = &secret.backup {
            set("backup", backup.url.clone());
            set(BACKUP_KEY, absolute(&self.dir.join(BACKUP_KEY))?);
        }
        if let Some(mount) = &self.mount {
            set("mount", absolute(mount)?);
        }
        set("mount-reads", "lease".to_owned());
        if !self.join.is_empty() {
            let join = Vec::from_iter(self.join.iter().map(ToString::to_string));
            config.insert("join".to_owned(), join.into());
        }
        Ok(config)
    }
}

/// Returns the local address that the route to `other` begins at. No packet is sent.
fn route_to(other: &Address) -> Result<Address, String> {
    let find = |any: &str| {
        let socket = UdpSocket::bind(any)?;
        socket.connect(other.to_string())?;
        socket.local_addr()
    };
    let own = find("0.0.0.0:0").or_else(|error| find("[::]:0").map_err(|_| error));
    let own = own.map_err(|error| format!("found no route to {other}: {error}; add --address"))?;
    with_port(&own.ip().to_string(), HTTP_PORT)
}

/// A name may resolve to an address that isn't the machine's own, as behind NAT, so a node listens
/// on all of its addresses.
fn listening(address: &Address) -> String {
    match address.host() {
        _ if address.is_loopback() => address.to_string(),
        host if host.starts_with('[') => format!("[::]:{}", address.port()),
        _ => format!("0.0.0.0:{}", address.port()),
    }
}

fn client_profile(own: String, first: &str) -> Table {
    let mut addresses = vec![own, first.to_owned()];
    addresses.dedup();
    let entries: [(&str, Value); 4] = [
        ("addr", addresses.into()),
        ("user", ADMIN.into()),
        ("password-file", PASSWORD.into()),
        ("ca-cert", "ca.pem".into()),
    ];
    entries
        .map(|(key, value)| (key.to_owned(), value))
        .into_iter()
        .collect()
}

fn init(arguments: &InitArguments) -> Result<String, String> {
    let (env, (http, raft)) = (Env::real(), arguments.addresses()?);
    let url = format!("https://{http}");
    let secret = match &arguments.secret {
        Some(file) => ClusterSecret::read(file)?,
        None => ClusterSecret::generate(&env, url.clone(), arguments.backup_url()?)?,
    };
    let (certificate, key) = secret.authority.issue(http.host(), &env)?;
    let users = json!([
        { "username": ADMIN, "password": secret.password_hash, "perms": ["all"] },
        { "username": "*", "perms": ["ready"] },
    ]);
    let file = |name, reader, text| File { name, reader, text };
    let mut all = vec![
        file(SECRET, Reader::Operator, secret.encode()),
        file(PASSWORD, Reader::Operator, secret.password.clone()),
        file(
            profile::FILE_NAME,
            Reader::Operator,
            client_profile(url.clone(), &secret.first).to_string(),
        ),
        file("ca.pem", Reader::Node, secret.authority.certificate.clone()),
        file("cert.pem", Reader::Node, certificate),
        file("key.pem", Reader::Node, key),
        file("node-secret", Reader::Node, secret.node_secret.clone()),
        file("users.json", Reader::Node, format!("{users:#}")),
        file(
            CONFIG,
            Reader::Node,
            arguments.config(&secret, &http, &raft)?.to_string(),
        ),
    ];
    let backup_key = secret.backup.iter().map(|backup| backup.key.clone());
    all.extend(backup_key.map(|key| file(BACKUP_KEY, Reader::Node, key)));
    files::create_all(&arguments.dir, &all)?;
    Ok(next_steps(arguments, &url, &raft, secret.backup.is_some()))
}

fn next_steps(arguments: &InitArguments, url: &str, raft: &Address, has_backup: bool) -> String {
    let path = |name| arguments.dir.join(name).display().to_string();
    let (start, profile) = match arguments.dir == Path::new(SYSTEM_DIRECTORY) {
        true => ("systemctl enable --now sqlrep".to_owned(), String::new()),
        false => (
            format!("sqlrep node --config {}", path(CONFIG)),
            format!(" --profile {}", path(profile::FILE_NAME)),
        ),
    };
    let mut lines = vec![
        format!("Start the node:\n  {start}"),
        format!(
            "Connect to {url} as {ADMIN}, whose password is in {}:",
            path(PASSWORD)
        ),
        format!("  sqlrep shell{profile}"),
    ];
    let directory = arguments.mount.as_deref().and_then(Path::parent);
    if let Some(missing) = directory.filter(|it| *it != Path::new("") && !it.is_dir()) {
        let missing = missing.display();
        lines.insert(
            0,
            format!("Create {missing}, and let the node write there."),
        );
    }
    if arguments.join.is_empty() {
        lines.push(format!(
            "Copy {} to each further machine, and run there:",
            path(SECRET)
        ));
        lines.push(format!("  sqlrep init --join {raft} --secret {SECRET}"));
        if has_backup {
            let key = path(BACKUP_KEY);
            lines.push(format!(
                "Keep a copy of {key} elsewhere: a restore needs it."
            ));
        }
    } else {
        lines.push(format!(
            "If the first machine's {CONFIG} has no join yet, add this line, so that it doesn't\n\
             form a second cluster after losing its data:\n  join = [\"{raft}\"]"
        ));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_gets_the_default_port_and_a_matching_listener() {
        for (text, advertised, listener) in [
            ("db1", "db1:4001", "0.0.0.0:4001"),
            ("10.0.0.1:5001", "10.0.0.1:5001", "0.0.0.0:5001"),
            ("127.0.0.2", "127.0.0.2:4001", "127.0.0.2:4001"),
            ("fd00::1", "[fd00::1]:4001", "[::]:4001"),
            ("[fd00::1]", "[fd00::1]:4001", "[::]:4001"),
        ] {
            let address = with_port(text, HTTP_PORT).unwrap();
            assert_eq!(address.to_string(), advertised);
            assert_eq!(listening(&address), listener);
        }
        for text in ["0.0.0.0", "", "db1:x", "https://db1"] {
            assert!(with_port(text, HTTP_PORT).is_err(), "{text}");
        }
    }
}
