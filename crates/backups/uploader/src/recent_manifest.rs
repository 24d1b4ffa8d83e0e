//! Lets the rewinds of many databases to one time share a download of the manifest, whose size
//! grows with their number.

use sqlrep_backup::databases::{Manifest, read_manifest};
use sqlrep_backup::{BackupError, Store};
use sqlrep_core::DatabaseId;
use sqlrep_env::Clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

const AGE_MAX: Duration = Duration::from_secs(10);

struct Download {
    manifest: Arc<Manifest>,
    goal_ms: i64,
    ended: Instant,
    /// A second rewind of one database belongs to another command, which may follow a repair.
    used_by: BTreeSet<DatabaseId>,
}

#[derive(Default)]
pub struct RecentManifest(Mutex<Option<Download>>);

impl RecentManifest {
    /// Returns the newest manifest for a rewind of `id` to `goal_ms`.
    pub async fn get(
        &self,
        root: &dyn Store,
        id: DatabaseId,
        goal_ms: i64,
        clock: Arc<dyn Clock>,
    ) -> Result<Arc<Manifest>, BackupError> {
        let mut last = self.0.lock().await;
        if let Some(last) = &mut *last
            && last.goal_ms == goal_ms
            && last.ended.elapsed() < AGE_MAX
            && last.used_by.insert(id)
        {
            return Ok(last.manifest.clone());
        }
        let is_past = goal_ms <= clock.wall().0.cast_signed();
        *last = None;
        let manifest = Arc::new(
            Box::pin(read_manifest(root, None, clock))
                .await?
                .unwrap_or_default(),
        );
        *last = is_past.then(|| Download {
            manifest: manifest.clone(),
            goal_ms,
            ended: Instant::now(),
            used_by: [id].into(),
        });
        Ok(manifest)
    }
}
