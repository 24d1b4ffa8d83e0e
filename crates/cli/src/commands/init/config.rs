//! The file `sqlrep.toml`.

use super::addresses::listening;
use super::arguments::InitArguments;
use super::secret::ClusterSecret;
use crate::commands::node::HTTP_PORT;
use crate::flags::address::Address;
use sqlrep_access::read_text;
use std::path::Path;
use toml::Table;

pub(super) const CONFIG: &str = "sqlrep.toml";

const BYTES_MAX: u64 = 1 << 20;

pub(super) struct Config(pub(super) Table);

/// Returns an absolute path as text, because a service runs in another working directory.
pub(super) fn absolute(path: &Path) -> Result<String, String> {
    let invalid = |why: String| format!("invalid path {}: {why}", path.display());
    let whole = std::path::absolute(path).map_err(|error| invalid(error.to_string()))?;
    let text = whole.into_os_string().into_string();
    text.map_err(|_| invalid("a configuration file can hold only UTF-8".to_owned()))
}

pub(super) fn read_file(path: impl AsRef<Path>) -> Result<String, String> {
    read_text(path.as_ref(), BYTES_MAX).map_err(|error| error.to_string())
}

impl Config {
    pub(super) fn new(
        arguments: &InitArguments,
        secret: &ClusterSecret,
        (http, raft): &(Address, Address),
    ) -> Result<Self, String> {
        let mut config = secret.config.clone();
        let mut set = |key: &str, value: String| config.insert(key.to_owned(), value.into());
        let is_default = http.port() == HTTP_PORT;
        let name = is_default.then(|| http.host().to_owned());
        set("node-id", name.unwrap_or_else(|| http.to_string()));
        let data = match arguments.is_service() {
            true => "/var/lib/sqlrep".into(),
            false => arguments.dir.join("data"),
        };
        set(
            "data-dir",
            absolute(arguments.data_dir.as_ref().unwrap_or(&data))?,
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
            set(key, absolute(&arguments.dir.join(file))?);
        }
        if let Some(url) = secret.backup_url() {
            set("backup", url.to_owned());
        }
        if secret.backup_key().is_some() {
            set("backup-key", absolute(&arguments.dir.join("backup-key"))?);
        }
        if let Some(mount) = &arguments.mount {
            if secret.config.get("mode") == Some(&"statement".into()) {
                return Err("--mount requires page mode, but the mode is statement".to_owned());
            }
            set("mount", absolute(mount)?);
        }
        if arguments.mount_user.is_some() {
            set("mount-mode", "0660".to_owned());
        }
        if let Some(begin) = &arguments.mount_begin {
            set("mount-begin", begin.clone());
        }
        set("mount-reads", "lease".to_owned());
        match arguments.others(&raft.to_string())? {
            others if others.is_empty() => config.insert("join-only".to_owned(), true.into()),
            others => config.insert("join".to_owned(), others.into()),
        };
        Ok(Self(config))
    }

    pub(super) fn read(directory: &Path) -> Result<Self, String> {
        let path = directory.join(CONFIG);
        // The parser's full message quotes the line, which may contain a password.
        let invalid =
            |error: toml::de::Error| format!("invalid {}: {}", path.display(), error.message());
        read_file(&path)?.parse().map(Self).map_err(invalid)
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.as_str()
    }

    pub(super) fn require(&self, key: &str) -> Result<&str, String> {
        self.get(key)
            .ok_or_else(|| format!("{CONFIG} lacks {key}, which sqlrep init needs"))
    }
}
