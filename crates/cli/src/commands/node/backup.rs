//! The flags for backups, and for the initial database of a new cluster.

use super::arguments::NodeArguments;
use crate::commands::backups::variable;
use sqlrep_backup::{BackupError, BackupKey, Destination, Levels, Owner};
use sqlrep_node::ContinuousBackup;
use sqlrep_server::{AutoBackup, AutoRestore, Seed, ServerOptions};

pub(super) fn configure(
    arguments: &NodeArguments,
    server: &mut ServerOptions,
) -> Result<(), String> {
    let key = arguments
        .backup_key
        .as_deref()
        .map(BackupKey::watch)
        .transpose();
    let key = key.map_err(|error| format!("--backup-key: {error}"))?;
    server.node.backup = continuous_backup(arguments, key.as_ref())?;
    server.node.backup_takeover = parse_takeover(arguments)?;
    let auto_backup = arguments.auto_backup.as_deref().map(AutoBackup::read);
    let auto_backup = auto_backup.transpose().map_err(|error| error.to_string())?;
    server.auto_backup = auto_backup.map(|backup| backup.with_key(key.as_ref()));
    server.seed = seed(arguments, key.as_ref())?;
    server.seed_key = key;
    server.restores_incomplete = arguments.restore_incomplete.unwrap_or(false);
    server.restores_data_only = arguments.restore_data_only.unwrap_or(false);
    Ok(())
}

fn parse_url(url: &str) -> Result<Destination, BackupError> {
    Destination::parse(url, &variable)
}

/// Returns the continuous backup settings, or `None` if `--backup` is not set.
fn continuous_backup(
    arguments: &NodeArguments,
    key: Option<&BackupKey>,
) -> Result<Option<ContinuousBackup>, String> {
    let mut levels = Levels::default();
    if let Some(interval) = arguments.backup_snapshot_interval {
        if interval.0.is_zero() {
            return Err("--backup-snapshot-interval is 0; it must be positive".to_owned());
        }
        levels.snapshot = interval.0;
    }
    let Some(url) = &arguments.backup else {
        return Ok(None);
    };
    let store = parse_url(url).and_then(|destination| destination.with_key(key).open());
    let mut backup = ContinuousBackup::new(store.map_err(|error| format!("--backup: {error}"))?);
    backup.levels = levels;
    if let Some(interval) = arguments.backup_interval {
        backup.interval = interval.0;
    }
    if let Some(period) = arguments.backup_proof_interval {
        backup.prove = (!period.0.is_zero()).then_some(period.0);
    }
    Ok(Some(backup))
}

fn parse_takeover(arguments: &NodeArguments) -> Result<Vec<Owner>, String> {
    let owners = &arguments.backup_takeover;
    if !owners.is_empty() && arguments.backup.is_none() && arguments.auto_backup.is_none() {
        return Err("--backup-takeover requires --backup or --auto-backup".to_owned());
    }
    let owners = owners.iter().map(|owner| owner.parse());
    let owners = owners.collect::<Result<_, BackupError>>();
    owners.map_err(|error| format!("--backup-takeover: {error}"))
}

/// Returns the source of the initial database. The flags for it are mutually exclusive, but the
/// configuration file can set several. All of them are validated, and the first of `init-from`,
/// `auto-restore` and `restore-from` is used.
fn seed(arguments: &NodeArguments, key: Option<&BackupKey>) -> Result<Option<Seed>, String> {
    let file = super::mount::seed_file(arguments)?.map(Seed::File);
    let upload = arguments.auto_restore.as_deref().map(AutoRestore::read);
    let upload = upload.transpose().map_err(|error| error.to_string())?;
    let upload = upload.map(|restore| Seed::AutoRestore(Box::new(restore.with_key(key))));
    let source = arguments.restore_from.as_deref().map(parse_url).transpose();
    let source = source.map_err(|error| format!("--restore-from: {error}"))?;
    let backup = source.map(|source| Seed::Backup {
        source: Box::new(source.with_key(key)),
        may_be_empty: arguments.backup == arguments.restore_from,
    });
    Ok(file.or(upload).or(backup))
}
