//! Settings of one replica by name, as a URL and a configuration file give them. What nobody asks for is refused at the end.

use crate::error::{BackupError, settings};
use crate::redact::redact_url;
use std::collections::BTreeMap;
use std::path::Path;

/// Known to Litestream, and not done here, with the reason.
const REFUSED: [(&str, &str); 9] = [
    ("age", "files aren't encrypted"),
    (
        "skip-verify",
        "put the server's certificate where SSL_CERT_FILE says",
    ),
    ("storage-class", "set it for the bucket"),
    (
        "sse-customer-algorithm",
        "set the encryption for the bucket",
    ),
    ("sse-customer-key", "set the encryption for the bucket"),
    ("sse-customer-key-md5", "set the encryption for the bucket"),
    ("sse-customer-key-path", "set the encryption for the bucket"),
    ("sse-kms-key-id", "set the encryption for the bucket"),
    (
        "auto-recover",
        "a replica that doesn't fit gets the whole database again by itself",
    ),
];

/// What a configuration file may say for all replicas, whatever their kind.
const COMMON: [&str; 21] = [
    "access-key-id",
    "secret-access-key",
    "region",
    "bucket",
    "endpoint",
    "force-path-style",
    "sign-payload",
    "require-content-md5",
    "part-size",
    "concurrency",
    "account-name",
    "account-key",
    "sas-token",
    "host",
    "user",
    "password",
    "key-path",
    "host-key",
    "sync-interval",
    "max-sync-ltx-files",
    "validation-interval",
];

/// Values may be secrets, so it has no `Debug`.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    own: BTreeMap<String, String>,
    /// For names that aren't among its own; nobody has to ask for them.
    common: BTreeMap<String, String>,
}

impl Settings {
    /// Names are written `like-this`, or in URLs `likeThis`.
    pub(crate) fn put(&mut self, name: &str, value: String) {
        let mut plain = String::new();
        for letter in printable_name(name).chars() {
            if letter.is_ascii_uppercase() {
                plain.push('-');
            }
            plain.push(letter.to_ascii_lowercase());
        }
        self.own.insert(plain, value);
    }

    /// Takes over what isn't set here.
    pub(crate) fn fill(&mut self, other: Self) {
        for (name, value) in other.own {
            self.own.entry(name).or_insert(value);
        }
    }

    /// Adds a setting for replicas of every kind.
    pub(crate) fn put_common(&mut self, name: &str, value: String) -> Result<(), BackupError> {
        if !COMMON.contains(&name) {
            return Err(refusal(name, "configuration files"));
        }
        self.common.insert(name.to_owned(), value);
        Ok(())
    }

    /// Takes over settings for replicas of every kind.
    pub(crate) fn share(&mut self, other: &Self) {
        self.common.clone_from(&other.common);
    }

    /// An empty value is none.
    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        let own = self.own.remove(name).filter(|value| !value.is_empty());
        own.or_else(|| self.common.get(name).cloned())
            .filter(|value| !value.is_empty())
    }

    pub(crate) fn need(&mut self, kind: &str, name: &str) -> Result<String, BackupError> {
        let value = self.take(name);
        value.ok_or_else(|| settings(format!("the replica at {kind} has no {name}")))
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<Option<bool>, BackupError> {
        match self.take(name).as_deref().map(str::to_lowercase).as_deref() {
            None => Ok(None),
            Some("true" | "1" | "t" | "yes") => Ok(Some(true)),
            Some("false" | "0" | "f" | "no") => Ok(Some(false)),
            Some(_) => Err(settings(format!("{name} is true or false"))),
        }
    }

    /// Settings that change nothing here.
    pub(crate) fn idle(&mut self, names: &[&str]) {
        for name in names {
            self.own.remove(*name);
        }
    }

    /// Rejects credentials in a setting that is part of the destination's name, which is shown.
    pub(crate) fn check_public(&self) -> Result<(), BackupError> {
        for name in ["type", "path", "bucket", "host", "user", "account-name"] {
            let value = self.own.get(name).or_else(|| self.common.get(name));
            let is_url = |value: &&String| !Path::new(value).is_absolute() && value.contains(':');
            if let Some(value) = value.filter(is_url)
                && let shown = redact_url(value)
                && shown != *value
            {
                return Err(settings(format!(
                    "invalid replica {name} {shown:?}: it looks like a malformed or misplaced URL"
                )));
            }
        }
        Ok(())
    }

    /// Refuses what is left.
    pub(crate) fn end(self, kind: &str) -> Result<(), BackupError> {
        match self.own.first_key_value() {
            Some((name, _)) => Err(refusal(name, &format!("replicas at {kind}"))),
            None => Ok(()),
        }
    }
}

/// Cuts a setting's name at the first character that no name has. Errors quote unknown names, and
/// after a typo such as `password:secret` the value is part of the name.
pub(super) fn printable_name(name: &str) -> String {
    let is_foreign = |letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter);
    match name.find(is_foreign) {
        Some(end) => format!("{}...", &name[..end]),
        None => name.to_owned(),
    }
}

fn refusal(name: &str, of: &str) -> BackupError {
    let refused = REFUSED.iter().find(|(refused, _)| *refused == name);
    settings(match refused {
        Some((name, why)) => format!("{name} isn't supported: {why}"),
        None => format!("{of} have no setting {name}"),
    })
}
