//! The named settings of one destination, from a URL or a configuration file. Any setting that
//! remains unused after parsing is rejected.

use crate::error::{BackupError, settings};
use crate::redact::redact_url;
use std::collections::BTreeMap;
use std::path::Path;

/// Litestream settings that sqlrep doesn't support, each with a hint for the error message.
const UNSUPPORTED: [(&str, &str); 9] = [
    ("age", "backup files are not encrypted"),
    (
        "skip-verify",
        "add the server's certificate to the file named by SSL_CERT_FILE",
    ),
    ("storage-class", "configure the storage class on the bucket"),
    (
        "sse-customer-algorithm",
        "configure encryption on the bucket",
    ),
    ("sse-customer-key", "configure encryption on the bucket"),
    ("sse-customer-key-md5", "configure encryption on the bucket"),
    (
        "sse-customer-key-path",
        "configure encryption on the bucket",
    ),
    ("sse-kms-key-id", "configure encryption on the bucket"),
    (
        "auto-recover",
        "a full copy is uploaded automatically if the backup doesn't match the database",
    ),
];

/// Settings that a configuration file may specify globally, for destinations of every type.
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

/// Settings by name. The type doesn't implement `Debug`, because values may be secrets.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    own: BTreeMap<String, String>,
    /// Global defaults for names that are missing from `own`. Unused defaults are not an error.
    common: BTreeMap<String, String>,
}

impl Settings {
    /// Adds a setting. The name may be written `like-this` or, as in URLs, `likeThis`.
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

    /// Copies the settings of `other` that are not already set.
    pub(crate) fn fill(&mut self, other: Self) {
        for (name, value) in other.own {
            self.own.entry(name).or_insert(value);
        }
    }

    /// Adds a global default for destinations of every type.
    pub(crate) fn put_common(&mut self, name: &str, value: String) -> Result<(), BackupError> {
        if !COMMON.contains(&name) {
            return Err(unknown_setting_error(name, "the configuration file"));
        }
        self.common.insert(name.to_owned(), value);
        Ok(())
    }

    /// Replaces the global defaults with those of `other`.
    pub(crate) fn inherit_defaults(&mut self, other: &Self) {
        self.common.clone_from(&other.common);
    }

    /// Consumes a setting and returns its value or its global default. An empty value counts as
    /// unset.
    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        let own = self.own.remove(name).filter(|value| !value.is_empty());
        own.or_else(|| self.common.get(name).cloned())
            .filter(|value| !value.is_empty())
    }

    pub(crate) fn require(&mut self, kind: &str, name: &str) -> Result<String, BackupError> {
        let value = self.take(name);
        value.ok_or_else(|| {
            settings(format!(
                "missing setting {name} for a destination of type {kind}"
            ))
        })
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<Option<bool>, BackupError> {
        match self.take(name).as_deref().map(str::to_lowercase).as_deref() {
            None => Ok(None),
            Some("true" | "1" | "t" | "yes") => Ok(Some(true)),
            Some("false" | "0" | "f" | "no") => Ok(Some(false)),
            Some(_) => Err(settings(format!(
                "invalid value for {name}: expected true or false"
            ))),
        }
    }

    /// Discards settings that are accepted for compatibility but have no effect.
    pub(crate) fn ignore(&mut self, names: &[&str]) {
        for name in names {
            self.own.remove(*name);
        }
    }

    /// Rejects credentials in any setting that becomes part of the destination's displayed name.
    pub(crate) fn check_public(&self) -> Result<(), BackupError> {
        for name in ["type", "path", "bucket", "host", "user", "account-name"] {
            let value = self.own.get(name).or_else(|| self.common.get(name));
            let is_url = |value: &&String| !Path::new(value).is_absolute() && value.contains(':');
            if let Some(value) = value.filter(is_url)
                && let shown = redact_url(value)
                && shown != *value
            {
                return Err(settings(format!(
                    "invalid destination {name} {shown:?}: it looks like a malformed or \
                     misplaced URL"
                )));
            }
        }
        Ok(())
    }

    /// Fails if any setting has not been consumed.
    pub(crate) fn end(self, kind: &str) -> Result<(), BackupError> {
        match self.own.first_key_value() {
            Some((name, _)) => Err(unknown_setting_error(
                name,
                &format!("a destination of type {kind}"),
            )),
            None => Ok(()),
        }
    }
}

/// Truncates a setting's name at the first character that is invalid in a name. Errors quote
/// unknown names, and after a typo such as `password:secret` the value is part of the name.
pub(super) fn printable_name(name: &str) -> String {
    let is_foreign = |letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter);
    match name.find(is_foreign) {
        Some(end) => format!("{}...", &name[..end]),
        None => name.to_owned(),
    }
}

fn unknown_setting_error(name: &str, of: &str) -> BackupError {
    let unsupported = UNSUPPORTED
        .iter()
        .find(|(unsupported, _)| *unsupported == name);
    settings(match unsupported {
        Some((name, why)) => format!("{name} isn't supported: {why}"),
        None => format!("unknown setting {name} for {of}"),
    })
}
