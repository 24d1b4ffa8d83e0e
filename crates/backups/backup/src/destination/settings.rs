//! The named settings of one destination, from a URL or a configuration file. Any setting that
//! remains unused after parsing is rejected.

use crate::error::{BackupError, settings};
use crate::redact::redact_url;
use std::collections::BTreeMap;
use std::path::Path;

/// Settings that a configuration file may specify globally, for destinations of every type.
const COMMON: [&str; 27] = [
    "access-key-id",
    "secret-access-key",
    "region",
    "bucket",
    "endpoint",
    "force-path-style",
    "sign-payload",
    "sign-accept-encoding",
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
    "concurrent-writes",
    "skip-verify",
    "storage-class",
    "sse-customer-algorithm",
    "sse-customer-key",
    "sse-customer-key-md5",
    "sse-customer-key-path",
    "sse-kms-key-id",
];

/// Settings in which surrounding white space can have a meaning. In the last two, a space is a `+`
/// that wasn't escaped in a URL.
const VERBATIM: [&str; 4] = [
    "path",
    "password",
    "sse-customer-key",
    "sse-customer-key-md5",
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
    pub(crate) fn put_common(&mut self, name: &str, value: String) {
        self.common.insert(name.to_owned(), value);
    }

    /// Returns a setting without consuming it. Global defaults aren't considered.
    pub(super) fn own(&self, name: &str) -> Option<&str> {
        self.own.get(name).map(String::as_str)
    }

    /// Replaces the global defaults with those of `other`.
    pub(crate) fn inherit_defaults(&mut self, other: &Self) {
        self.common.clone_from(&other.common);
    }

    /// Consumes a setting and returns its value or its global default. An empty value counts as
    /// unset. Most values are trimmed, because a secret often ends with a newline.
    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        let own = self.own.remove(name);
        let mut values =
            own.iter()
                .chain(self.common.get(name))
                .map(|value| match VERBATIM.contains(&name) {
                    true => value.as_str(),
                    false => value.trim(),
                });
        values.find(|value| !value.is_empty()).map(str::to_owned)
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
        let invalid = || settings(format!("invalid value for {name}: expected true or false"));
        let flag = self.take(name).map(|text| parse_flag(&text));
        flag.map(|flag| flag.ok_or_else(invalid)).transpose()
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
    pub(crate) fn end(mut self, kind: &str) -> Result<(), BackupError> {
        // No request has an `Accept-Encoding` header, so both values give the same signature.
        self.flag("sign-accept-encoding")?;
        if self.flag("skip-verify")? == Some(true) && kind == "s3" {
            return Err(settings(
                "skip-verify isn't supported: add the server's certificate to the file named by \
                 SSL_CERT_FILE",
            ));
        }
        match self.own.first_key_value() {
            Some((name, _)) => Err(settings(format!(
                "unknown setting {name} for a destination of type {kind}"
            ))),
            None => Ok(()),
        }
    }
}

/// Returns whether a configuration file may specify the setting `name` globally.
pub(super) fn is_common(name: &str) -> bool {
    COMMON.contains(&name)
}

/// Parses a boolean in the notation of YAML 1.1 or of a URL parameter.
pub(super) fn parse_flag(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "y" | "on" => Some(true),
        "false" | "f" | "0" | "no" | "n" | "off" => Some(false),
        _ => None,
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
