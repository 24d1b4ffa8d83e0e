//! The backups of a cluster's named databases.
//!
//! ```text
//!   DESTINATION/              the default database, the lease and the owner
//!   DESTINATION/dbs/ID/       one ordinary backup for each named database
//!   DESTINATION/dbs/catalog/  the manifest: the ordinary backup of a SQLite file that lists them
//! ```
//!
//! Because the manifest is a backup like the others, it is encrypted, compacted and restored to a
//! point in time by the same code.
//!
//! Invariant: the manifest names a transaction only after its file is stored.

mod buffers;
mod manifest;
pub(crate) mod manifest_file;
mod manifest_writer;
mod paths;
mod requirement;
mod upkeep;

pub use buffers::Buffers;
pub use manifest::{Listed, Manifest, Upload, digest};
pub use manifest_writer::ManifestWriter;
pub(crate) use manifest_writer::Pages;
pub use paths::{database_path, database_store, find_manifest, manifest_stamp};
pub use requirement::Requirement;
pub use upkeep::{Need, Upkeep, delete_all, find_damage, maintain, resume};

use crate::error::BackupError;
use crate::owner::Owner;
use crate::plan::{Goal, Plan, REQUIREMENT_NOTE, missing};
use crate::salvage::{is_loss, read_last_intact};
use crate::store::listing::{list_files, newest};
use crate::store::{FileId, Level, MANIFEST_PATH, Store};
use paths::below;
use requirement::unmet;
use sqlrep_env::{Clock, DatabaseId};
use sqlrep_ltx::Txid;
use std::sync::Arc;

/// Returns the databases whose listed files don't lead to the transaction that `expected` has for
/// their ID. A concurrent compaction can cause a false result.
///
/// # Errors
///
/// Fails if a request to the destination fails.
pub async fn find_incomplete(
    root: &dyn Store,
    expected: Vec<(DatabaseId, Txid)>,
) -> Result<Vec<DatabaseId>, BackupError> {
    let (mut all, mut incomplete) = (root.list_below("dbs").await?, Vec::new());
    for (id, txid) in expected {
        let files = match &mut all {
            Some(all) => all.remove(&id.to_string()).unwrap_or_default(),
            None => list_files(&*database_store(root, id)?).await?,
        };
        if !Plan::newest(root, &files).is_ok_and(|plan| plan.txid >= txid) {
            incomplete.push(id);
        }
    }
    Ok(incomplete)
}

/// Returns the newest manifest, or the newest one from before a time in milliseconds since 1970.
/// Returns `None` if the backup has no named databases. Only a call without a time notices that
/// the newest files are lost, so it has to come first.
///
/// # Errors
///
/// Fails if the manifest is damaged or doesn't reach back to that time, or if a request fails.
pub async fn read_manifest(
    root: &dyn Store,
    before_ms: Option<i64>,
    clock: Arc<dyn Clock>,
) -> Result<Option<Manifest>, BackupError> {
    let required = Requirement::read(root).await?;
    let Some(store) = find_manifest(root).await? else {
        return match required {
            Some(_) => Err(unmet(root, "is missing", "only the default database")),
            None => Ok(None),
        };
    };
    let plan = Plan::find(&store, before_ms.map_or(Goal::Newest, Goal::Before)).await?;
    let txid = plan.txid;
    let image = manifest_file::download(&store, plan, clock).await;
    let image = image.map_err(|why| why.error)?;
    let manifest = manifest_file::ManifestFile::open(&*store, &image)?.1;
    if before_ms.is_some() {
        check_next_number(&*store, txid).await?;
    } else if required.is_some_and(|required| manifest.meets_up_to(txid) < required.txid) {
        let result = "the databases and names of an earlier time";
        return Err(unmet(root, "has lost its newest files", result));
    }
    Ok(Some(manifest))
}

/// Fails if the manifest skips numbers after the transaction `last`, which it does only at a loss.
async fn check_next_number(store: &dyn Store, last: Txid) -> Result<(), BackupError> {
    let files = list_files(store).await?.into_iter().map(|file| file.id);
    let first_change = |file: FileId| match file.level {
        Level::SNAPSHOTS => file.max,
        _ => file.min,
    };
    match files.filter(|file| file.max > last).map(first_change).min() {
        Some(next) if next > last.next() => Err(missing(store, last, next)),
        _ => Ok(()),
    }
}

/// Returns the manifest for the restore of a whole cluster, whose default database `owner` wrote.
///
/// # Errors
///
/// Fails if the manifest is partial or that of an unrelated owner, and otherwise as
/// [`read_manifest`].
pub async fn read_cluster_manifest(
    root: &dyn Store,
    owner: Option<Owner>,
    clock: Arc<dyn Clock>,
) -> Result<Option<Manifest>, BackupError> {
    match needs_manifest(root, owner).await? {
        true => read_complete_manifest(root, clock).await,
        false => Ok(None),
    }
}

/// Like [`read_cluster_manifest`], but settles for the last intact manifest, even a partial one.
///
/// # Errors
///
/// Fails if the manifest is that of an unrelated owner, or if a request fails.
pub async fn salvage_cluster_manifest(
    root: &dyn Store,
    owner: Option<Owner>,
    clock: Arc<dyn Clock>,
) -> Result<Option<Manifest>, BackupError> {
    if !needs_manifest(root, owner).await? {
        return Ok(None);
    }
    let cause = match read_complete_manifest(root, clock.clone()).await {
        Err(error) if is_loss(&error) || matches!(error, BackupError::Unknown { .. }) => error,
        result => return result,
    };
    let (store, clock) = (&below(root, MANIFEST_PATH)?, &clock);
    let download = |plan| async move {
        let image = manifest_file::download(store, plan, clock.clone()).await;
        image.map_err(|why| why.error)
    };
    let Some(image) = read_last_intact(&**store, download).await? else {
        tracing::warn!(%cause, "the list of databases is lost; restoring only the default database");
        return Ok(None);
    };
    tracing::warn!(%cause, "restoring only the databases and names in the last intact list");
    let mut manifest = manifest_file::ManifestFile::open(&**store, &image)?.1;
    let unknown = manifest.live().filter(|row| !manifest.is_filled_in(row));
    for row in Vec::from_iter(unknown.cloned()) {
        tracing::warn!(
            "the database {:?} is omitted: the list has no state of it",
            row.name
        );
        manifest.databases.remove(&row.id);
    }
    Ok(Some(manifest))
}

