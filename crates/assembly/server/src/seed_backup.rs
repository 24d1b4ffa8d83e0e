//! Downloads the default database for `--restore-from`. The node restores the named ones.

use crate::succession::RestoredBackup;
use sqlrep_backup::databases::find_incomplete;
use sqlrep_backup::salvage::{ADVICE, is_loss, restore_last_intact};
use sqlrep_backup::{
    BackupError, Goal, Plan, Restored, Store, list_files, require_directory, restore_goal,
};
use sqlrep_service::catalog::DEFAULT_DATABASE;
use std::path::PathBuf;
use std::sync::Arc;

/// Returns `None` if the cluster should start with an empty database.
pub(crate) async fn restore_default(
    store: Arc<dyn Store>,
    to: PathBuf,
    may_be_empty: bool,
    accepts_loss: bool,
) -> Result<Option<(Restored, RestoredBackup)>, BackupError> {
    let plan = match Plan::find(&store, Goal::Newest).await {
        Err(BackupError::Empty { place }) if may_be_empty => {
            require_directory(&*store).await?;
            tracing::warn!(%place, "there is no backup yet; starting with an empty database");
            return Ok(None);
        }
        Err(error) if is_loss(&error) || matches!(error, BackupError::Unknown { .. }) => Err(error),
        plan => Ok(plan?),
    };
    let backup = match RestoredBackup::read(store.clone(), accepts_loss).await {
        Err(error) if is_loss(&error) => {
            let what = format!("{error}; {ADVICE}");
            return Err(BackupError::Unknown { what });
        }
        backup => backup?,
    };
    let has_named = backup.named_databases().is_some();
    let cause = match plan {
        Ok(plan) => {
            let (source, files) = (store.name(), plan.files.len());
            tracing::info!(%source, files, "restoring the initial database; clients have to wait");
            match restore_goal(store.clone(), plan, Goal::Newest, to.clone()).await {
                Err(error) if is_loss(&error) => error,
                restored => return Ok(Some(with_position(restored?, backup))),
            }
        }
        // Only a manifest shows that there was a default database if all its files are gone.
        Err(error) if is_loss(&error) || has_named => error,
        Err(error) => return Err(error),
    };
    if !accepts_loss {
        let names = incomplete_names(&backup).await?.join(", ");
        let what = format!("the backup is incomplete for {names}: {cause}; {ADVICE}");
        return Err(BackupError::Unknown { what });
    }
    let restored = match restore_last_intact(&store, &to, DEFAULT_DATABASE, &cause).await? {
        Some(restored) => restored,
        None if has_named => Restored::empty(to)?,
        None => return Err(cause),
    };
    // The operator has accepted this state in place of the newest one.
    let newest = list_files(&*store)
        .await?
        .into_iter()
        .map(|file| file.id.max)
        .max();
    Ok(Some((restored, backup.at(newest.unwrap_or_default()))))
}

fn with_position(restored: Restored, backup: RestoredBackup) -> (Restored, RestoredBackup) {
    let backup = backup.at(restored.txid);
    (restored, backup)
}

/// Returns the quoted names of the default database and of the named ones that lack files.
async fn incomplete_names(backup: &RestoredBackup) -> Result<Vec<String>, BackupError> {
    let mut names = vec![format!("{DEFAULT_DATABASE:?}")];
    if let Some((root, manifest)) = backup.named_databases() {
        let stored = manifest
            .live()
            .filter_map(|row| Some((row.id, row.upload?.txid)));
        let stored = stored.collect();
        for id in find_incomplete(root, stored).await? {
            names.push(format!("{:?}", manifest.databases[&id].name));
        }
    }
    Ok(names)
}
