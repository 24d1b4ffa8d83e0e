//! Lookups and changes of the catalog, and the purge of deleted databases.

use super::named_services::NamedServices;
use crate::{QUERY_WAIT_MAX, WRITE_WAIT_MAX};
use sqlrep_core::{
    Binding, CatalogChange, CatalogError, DatabaseId, DatabaseRow, ReadError, WriteError,
};
use sqlrep_feed::mirror::Mirrored;
use sqlrep_service::catalog::{DEFAULT_DATABASE, DatabaseError, is_reservation, reservation};
use std::sync::Arc;
use std::time::Duration;

/// Time for which a deleted database can be brought back.
const KEEP_DELETED: Duration = Duration::from_secs(24 * 60 * 60);

/// Maximum interval between two looks at the deleted databases. The wall clock can jump.
const PURGE_INTERVAL: Duration = Duration::from_secs(60);

impl NamedServices {
    pub(super) fn now_ms(&self) -> u64 {
        self.default.storage.env().clock.wall().0
    }

    pub(super) async fn change(&self, change: CatalogChange) -> Result<Binding, DatabaseError> {
        let member = &self.peers.member;
        let (binding, at) = member.change_catalog(change, WRITE_WAIT_MAX).await?;
        // The client's next request to this node should see the change. It is committed either way.
        let mut applied = member.applied();
        let seen = async { applied.wait_for(|now| *now >= Some(at)).await.map(drop) };
        if tokio::time::timeout(WRITE_WAIT_MAX, seen).await.is_err() {
            tracing::debug!(%at, "this node has not applied a change of the catalog yet");
        }
        Ok(binding)
    }

    /// Waits until the catalog is current, and no restore is still adding to it.
    pub(super) async fn catch_up(&self) -> Result<(), ReadError> {
        self.refresh().await?;
        Ok(self.default.gate.admit(QUERY_WAIT_MAX).await.map(drop)?)
    }

    pub(super) async fn is_enabled(&self) -> Result<bool, DatabaseError> {
        let is_enabled = || self.default.storage.settings.get().databases;
        if !is_enabled() {
            self.catch_up().await?;
        }
        Ok(is_enabled())
    }

    /// Finds the database of a mirror. The default one needs no leader for that.
    pub(crate) async fn mirrored(self: Arc<Self>, name: String) -> Result<Mirrored, DatabaseError> {
        let database = match name == DEFAULT_DATABASE {
            true => self.default.clone(),
            false => {
                self.service(self.look_up_usable(&name).await?.binding)
                    .await?
            }
        };
        Ok((database.member.clone(), database.storage.store().clone()))
    }

    /// Returns the current row of a live database.
    pub(crate) async fn look_up(&self, name: &str) -> Result<DatabaseRow, DatabaseError> {
        self.catch_up().await?;
        let found = self.peers.member.catalog().borrow().find(name).cloned();
        match found {
            Some(row) => Ok(row),
            None if name == DEFAULT_DATABASE => Ok(default_row()),
            None if self.default.storage.settings.get().databases => Err(DatabaseError::NotFound),
            None => Err(DatabaseError::Disabled),
        }
    }

    /// Like [`look_up`](Self::look_up), for a database whose contents are about to be used.
    pub(crate) async fn look_up_usable(&self, name: &str) -> Result<DatabaseRow, DatabaseError> {
        let row = self.look_up(name).await?;
        (!is_reservation(&row))
            .then_some(row)
            .ok_or(DatabaseError::Reserved)
    }

    pub(super) fn is_reserved_here(&self, name: &str) -> bool {
        reservation(&self.peers.member.catalog().borrow(), name).is_some()
    }

    /// Like [`look_up`](Self::look_up), for a change that the default database doesn't allow.
    pub(super) async fn look_up_named(&self, name: &str) -> Result<Binding, DatabaseError> {
        match name {
            DEFAULT_DATABASE => Err(DatabaseError::Default),
            _ => Ok(self.look_up(name).await?.binding),
        }
    }

    pub(super) async fn look_up_deleted(&self, id: DatabaseId) -> Result<Binding, DatabaseError> {
        self.refresh().await?;
        let catalog = self.peers.member.catalog().borrow().clone();
        let row = catalog.get(id).filter(|row| row.deleted_ms.is_some());
        row.map(|row| row.binding).ok_or(DatabaseError::NotFound)
    }

    pub(super) async fn delete(&self, database: Binding) -> Result<Binding, DatabaseError> {
        let now_ms = self.now_ms();
        self.change(CatalogChange::Delete { database, now_ms })
            .await
    }

    /// Removes a deleted database, whose last changes can't be uploaded afterwards.
    pub(super) async fn purge(&self, database: Binding) -> Result<(), DatabaseError> {
        if self.backups.continuous.is_some() {
            // `since` is the entry of the deletion.
            let stored = (self.backups).wait_until_stored(database.since, WRITE_WAIT_MAX);
            Box::pin(stored).await.map_err(|error| {
                let what = format!("its deletion hasn't been backed up yet: {error}");
                CatalogError::from(WriteError::Failed { what })
            })?;
        }
        self.change(CatalogChange::Purge { database })
            .await
            .map(drop)
    }

    /// Purges the databases that have been deleted for long enough, while this node is the leader.
    pub(crate) async fn purge_expired(self: Arc<Self>) {
        let (member, mut catalog) = (&self.peers.member, self.peers.member.catalog());
        loop {
            let first = catalog.wait_for(|it| it.deleted().next().is_some()).await;
            let Some(row) = first.ok().and_then(|it| it.deleted().next().cloned()) else {
                return;
            };
            let age_ms = self
                .now_ms()
                .saturating_sub(row.deleted_ms.unwrap_or(u64::MAX));
            if Duration::from_millis(age_ms) >= KEEP_DELETED && member.leadership().is_ok() {
                let database = row.binding;
                match self.purge(database).await {
                    Ok(()) => continue,
                    Err(error) => {
                        tracing::info!(id = %database.id, %error, "failed to purge a database")
                    }
                }
            }
            tokio::time::sleep(PURGE_INTERVAL).await;
        }
    }
}

pub(super) fn default_row() -> DatabaseRow {
    DatabaseRow {
        binding: Binding::default(),
        name: DEFAULT_DATABASE.to_owned(),
        deleted_ms: None,
        bytes_max: 0,
    }
}