/// Returns whether a manifest at `root` would go with the default database that `owner` wrote.
async fn needs_manifest(root: &dyn Store, owner: Option<Owner>) -> Result<bool, BackupError> {
    if let Some(owner) = owner.filter(|owner| *owner != Owner::Unknown) {
        let required = Requirement::read(root).await?.unwrap_or_default();
        match manifest_stamp(root).await? {
            // A takeover hasn't replaced this default database yet.
            None if required.txid == Txid(0) && required.owners == [owner] => return Ok(false),
            Some((_, stamp)) if !required.pairs(owner, Owner::Cluster(stamp.cluster)) => {
                let what = format!(
                    "{}: {MANIFEST_PATH} was written by another owner than the default database; \
                     let the new owner complete its backup if it is a cluster, restore each \
                     database with `sqlrep restore`, or move dbs/ and {REQUIREMENT_NOTE} away to restore only \
                     the default database",
                    root.name()
                );
                return Err(BackupError::Unknown { what });
            }
            _ => {}
        }
    }
    Ok(true)
}

async fn read_complete_manifest(
    root: &dyn Store,
    clock: Arc<dyn Clock>,
) -> Result<Option<Manifest>, BackupError> {
    let manifest = read_manifest(root, None, clock).await?;
    if let Some(manifest) = &manifest {
        manifest.check_complete(root)?;
    }
    Ok(manifest)
}

/// Returns the database that had `name` at a time in milliseconds since 1970, or that has it in the
/// newest manifest. If none had the name then, the one that was last deleted under it is used, or
/// else the one that has it now, because it may have been renamed.
///
/// # Errors
///
/// Fails if there is no such database, and otherwise as [`read_manifest`].
pub async fn find_database(
    root: &dyn Store,
    name: &str,
    before_ms: Option<i64>,
    clock: Arc<dyn Clock>,
) -> Result<Listed, BackupError> {
    let unknown = |why: String| BackupError::Unknown {
        what: format!("{}: {why}", root.name()),
    };
    let newest = read_manifest(root, None, clock.clone()).await?;
    let newest =
        newest.ok_or_else(|| unknown("the backup has only the default database".to_owned()))?;
    let check = |manifest: &Manifest| match manifest.find(name) {
        Some(row) if manifest.is_filled_in(row) => Ok(()),
        _ => manifest.check_complete(root),
    };
    let found = match before_ms {
        None => {
            check(&newest)?;
            newest.find(name).cloned()
        }
        Some(unix_ms) => {
            let then = read_manifest(root, before_ms, clock)
                .await?
                .unwrap_or_default();
            check(&then)?;
            let renamed = || then.databases.get(&newest.find(name)?.id);
            let had_name = then.databases.values().filter(|row| row.name == name);
            let deleted = || had_name.max_by_key(|row| row.deleted_ms.or(row.purged_ms));
            let mut found = then.find(name).or_else(deleted).or_else(renamed).cloned();
            // A file from before that time may be listed only in a later manifest.
            if let Some(row) = &mut found
                && let Some(last) = newest.databases.get(&row.id).and_then(|row| row.upload)
                && (row.upload.is_some()
                    || !Plan::has_nothing_before(&*database_store(root, row.id)?, unix_ms).await?)
            {
                row.upload = Some(last);
            }
            found
        }
    };
    let was_deleted = newest.databases.values().any(|row| row.name == name);
    found.ok_or_else(|| {
        unknown(match before_ms {
            Some(_) => format!("the backup has no database named {name:?} from before that time"),
            None if was_deleted => {
                format!(
                    "the database {name:?} was deleted; --timestamp '0s ago' selects its last state"
                )
            }
            None => format!("the backup has no database named {name:?}"),
        })
    })
}

impl Listed {
    /// Plans a restore of this database. Returns `None` if the database is empty.
    ///
    /// # Errors
    ///
    /// Fails if the backup can't reach `goal`, or if a request to the destination fails.
    pub async fn plan(
        &self,
        root: &dyn Store,
        goal: Goal,
    ) -> Result<Option<(Arc<dyn Store>, Plan)>, BackupError> {
        let Some(upload) = self.upload else {
            return Ok(None);
        };
        let store = database_store(root, self.id)?;
        // Only the manifest can show that the last files, or all of them, are lost.
        let missing = |last| missing(&*store, last, upload.txid.next());
        let plan = match Plan::find(&store, goal).await {
            Err(BackupError::Empty { .. }) => return Err(missing(Txid(0))),
            plan => plan?,
        };
        let is_short = match goal {
            _ if plan.txid >= upload.txid => false,
            Goal::Newest => true,
            Goal::Txid(txid) | Goal::Until(txid) if txid == plan.txid => false,
            // The plan has checked that a later file continues from it, if there is one.
            _ => (newest(&*store).await?).is_none_or(|file| file.max <= plan.txid),
        };
        match is_short {
            true => Err(missing(plan.txid)),
            false => Ok(Some((store, plan))),
        }
    }
}
