//! The node's implementation of [`Catalog`], and the purge of deleted databases.

use super::admin::NodeService;
use super::named::Named;
use super::tenants::Tenants;
use crate::WRITE_WAIT_MAX;
use crate::settings::StoredSettings;
use async_trait::async_trait;
use sqlrep_core::{Binding, CatalogChange, CatalogError, DatabaseId, DatabaseRow, Databases};
use sqlrep_service::AdminError;
use sqlrep_service::catalog::{
    Catalog, DEFAULT_DATABASE, DatabaseError, DatabaseInfo, NamedDatabase, check_name,
};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of further databases, including deleted ones.
const DATABASES_MAX: u32 = 100_000;

/// Time for which a deleted database can be brought back.
const KEEP_DELETED: Duration = Duration::from_secs(24 * 60 * 60);

/// Maximum interval between two looks at the deleted databases. The wall clock can jump.
const PURGE_INTERVAL: Duration = Duration::from_secs(60);

impl Tenants {
    fn now_ms(&self) -> u64 {
        self.default.storage.env().clock.wall().0
    }

    async fn change(&self, change: CatalogChange) -> Result<Binding, DatabaseError> {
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

    /// Returns the current binding of a live database.
    async fn look_up(&self, name: &str) -> Result<Binding, DatabaseError> {
        self.refresh().await?;
        self.find(name).ok_or(DatabaseError::NotFound)
    }

    /// Like [`look_up`](Self::look_up), for a change that the default database doesn't allow.
    async fn look_up_further(&self, name: &str) -> Result<Binding, DatabaseError> {
        match name {
            DEFAULT_DATABASE => Err(DatabaseError::Default),
            _ => self.look_up(name).await,
        }
    }

    async fn look_up_deleted(&self, id: DatabaseId) -> Result<Binding, DatabaseError> {
        self.refresh().await?;
        let catalog = self.peers.member.catalog().borrow().clone();
        let row = catalog.get(id).filter(|row| row.deleted_ms.is_some());
        row.map(|row| row.binding).ok_or(DatabaseError::NotFound)
    }

    async fn create(
        &self,
        name: &str,
        source: Option<Binding>,
        deleted_ms: Option<u64>,
    ) -> Result<Binding, DatabaseError> {
        check_name(name)?;
        let is_enabled = || self.default.storage.settings.get().databases;
        if !is_enabled() {
            self.refresh().await?;
        }
        if !is_enabled() {
            return Err(DatabaseError::Disabled);
        }
        let admitted = self.default.gate.admit_batch().await;
        admitted.map_err(CatalogError::from)?;
        let change = CatalogChange::Create {
            name: name.to_owned(),
            source,
            deleted_ms,
            count_max: DATABASES_MAX,
        };
        self.change(change).await
    }

    /// Loads a copy of `source` into a database that counts as deleted until it is complete. If
    /// this node stops before that, the copy is purged like any deleted database.
    async fn fork_by_load(&self, source: Binding, name: &str) -> Result<Binding, DatabaseError> {
        let database = self.create(name, None, Some(self.now_ms())).await?;
        let copied = async {
            let (from, to) = (self.service(source).await?, self.service(database).await?);
            // The permit also fails if this node's copy can't be trusted.
            self.refresh().await?;
            let chunks = from.storage.replica.image().into_chunks();
            let loaded = to.loads.replicator.replicate(chunks, None).await;
            loaded.map_err(DatabaseError::Copy)?;
            let name = name.to_owned();
            self.change(CatalogChange::Name { database, name }).await
        };
        let result = Box::pin(copied).await;
        // If the naming did take effect, it has ended this binding, and the purge is rejected.
        if result.is_err()
            && let Err(error) = self.change(CatalogChange::Purge { database }).await
        {
            tracing::warn!(id = %database.id, %error, "failed to purge an incomplete fork");
        }
        result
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
                match self.change(CatalogChange::Purge { database }).await {
                    Ok(_) => continue,
                    Err(error) => {
                        tracing::info!(id = %database.id, %error, "failed to purge a database")
                    }
                }
            }
            tokio::time::sleep(PURGE_INTERVAL).await;
        }
    }
}

#[async_trait]
impl Catalog for NodeService {
    async fn enable(&self) -> Result<(), AdminError> {
        let enable = |current: &StoredSettings| {
            let mut changed = current.clone();
            changed.databases = true;
            Ok(changed)
        };
        self.settings.edit(enable, WRITE_WAIT_MAX).await.map(drop)
    }

    async fn list(&self) -> Result<Vec<DatabaseInfo>, DatabaseError> {
        self.tenants.refresh().await?;
        let catalog = self.peers.member.catalog().borrow().clone();
        let default = DatabaseRow {
            binding: Binding::default(),
            name: DEFAULT_DATABASE.to_owned(),
            deleted_ms: None,
        };
        let describe = |row: &DatabaseRow| DatabaseInfo {
            id: row.binding.id,
            name: row.name.clone(),
            bytes: self.info.machine.summary(row.binding.id).bytes,
            deleted_ms: row.deleted_ms,
        };
        let rows = [&default]
            .into_iter()
            .chain(catalog.live())
            .chain(catalog.deleted());
        Ok(rows.map(describe).collect())
    }

    async fn open(&self, name: &str) -> Result<Arc<dyn NamedDatabase>, DatabaseError> {
        let binding = match self.tenants.find(name) {
            Some(binding) => binding,
            None => self.tenants.look_up(name).await?,
        };
        Ok(Arc::new(Named::new(self.tenants.clone(), name, binding)))
    }

    async fn create(&self, name: &str) -> Result<DatabaseId, DatabaseError> {
        Ok(self.tenants.create(name, None, None).await?.id)
    }

    async fn fork(&self, source: &str, name: &str) -> Result<DatabaseId, DatabaseError> {
        let source = self.tenants.look_up(source).await?;
        let forked = match self.tenants.create(name, Some(source), None).await {
            Err(DatabaseError::Change(CatalogError::SourceTooLarge)) => {
                Box::pin(self.tenants.fork_by_load(source, name)).await
            }
            forked => forked,
        };
        Ok(forked?.id)
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), DatabaseError> {
        check_name(to)?;
        let (database, name) = (self.tenants.look_up_further(from).await?, to.to_owned());
        self.tenants
            .change(CatalogChange::Name { database, name })
            .await
            .map(drop)
    }

    async fn delete(&self, name: &str) -> Result<DatabaseId, DatabaseError> {
        let database = self.tenants.look_up_further(name).await?;
        let now_ms = self.tenants.now_ms();
        Ok(self
            .tenants
            .change(CatalogChange::Delete { database, now_ms })
            .await?
            .id)
    }

    async fn undelete(&self, id: DatabaseId, name: &str) -> Result<(), DatabaseError> {
        check_name(name)?;
        let (database, name) = (self.tenants.look_up_deleted(id).await?, name.to_owned());
        self.tenants
            .change(CatalogChange::Name { database, name })
            .await
            .map(drop)
    }

    async fn purge(&self, id: DatabaseId) -> Result<(), DatabaseError> {
        let database = self.tenants.look_up_deleted(id).await?;
        self.tenants
            .change(CatalogChange::Purge { database })
            .await
            .map(drop)
    }
}
