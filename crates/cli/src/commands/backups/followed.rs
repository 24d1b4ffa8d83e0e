//! The backup that `sqlrep restore -f` reads. Like a node's mirror, it follows a database's name.

use super::arguments::ReplicaAddress;
use super::named;
use sqlrep_backup::databases::{database_store, find_database, manifest_stamp};
use sqlrep_backup::{BackupError, Destination, Follower, Stamp, Store, Txid};
use sqlrep_env::{DatabaseId, Env};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Number of intervals between two lookups of the name, which download the whole manifest.
const LOOKUP_INTERVALS: u32 = 30;

/// Upper limit for that time.
const LOOKUP_PERIOD_MAX: Duration = Duration::from_secs(30);

pub(super) struct Followed {
    root: Arc<dyn Store>,
    to: PathBuf,
    /// `None` for the default database.
    holder: Option<Holder>,
    follower: Follower,
}

/// The result of looking up a name.
struct Holder {
    name: String,
    id: DatabaseId,
    /// The version of the manifest, or an earlier one.
    manifest: Option<(Txid, Stamp)>,
    time: Instant,
}

impl Holder {
    async fn find(root: &dyn Store, name: &str, last: Option<&Self>) -> Result<Self, BackupError> {
        let manifest = manifest_stamp(root).await?;
        let id = match last.filter(|last| last.manifest == manifest) {
            Some(last) => last.id,
            None => find_database(root, name, None, Env::real().clock).await?.id,
        };
        Ok(Self {
            name: name.to_owned(),
            id,
            manifest,
            time: Instant::now(),
        })
    }
}

impl Followed {
    /// Finds the backup that `address` selects, for the output file `to`.
    pub(super) async fn open(
        place: &Destination,
        address: &ReplicaAddress,
        to: &Path,
    ) -> Result<Self, BackupError> {
        let root = place.open()?;
        let (store, holder) = match named::name(address) {
            Some(name) => {
                let holder = Holder::find(&*root, name, None).await?;
                (database_store(&*root, holder.id)?, Some(holder))
            }
            None => (root.clone(), None),
        };
        Ok(Self {
            root,
            to: to.to_owned(),
            holder,
            follower: Follower::new(store, to.to_owned()),
        })
    }

    /// Returns the identity that the marker of the output file records.
    pub(super) fn identity(&self) -> String {
        let place = self.root.name();
        match &self.holder {
            Some(holder) => format!("database {:?} of backup {place}", holder.name),
            None => format!("backup {place}"),
        }
    }

    /// Returns the follower of the database that has the name. Fails while none has it.
    pub(super) async fn follower(
        &mut self,
        interval: Duration,
    ) -> Result<&mut Follower, BackupError> {
        let period = LOOKUP_PERIOD_MAX.min(interval.saturating_mul(LOOKUP_INTERVALS));
        if let Some(last) = (self.holder.as_ref()).filter(|last| last.time.elapsed() >= period) {
            let holder = Holder::find(&*self.root, &last.name, Some(last)).await?;
            if holder.id != last.id {
                let name = &holder.name;
                tracing::warn!(?name, "another database has the name now; restoring it");
                let store = database_store(&*self.root, holder.id)?;
                self.follower = Follower::new(store, self.to.clone());
            }
            self.holder = Some(holder);
        }
        Ok(&mut self.follower)
    }
}
