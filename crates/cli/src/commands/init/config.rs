//! The file `sqlrep.toml`.

use super::addresses::listening;
use super::arguments::InitArguments;
use super::files::{self, absolute, read_file};
use super::secret::ClusterSecret;
use crate::commands::node::HTTP_PORT;
use crate::flags::address::Address;
use std::path::Path;
use toml::Table;
use toml_edit::DocumentMut;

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
        let parsed = read_file(&path)?.parse::<Table>();
        parsed
            .map(Self)
            .map_err(|error| invalid(&path, error.message()))
    }

    /// Stores the changes since [`read`](Self::read), and keeps the operator's comments.
    pub(super) fn update(&self, directory: &Path) -> Result<(), String> {
        let path = directory.join(CONFIG);
        let edited = edit(&read_file(&path)?, &self.0).map_err(|why| invalid(&path, &why))?;
        files::replace(&path, &edited)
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

/// Describes a syntax error. `why` must not be the parser's full message, which quotes a line that
/// may contain a password.
fn invalid(path: &Path, why: &str) -> String {
    format!("invalid {}: {why}", path.display())
}

/// Returns `old` with the keys and values of `wanted`. The other lines stay as they are.
fn edit(old: &str, wanted: &Table) -> Result<String, String> {
    let current: Table = toml::from_str(old).map_err(|error| error.message().to_owned())?;
    let mut document = parse_document(old)?;
    document.retain(|key, _| wanted.contains_key(key));

    let mut changed = wanted.clone();
    changed.retain(|key, value| current.get(key) != Some(value));
    for (key, value) in parse_document(&changed.to_string())?.iter() {
        // Unlike an insertion, an assignment keeps the comment above an existing key.
        document[key] = value.clone();
    }
    Ok(document.to_string())
}

fn parse_document(text: &str) -> Result<DocumentMut, String> {
    let parsed = text.parse::<DocumentMut>();
    parsed.map_err(|error| error.message().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_keeps_comments_and_never_an_outdated_value() {
        let wanted: Table = "a = 1\nc = 4\nd = 5".parse().unwrap();
        let old = "# Why\r\na = 1 # Because\r\nb = [\r\n2]\r\n# Above\r\nc = 3";
        assert_eq!(
            edit(old, &wanted).unwrap(),
            "# Why\na = 1 # Because\n# Above\nc = 4\nd = 5\n"
        );
    }
}
