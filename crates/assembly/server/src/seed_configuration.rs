//! Reads the settings and users for `--restore-from`. The node's own flags take precedence.

use crate::options::{Seed, ServerOptions};
use sqlrep_backup::configuration::{Configuration, ConfigurationFiles};
use sqlrep_backup::salvage::is_loss;
use sqlrep_backup::{BackupError, Owner, Provenance};
use sqlrep_env::Env;
use sqlrep_node::{BACKUP_RETENTION, ClusterSettings, Difference};
use std::time::Duration;

/// A node that only replaces a member must not wait long for a store that is down.
const PREVIEW_MAX: Duration = Duration::from_secs(5);

/// Returns the files to restore, if the seed is the continuous backup of a cluster.
async fn find(options: &ServerOptions) -> Result<Option<ConfigurationFiles>, BackupError> {
    let (Some(Seed::Backup { source, .. }), false) = (&options.seed, options.restores_data_only)
    else {
        return Ok(None);
    };
    let store = source.open()?;
    Ok(match Provenance::read(&store).await?.owner {
        Some(Owner::Cluster(cluster)) => ConfigurationFiles::of(&*store, cluster),
        _ => None,
    })
}

/// Returns what the cluster has to restore.
pub(crate) async fn read(options: &ServerOptions) -> Result<Option<Configuration>, BackupError> {
    let Some(files) = find(options).await? else {
        return Ok(None);
    };
    let saved = match files.read(&Env::real().clock).await {
        Err(error) if is_loss(&error) && options.restores_incomplete => None,
        Err(error) if is_loss(&error) => {
            let what = format!("{error}; --restore-data-only omits the settings and users");
            return Err(BackupError::Unknown { what });
        }
        saved => saved?,
    };
    let Some(mut saved) = saved.map(Configuration::upgraded) else {
        tracing::warn!(
            "the backup has no settings or users; repeat any changes that were made to them"
        );
        return Ok(None);
    };
    // The node's own retention can only lengthen that of the backup.
    let named = options.node.cluster_settings.iter();
    for (name, given) in named.filter(|(name, _)| *name != BACKUP_RETENTION) {
        if let Some(value) = saved.settings.remove(name).filter(|value| value != given) {
            tracing::warn!(
                "the backup has {name}={value}, but this node's flags set it to {given}"
            );
        }
    }
    Ok(Some(saved))
}

/// Gives a new data directory the settings that can't be changed later. If that fails, the restore
/// reports the difference.
pub(crate) async fn adopt_fixed_settings(options: &mut ServerOptions) {
    if sqlrep_node::directory::is_used(&options.node.directory) {
        return;
    }
    let read = async {
        match find(options).await? {
            Some(files) => files.read(&Env::real().clock).await,
            None => Ok(None),
        }
    };
    let mut saved = match tokio::time::timeout(PREVIEW_MAX, read).await {
        Ok(Ok(saved)) => saved.unwrap_or_default().settings,
        Ok(Err(error)) => return tracing::info!(%error, "failed to read the backup's settings"),
        Err(error) => return tracing::info!(%error, "failed to read the backup's settings"),
    };
    for (name, stands) in ClusterSettings::default().describe() {
        let asked = saved.remove(&name).filter(|asked| *asked != stands);
        let difference = asked.map(|asked| Difference {
            name,
            asked,
            stands,
        });
        if let Some(Difference { name, asked, .. }) = difference.filter(Difference::is_fixed) {
            options.node.cluster_settings.entry(name).or_insert(asked);
        }
    }
}
