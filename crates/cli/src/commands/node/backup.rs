//! The flags for backups, and for the initial database of a new cluster.

use super::arguments::NodeArguments;
use crate::commands::backups::variable;
use sqlrep_backup::{BackupError, BackupKey, Destination, Levels, Owner};
use sqlrep_node::ContinuousBackup;
use sqlrep_server::{AutoBackup, AutoRestore, Seed, ServerOptions};
use std::time::Duration;

/// The default of `--backup-interval`. It matches the default of Litestream's `sync-interval`.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);

/// The default of `--backup-proof-interval`.
const DEFAULT_VERIFY_INTERVAL: Duration = Duration::from_secs(24 * 3600);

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
    if let Some(retention) = arguments.backup_retention {
        levels.keep = retention.0;
        levels.delete = !retention.0.is_zero();
    }
    let Some(url) = &arguments.backup else {
        return Ok(None);
    };
    let store = parse_url(url).and_then(|destination| destination.with_key(key).open());
    let (interval, verify) = (arguments.backup_interval, arguments.backup_proof_interval);
    let verify = verify.map_or(DEFAULT_VERIFY_INTERVAL, |period| period.0);
    Ok(Some(ContinuousBackup {
        store: store.map_err(|error| format!("--backup: {error}"))?,
        interval: interval.map_or(DEFAULT_INTERVAL, |delay| delay.0),
        levels,
        prove: (!verify.is_zero()).then_some(verify),
    }))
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
