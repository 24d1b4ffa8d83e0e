//! Compares a cluster secret with a machine that is already configured.
//!
//! Nothing shows which of the two is newer, so the operator has to choose.

use super::config::{CONFIG, Config};
use super::files::read_file;
use super::identities::public_keys;
use super::names::{PASSWORD, SECRET};
use super::renew::SHARED_KEYS;
use super::secret::ClusterSecret;
use std::path::Path;

/// Fails if `secret` would have set up the machine differently.
pub(super) fn check(
    secret: &ClusterSecret,
    config: &Config,
    directory: &Path,
) -> Result<(), String> {
    let file = directory.join(SECRET);
    let own = file
        .exists()
        .then(|| ClusterSecret::read(&file))
        .transpose()?;
    let mut different = different_keys(secret, config)?;
    // The secret that the machine was set up with has nothing newer than the other files.
    let is_own = own
        .as_ref()
        .is_some_and(|it| it.encode() == secret.encode());
    if !is_own || secret.users.is_some() {
        different.extend(different_settings(secret, config, directory)?);
    }
    if own.is_some_and(|own| !secret.names.is_subset(&own.names)) {
        different.push("the names in cert.pem".to_owned());
    }
    if different.is_empty() {
        return Ok(());
    }
    Err(format!(
        "--secret differs from the configuration in {}: {}. sqlrep init replaces no file. To use \
         the secret, move the directory's files away, keep them for their backup key, and repeat \
         the command. To use those files, omit --secret",
        directory.display(),
        different.join(", ")
    ))
}

fn read(config: &Config, key: &str) -> Result<Option<String>, String> {
    config.get(key).map(read_file).transpose()
}

fn differs(own: Option<String>, given: &str) -> bool {
    own.is_some_and(|own| !own.trim().lines().eq(given.trim().lines()))
}

fn different_keys(secret: &ClusterSecret, config: &Config) -> Result<Vec<String>, String> {
    let mut different = Vec::new();
    if differs(read(config, "node-secret")?, &secret.node_secret) {
        different.push("node-secret".to_owned());
    }
    if read(config, "backup-key")?.as_deref().map(public_keys)
        != secret.backup_key().map(public_keys)
    {
        different.push("backup-key".to_owned());
    }
    Ok(different)
}

fn different_settings(
    secret: &ClusterSecret,
    config: &Config,
    directory: &Path,
) -> Result<Vec<String>, String> {
    let (mut different, password) = (Vec::new(), directory.join(PASSWORD));
    if differs(read(config, "auth")?, &secret.users_file()) {
        different.push("users.json".to_owned());
    }
    if differs(
        password
            .exists()
            .then(|| read_file(&password))
            .transpose()?,
        &secret.password,
    ) {
        different.push(PASSWORD.to_owned());
    }
    let keys = SHARED_KEYS
        .into_iter()
        .filter(|key| config.0.get(*key) != secret.config.get(*key));
    let backup = (config.get("backup") != secret.backup_url()).then_some("backup");
    different.extend(keys.chain(backup).map(|key| format!("{key} in {CONFIG}")));
    Ok(different)
}
