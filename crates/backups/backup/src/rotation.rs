//! Finds out which keys a backup needs.
//!
//! Nothing records the progress of a rotation. It follows from the headers of the files, so it
//! survives any crash or failover.

pub use crate::old_keys::{has_old_key, target};
pub use crate::store::{KeyState, Keyring};

use crate::configuration::ConfigurationFiles;
use crate::databases::{database_store, find_manifest, read_manifest};
use crate::error::{BackupError, settings};
use crate::{Owner, Plan, Provenance, Store, StoredFile, Txid, list_files};
use futures_util::{StreamExt, TryStreamExt, stream};
use sqlrep_env::Clock;
use std::sync::Arc;

/// Number of backups that are examined at once, and of concurrent requests for each.
const CONCURRENCY: usize = 8;

/// The files that need one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyUse {
    /// The public key, or `None` for the files that no key decrypts.
    pub key: Option<String>,
    /// Number of files of the newest state.
    pub newest: u64,
    /// Number of files that only earlier restore points need.
    pub earlier: u64,
}

/// Which states of a backup can be restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum States {
    All,
    Newest,
    Earlier,
}

/// Returns the use of each key at a destination, in the order of the identity file.
///
/// # Errors
///
/// Fails if there is no key or no backup, if the list of databases is unusable, or if a request to
/// the destination fails.
pub async fn key_uses(
    root: &Arc<dyn Store>,
    clock: Arc<dyn Clock>,
) -> Result<Vec<KeyUse>, BackupError> {
    let unused = |key| KeyUse {
        key,
        ..KeyUse::default()
    };
    let keys = keyring(&**root)?.state().all.into_iter().map(Some);
    let mut uses = Vec::from_iter(keys.chain([None]).map(unused));
    let backups = stream::iter(all_backups(root, clock).await?);
    let mut examined = backups
        .map(|(store, states)| async move { examine(&*store, states).await })
        .buffer_unordered(CONCURRENCY);
    while let Some(files) = examined.try_next().await? {
        for (key, is_newest) in files {
            for row in uses.iter_mut().filter(|row| row.key == key) {
                row.newest += u64::from(is_newest);
                row.earlier += u64::from(!is_newest);
            }
        }
    }
    uses.retain(|row| *row != unused(None));
    Ok(uses)
}

fn keyring(store: &dyn Store) -> Result<&dyn Keyring, BackupError> {
    store
        .keyring()
        .ok_or_else(|| settings("there are no keys to list; pass --backup-key"))
}

async fn all_backups(
    root: &Arc<dyn Store>,
    clock: Arc<dyn Clock>,
) -> Result<Vec<(Arc<dyn Store>, States)>, BackupError> {
    let mut all = vec![(root.clone(), States::All)];
    match Provenance::read(root).await?.owner {
        // A mistyped destination must not make every key look unused.
        None => return Err(BackupError::Empty { place: root.name() }),
        Some(Owner::Cluster(id)) => {
            all.extend(ConfigurationFiles::of(&**root, id).map(|it| (it.0, States::Newest)));
        }
        Some(_) => {}
    }
    all.extend(find_manifest(&**root).await?.map(|it| (it, States::All)));
    let manifest = read_manifest(&**root, None, clock)
        .await?
        .unwrap_or_default();
    manifest.check_complete(&**root)?;
    for row in manifest.databases.values() {
        let states = row.purged_ms.map_or(States::All, |_| States::Earlier);
        all.push((database_store(&**root, row.id)?, states));
    }
    Ok(all)
}

/// Returns the key of each file that a restore can read, and whether the newest state needs it.
async fn examine(
    store: &dyn Store,
    states: States,
) -> Result<Vec<(Option<String>, bool)>, BackupError> {
    let mut files = list_files(store).await?;
    let plan = &Plan::longest(&files);
    // Retention leaves some files from before the oldest base, which nothing can be restored from.
    let bases = files.iter().filter(|file| file.id.min == Txid(1));
    let oldest = match states {
        States::Newest => plan.txid,
        _ => bases.map(|file| file.id.max).min().unwrap_or_default(),
    };
    files.retain(|file| file.id.max >= oldest);
    let read = |file: StoredFile| async move {
        let is_newest = file.id.max >= plan.txid || plan.files.contains(&file);
        match keyring(store)?.key_of(file).await {
            Ok(key) => Ok(Some((key, is_newest && states != States::Earlier))),
            Err(error) => {
                // The file may have expired since the listing.
                let left = store.list(file.id.level).await?;
                match left.iter().any(|it| it.id == file.id) {
                    true => Err(error),
                    false => Ok(None),
                }
            }
        }
    };
    let found = stream::iter(files).map(read).buffer_unordered(CONCURRENCY);
    Ok(found
        .try_collect::<Vec<_>>()
        .await?
        .into_iter()
        .flatten()
        .collect())
}
