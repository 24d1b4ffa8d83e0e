//! The check of the stored files at a shutdown.
//!
//! An upload trusts the manifest, and leaves it to a later visit to notice lost files. When the
//! last node stops, there is no later visit.

use crate::manager::BackupManager;
use futures_util::{StreamExt, stream};
use sqlrep_backup::databases::{Listed, database_store, find_damage, read_cluster_manifest};
use sqlrep_backup::{BackupError, Damage, Provenance};
use sqlrep_core::DatabaseId;
use sqlrep_env::{Capacity, Retry};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use tokio::time::{Instant, timeout_at};

/// Backups that can't be restored.
pub(crate) struct Damaged {
    /// The IDs of the databases. It is empty if the manifest is damaged.
    pub ids: Vec<DatabaseId>,
    pub what: String,
}

impl BackupManager {
    /// Checks the manifest and as many databases as `deadline` allows, beginning with the one that
    /// was uploaded last. A backup that can't be checked doesn't count as damaged.
    pub(crate) async fn check_databases(&self, deadline: Instant) -> Option<Damaged> {
        if self.is_empty() {
            return None;
        }
        let root = &*self.backup.store;
        let read = async {
            if !self.needs_manifest().await? {
                return Ok(None);
            }
            let owner = Provenance::read(&self.backup.store).await?.owner;
            read_cluster_manifest(root, owner, self.env.clock.clone()).await
        };
        let error = match timeout_at(deadline, read).await {
            Ok(Ok(manifest)) => {
                let rows = manifest.unwrap_or_default().databases.into_values();
                return self.check_rows(rows.collect(), deadline).await;
            }
            Ok(Err(error)) if error.retry() != Retry::Safe => {
                let (ids, what) = (Vec::new(), format!("the list of databases: {error}"));
                return Some(Damaged { ids, what });
            }
            Ok(Err(error)) => error.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(%error, "failed to check the backups of any named databases");
        None
    }

    async fn check_rows(&self, mut rows: Vec<Listed>, deadline: Instant) -> Option<Damaged> {
        rows.retain(|row| row.upload.is_some() && row.purged_ms.is_none());
        rows.sort_by_key(|row| Reverse(row.upload.map(|upload| upload.unix_ms)));
        let (mut unchecked, mut failure, mut damaged) = (rows.len(), None, BTreeMap::new());
        // Reading all files takes much longer, so it must not keep any database from being listed.
        let count = rows.len();
        let turns = [1, usize::MAX].map(|depth| (0..count).map(move |at| (at, depth)));
        let rows = &rows;
        let check = |(at, depth): (usize, usize)| async move {
            (&rows[at], depth, self.check_row(&rows[at], depth).await)
        };
        let checks = stream::iter(turns).flat_map(stream::iter).map(check);
        let mut checks = checks.buffer_unordered(self.env.executor.capacity(Capacity::Uploads));
        while Instant::now() < deadline
            && let Ok(Some((row, depth, result))) = timeout_at(deadline, checks.next()).await
        {
            unchecked -= usize::from(depth == 1 && result.is_ok());
            match result {
                Ok(None) => {}
                Ok(Some(damage)) => {
                    damaged.insert(row.id, format!("database {:?}: {damage}", row.name));
                }
                Err(error) => failure = Some(error.to_string()),
            }
        }
        if unchecked > 0 {
            let reason = failure.as_deref().unwrap_or("the time limit was reached");
            tracing::warn!(
                unchecked,
                reason,
                "the backups of some databases weren't checked"
            );
        }
        let what = match (damaged.values().next()?, damaged.len()) {
            (what, 1) => what.clone(),
            (what, count) => format!("{what}; {count} databases are affected"),
        };
        let ids = damaged.into_keys().collect();
        Some(Damaged { ids, what })
    }

    async fn check_row(&self, row: &Listed, depth: usize) -> Result<Option<Damage>, BackupError> {
        let stored = row.upload.map(|upload| upload.txid).unwrap_or_default();
        find_damage(&database_store(&*self.backup.store, row.id)?, stored, depth).await
    }
}
