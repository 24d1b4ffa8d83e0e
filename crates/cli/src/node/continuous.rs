//! `--backup`, the copy that a cluster keeps of itself, and `--restore-from`, a new cluster that begins with one.

use super::arguments::NodeArguments;
use super::inherit::Source;
use crate::replicas::variable;
use sqlrep_backup::{BackupError, Goal, Levels, Owner, Place, Plan, Restored, restore};
use sqlrep_node::ContinuousBackup;
use std::path::Path;
use std::time::Duration;

/// As Litestream's `sync-interval`.
const INTERVAL: Duration = Duration::from_secs(1);

/// How often the backup is proved to restore.
const PROVE: Duration = Duration::from_secs(24 * 3600);

/// What the flags ask for; none without `--backup`.
pub(super) fn backup(arguments: &NodeArguments) -> Result<Option<ContinuousBackup>, String> {
    let mut levels = Levels::default();
    if let Some(every) = arguments.backup_snapshot_interval {
        if every.0.is_zero() {
            return Err("--backup-snapshot-interval is 0; give it for example 24h".to_owned());
        }
        levels.snapshot = every.0;
    }
    if let Some(keep) = arguments.backup_retention {
        levels.keep = keep.0;
        levels.delete = !keep.0.is_zero();
    }
    let Some(place) = &arguments.backup else {
        return Ok(None);
    };
    let store = Place::parse(place, &variable).and_then(|place| place.open());
    let prove = arguments
        .backup_proof_interval
        .map_or(PROVE, |every| every.0);
    Ok(Some(ContinuousBackup {
        store: store.map_err(|error| format!("--backup: {error}"))?,
        interval: arguments.backup_interval.map_or(INTERVAL, |span| span.0),
        levels,
        prove: (!prove.is_zero()).then_some(prove),
    }))
}

/// Parses `--backup-takeover`.
pub(super) fn takeover(arguments: &NodeArguments) -> Result<Vec<Owner>, String> {
    let owners = &arguments.backup_takeover;
    if !owners.is_empty() && arguments.backup.is_none() && arguments.auto_backup.is_none() {
        return Err("--backup-takeover requires --backup or --auto-backup".to_owned());
    }
    let owners = owners.iter().map(|owner| owner.parse());
    let owners = owners.collect::<Result<_, BackupError>>();
    owners.map_err(|error| format!("--backup-takeover: {error}"))
}

/// Where a new cluster's database is.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    place: Place,
    /// The cluster's own backup goes there too. So the flags of its first start may be those of every later one.
    may_be_empty: bool,
}

/// None without `--restore-from`.
pub(super) fn origin(arguments: &NodeArguments) -> Result<Option<Origin>, String> {
    let Some(name) = &arguments.restore_from else {
        return Ok(None);
    };
    let place =
        Place::parse(name, &variable).map_err(|error| format!("--restore-from: {error}"))?;
    let may_be_empty = arguments.backup.as_ref() == Some(name);
    Ok(Some(Origin {
        place,
        may_be_empty,
    }))
}

/// The newest database there, in a file of `folder` that goes with what is given back; none where there may be none.
pub(super) async fn restored(
    origin: &Origin,
    folder: &Path,
) -> Result<Option<(Restored, Source)>, BackupError> {
    let store = origin.place.open()?;
    let plan = match Plan::find(&store, Goal::Newest).await {
        Err(BackupError::Empty { place }) if origin.may_be_empty => {
            tracing::warn!(%place, "there is no backup yet: the cluster begins empty");
            return Ok(None);
        }
        plan => plan?,
    };
    let source = Source::read(store.clone()).await?;
    let restored = restore(store, plan, folder.join("restored.db")).await?;
    Ok(Some((restored, source)))
}
