//! `sqlrep init backup-key`, which rotates the keys of a configured machine.
//!
//! Invariant: only `--prune` removes a key, and only after it has read the backup.

use super::arguments::{KeyChange, Place};
use super::config::Config;
use super::files::read_file;
use super::identities::{combine, merge, public_keys, without};
use super::names::SECRET;
use super::renew::{read_own_secret, read_saved_secret, refresh};
use super::{destination, files};
use crate::client::profile::SYSTEM_DIRECTORY;
use crate::commands::backups::key_table;
use sqlrep_backup::rotation::KeyUse;
use sqlrep_backup::{BackupKey, generate_age_key};
use std::path::Path;

pub(super) fn run(change: &KeyChange, place: &Place) -> Result<String, String> {
    let (dir, saved) = (&place.dir, place.secret_file());
    let config = Config::read(dir)?;
    let file = Path::new(config.require("backup-key")?);
    BackupKey::read(file).map_err(|error| error.to_string())?;
    let own = read_file(file)?;
    let uses = |keys: &str| {
        destination::key_uses(
            config.require("backup")?,
            keys,
            dir == Path::new(SYSTEM_DIRECTORY),
        )
    };
    if !(change.new || change.prune || change.from.is_some()) {
        return Ok(key_table(&uses(&own)?));
    }
    // A machine needn't keep its secret, but a new key must reach the saved one.
    let has_secret = change.new || place.secret.is_some() || saved.exists();
    let secret = has_secret.then(|| read_saved_secret(place)).transpose()?;
    let known = combine(
        &own,
        secret
            .as_ref()
            .and_then(|it| it.backup_key())
            .unwrap_or_default(),
    );
    let (keys, report) = match &change.from {
        Some(from) => (import(from, dir, &known)?, String::new()),
        None if change.prune => prune(&known, &uses(&known)?)?,
        None => (
            merge(&generate_age_key(), &known),
            format!(
                "Replace your saved copy of {SECRET} now: a restore needs the new key.\n\
                 Copy it to each other machine, and run there:\n  \
                 sqlrep init backup-key --from {SECRET}\n"
            ),
        ),
    };
    if keys == own && keys == known && change.prune {
        return Ok(report);
    }
    // The secret comes first, so that the node never uses a key that the secret lacks.
    let mut updated = Vec::new();
    if let Some(mut secret) = secret {
        refresh(&mut secret, &config, dir)?;
        if let Some(backup) = &mut secret.backup {
            backup.key.clone_from(&keys);
        }
        files::replace(&saved, &secret.encode())?;
        updated.push(saved.display().to_string());
    }
    files::replace(file, &keys)?;
    updated.push(file.display().to_string());
    Ok(format!("Updated {}.\n{report}", updated.join(" and ")))
}

fn import(from: &Path, directory: &Path, own: &str) -> Result<String, String> {
    let secret = read_own_secret(from, directory)?;
    let given = secret.backup_key().unwrap_or_default();
    // An outdated secret would bring an old key back into use.
    if !public_keys(own)
        .first()
        .is_some_and(|first| public_keys(given).contains(first))
    {
        return Err(format!(
            "{} lacks this machine's newest backup key, so it may be outdated. If it is current, \
             stop this node, copy that machine's backup-key to the start of this machine's, and \
             start the node again",
            from.display()
        ));
    }
    let keys = merge(given, own);
    BackupKey::parse(&keys, "").map_err(|error| format!("{}: {error}", from.display()))?;
    Ok(keys)
}

/// Returns the remaining keys and a report.
fn prune(keys: &str, uses: &[KeyUse]) -> Result<(String, String), String> {
    let old = uses
        .iter()
        .filter(|row| row.key != uses[0].key && row.key.is_some());
    let (unused, needed): (Vec<_>, Vec<_>) = old.partition(|row| row.newest + row.earlier == 0);
    if unused.is_empty() && !needed.is_empty() {
        return Err(format!(
            "the backup still needs every old key; repeat this when its restore points have \
             expired\n{}",
            key_table(uses).trim_end()
        ));
    }
    let unused = Vec::from_iter(unused.iter().filter_map(|row| row.key.clone()));
    let report = format!(
        "Old keys: {} removed, {} still needed.\n",
        unused.len(),
        needed.len()
    );
    Ok((without(keys, &unused), report))
}
