//! The cluster secret: everything that the machines of a cluster share, as one line of text.
//!
//! People copy it by hand, and base64 that has lost a whole line can still be valid JSON. The first
//! key is therefore a checksum of all that follows it. A release that doesn't know the key ignores
//! it, and writes secrets that only their [contents](unsummed) can vouch for.

#[cfg(test)]
mod tests;
mod unsummed;

use super::authority::Authority;
use super::names::ADMIN;
use crate::services::{Application, Catalog};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use sqlrep_access::{hash_password, read_text};
use sqlrep_env::Env;
use std::collections::BTreeSet;
use std::path::Path;
use xxhash_rust::xxh3::xxh3_64;

/// Identifies the format. The secret follows as a JSON object, in URL-safe base64 without padding.
const PREFIX: &str = "sqlrep1-";

/// The format of release 0.1.7 with an application.
const APPLICATION_PREFIX: &str = "sqlrep2-";

/// The format with services. Earlier releases must reject it, because they would set up a machine
/// whose applications write to local files.
const SERVICES_PREFIX: &str = "sqlrep3-";

const BYTES_MAX: u64 = 4 << 20;

/// The start of the JSON. It shares a line with the prefix, so it can't be lost unnoticed.
const CHECKSUM_KEY: &str = r#"{"checksum":"#;

#[derive(Serialize, Deserialize)]
pub(super) struct ClusterSecret {
    pub(super) node_secret: String,
    pub(super) authority: Authority,
    /// The administrator's password.
    pub(super) password: String,
    /// Nodes compare their users files, so all of them need the same salt.
    pub(super) password_hash: String,
    /// The URL of the first machine.
    pub(super) first: String,
    pub(super) backup: Option<Backup>,
    /// The further names in every machine's certificate.
    #[serde(default)]
    pub(super) names: BTreeSet<String>,
    /// The text of the users file, once the secret has been refreshed.
    pub(super) users: Option<String>,
    /// The keys of the configuration that all machines need.
    #[serde(default)]
    pub(super) config: toml::Table,
    /// The services as of the time when the secret was written.
    #[serde(default, skip_serializing_if = "Catalog::is_empty")]
    pub(super) services: Catalog,
    /// The one service of release 0.1.7, which becomes one of `services` when the secret is read.
    #[serde(default, skip_serializing)]
    application: Option<Application>,
}

/// A text is empty if the configuration lacks it.
#[derive(Serialize, Deserialize)]
pub(super) struct Backup {
    pub(super) url: String,
    /// The text of an age identity file.
    pub(super) key: String,
}

fn without_prefix(text: &str) -> Option<&str> {
    let prefixes = [PREFIX, APPLICATION_PREFIX, SERVICES_PREFIX];
    prefixes.iter().find_map(|prefix| text.strip_prefix(prefix))
}

/// Returns the JSON object that has a checksum and then `fields`, which end with the brace.
fn with_checksum(fields: &str) -> String {
    let checksum = xxh3_64(fields.as_bytes());
    format!(r#"{CHECKSUM_KEY}"{checksum:016x}",{fields}"#)
}

impl ClusterSecret {
    pub(super) fn generate(env: &Env, first: String) -> Result<Self, String> {
        let random = |words: usize| -> String {
            let word = || format!("{:016x}", env.entropy.next());
            std::iter::repeat_with(word).take(words).collect()
        };
        let password = random(2);
        Ok(Self {
            node_secret: random(4),
            authority: Authority::generate(env)?,
            password_hash: hash_password(&password, &*env.entropy),
            password,
            first,
            backup: None,
            names: BTreeSet::new(),
            users: None,
            config: toml::Table::new(),
            services: Catalog::default(),
            application: None,
        })
    }

    pub(super) fn backup_url(&self) -> Option<&str> {
        Some(&*self.backup.as_ref()?.url).filter(|it| !it.is_empty())
    }

    pub(super) fn backup_key(&self) -> Option<&str> {
        Some(&*self.backup.as_ref()?.key).filter(|it| !it.is_empty())
    }

    /// Returns the text of the users file.
    pub(super) fn users_file(&self) -> String {
        let users = serde_json::json!([
            { "username": ADMIN, "password": self.password_hash, "perms": ["all"] },
            { "username": "*", "perms": ["ready"] },
        ]);
        self.users.clone().unwrap_or_else(|| format!("{users:#}"))
    }

    pub(super) fn encode(&self) -> String {
        let json = serde_json::to_string(self).expect("strings serialize to JSON");
        let json = with_checksum(&json[1..]);
        let prefix = match self.services.is_empty() {
            true => PREFIX,
            false => SERVICES_PREFIX,
        };
        format!("{prefix}{}", URL_SAFE_NO_PAD.encode(json))
    }

    pub(super) fn read(file: &Path) -> Result<Self, String> {
        // An error must not quote a secret that was given in place of its file.
        if without_prefix(&file.to_string_lossy()).is_some() && !file.exists() {
            return Err(
                "--secret takes a file, because other users can read command lines; use - \
                        to paste the secret into standard input"
                    .to_owned(),
            );
        }
        let path = match file == Path::new("-") {
            true => Path::new("/dev/stdin"),
            false => file,
        };
        let text = read_text(path, BYTES_MAX).map_err(|error| format!("--secret: {error}"))?;
        Self::decode(&text).map_err(|why| format!("invalid --secret {}: {why}", file.display()))
    }

    /// Ignores white space, which a terminal or a mail program may have added.
    fn decode(text: &str) -> Result<Self, String> {
        let text: String = text.split_whitespace().collect();
        let Some(encoded) = without_prefix(&text) else {
            return Err(format!(
                "expected the file cluster-secret, which begins with {PREFIX}, \
                 {APPLICATION_PREFIX} or {SERVICES_PREFIX}"
            ));
        };
        Self::decode_intact(encoded)
            .ok_or_else(|| "the secret is incomplete or damaged; copy it again".to_owned())
    }

    fn decode_intact(encoded: &str) -> Option<Self> {
        let json = String::from_utf8(URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
        let mut secret: Self = serde_json::from_str(&json).ok()?;
        secret.services.merge(&secret.application.take());
        let is_intact = match json.starts_with(CHECKSUM_KEY) {
            true => with_checksum(json.split_once(',')?.1) == json,
            false => unsummed::has_keys_of_a_release(&json) && secret.has_intact_values(),
        };
        is_intact.then_some(secret)
    }

    fn has_intact_values(&self) -> bool {
        // Only a refresh, which adds the users, brings in a password or a node secret of any form.
        let has_generated_lengths = self.node_secret.len() == 64 && self.password.len() == 32;
        (has_generated_lengths || self.users.is_some())
            && self.authority.is_complete()
            && unsummed::is_intact_hash(&self.password_hash)
            && unsummed::is_intact_users_file(&self.users_file(), &self.password_hash)
            && unsummed::is_intact_url(&self.first)
            && self.backup_key().is_none_or(unsummed::is_intact_key_file)
    }
}
