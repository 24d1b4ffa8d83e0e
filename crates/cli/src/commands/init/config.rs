//! The file `sqlrep.toml`.

use super::addresses::listening;
use super::arguments::InitArguments;
use super::files::{self, absolute, read_file};
use super::secret::ClusterSecret;
use crate::commands::node::HTTP_PORT;
use crate::flags::address::Address;
use std::path::Path;
use toml::Table;

pub(super) const CONFIG: &str = "sqlrep.toml";

pub(super) struct Config(pub(super) Table);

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
        if let Some(retention) = arguments.backup_retention() {
            if secret.backup_url().is_none() {
                return Err("--backup-retention needs --backup".to_owned());
            }
            set("backup-retention", retention);
        }
        if secret.backup_key().is_some() {
            set("backup-key", absolute(&arguments.dir.join("backup-key"))?);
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

    /// Stores the changes since [`read`](Self::read), and keeps the operator's comments.
    pub(super) fn update(&self, directory: &Path) -> Result<(), String> {
        let path = directory.join(CONFIG);
        files::replace(&path, &edit(&read_file(&path)?, &self.0))
    }

    pub(super) fn set(&mut self, key: &str, value: impl Into<toml::Value>) {
        self.0.insert(key.to_owned(), value.into());
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.as_str()
    }

    pub(super) fn require(&self, key: &str) -> Result<&str, String> {
        self.get(key)
            .ok_or_else(|| format!("{CONFIG} lacks {key}, which sqlrep init needs"))
    }
}

/// Returns a text with the keys of `wanted`, and with as many lines of `old` as possible.
fn edit(old: &str, wanted: &Table) -> String {
    let is_outdated = |line: &str| {
        let entries = line.parse::<Table>().unwrap_or_default();
        (entries.iter()).any(|(key, value)| wanted.get(key) != Some(value))
    };
    let kept = Vec::from_iter(old.lines().filter(|line| !is_outdated(line))).join("\n");
    let present = kept.parse::<Table>().unwrap_or_default();
    let mut added = wanted.clone();
    added.retain(|key, _| !present.contains_key(key));
    let edited = format!("{kept}\n{added}");
    // An outdated value that spans several lines can't be removed in this way.
    match edited.parse::<Table>() {
        Ok(result) if result == *wanted => edited,
        _ => wanted.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_keeps_comments_and_never_an_outdated_value() {
        let wanted: Table = "a = 1\nc = 4\nd = 5".parse().unwrap();
        assert_eq!(
            edit("# Why\r\na = 1 # Because\r\nb = 2\r\nc = 3", &wanted),
            "# Why\na = 1 # Because\nc = 4\nd = 5\n"
        );
        assert_eq!(edit("a = 1\nb = [\n2]", &wanted), wanted.to_string());
    }
}
