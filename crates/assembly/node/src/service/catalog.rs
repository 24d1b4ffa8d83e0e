//! The node's implementation of [`Catalog`].

use super::admin::NodeService;
use super::creation::NewRow;
use super::lookup::default_row;
use super::named::Named;
use sqlrep_async_impl::async_impl;
use sqlrep_core::{
    Binding, CatalogChange, CatalogError, Contents, DatabaseId, DatabaseRow, Databases,
};
use sqlrep_service::AdminError;
use sqlrep_service::catalog::{
    Allowance, Catalog, DEFAULT_DATABASE, DatabaseError, DatabaseInfo, Imported, NamedDatabase,
    NewDatabase, check_name, is_reservation, reservation,
};
use sqlrep_service::monitor::{Problem, ProblemKind};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

fn check_limit(bytes_max: Option<u64>) -> Result<(), DatabaseError> {
    match bytes_max.map(Allowance::decode) {
        Some(Allowance::Reservation) => Err(DatabaseError::InvalidLimit),
        _ => Ok(()),
    }
}

impl NodeService {
    async fn check_new_name(&self, name: &str) -> Result<(), DatabaseError> {
        check_name(name)?;
        self.named_services.refresh().await?;
        self.check_aliases(name)
    }

    fn check_aliases(&self, name: &str) -> Result<(), DatabaseError> {
        match self.default_aliases().iter().any(|alias| alias == name) {
            true => Err(DatabaseError::InvalidName(
                "it is in the setting default_aliases",
            )),
            false => Ok(()),
        }
    }

    async fn give_name(&self, from: &str, to: &str, replaces: bool) -> Result<(), DatabaseError> {
        check_name(to)?;
        let database = self.named_services.look_up_named(from).await?;
        if self.named_services.is_reserved_here(from) {
            return Err(DatabaseError::Reserved);
        }
        self.check_aliases(to)?;
        let change = match self.named_services.find(to).filter(|_| replaces) {
            Some(replaced) if replaced == database => return Ok(()),
            Some(replaced) => CatalogChange::Replace {
                database,
                replaced,
                now_ms: self.named_services.now_ms(),
            },
            None => CatalogChange::Name {
                database,
                name: to.to_owned(),
            },
        };
        self.named_services.change(change).await.map(drop)
    }

    async fn set_limit(&self, database: Binding, bytes_max: u64) -> Result<(), DatabaseError> {
        let change = CatalogChange::Limit {
            database,
            bytes_max,
        };
        self.named_services.change(change).await.map(drop)
    }

    /// Returns the problem for the databases that have almost reached their size limits.
    pub(super) fn near_limit(&self) -> Option<Problem> {
        let catalog = self.watch().borrow().clone();
        let page_bytes = u64::from(self.database.storage.store().page_size().bytes());
        let limited = catalog
            .live()
            .filter(|row| row.bytes_max > 0 && !is_reservation(row));
        let mut near = limited.filter(|row| {
            let left = row
                .bytes_max
                .saturating_sub(self.info.machine.summary(row.binding.id).bytes);
            left < page_bytes || left <= row.bytes_max / 10
        });
        let which = match (&near.next()?.name, near.count()) {
            (name, 0) => format!("the database {name:?} is at or near its size limit"),
            (name, more) => {
                format!("the databases {name:?} and {more} more are at or near their size limits")
            }
        };
        Some(ProblemKind::DatabaseNearLimit.with(format!(
            "{which}; see `sqlrep db list --sort usage`, and raise a limit with `sqlrep db limit`, \
             or delete rows and run VACUUM"
        )))
    }

    fn describe_row(&self, row: &DatabaseRow) -> DatabaseInfo {
        let summary = self.info.machine.summary(row.binding.id);
        DatabaseInfo {
            id: row.binding.id,
            name: row.name.clone(),
            bytes: summary.bytes,
            checksum: summary.checksum,
            bytes_max: row.bytes_max,
            deleted_ms: row.deleted_ms,
        }
    }
}

#[async_impl]
impl Catalog for NodeService {
    async fn is_enabled(&self) -> Result<bool, DatabaseError> {
        self.named_services.is_enabled().await
    }

    fn is_enabled_here(&self) -> bool {
        self.database.storage.settings.get().databases
    }

    fn default_aliases(&self) -> Vec<String> {
        let settings = self.database.storage.settings.get();
        settings.aliases().map(str::to_owned).collect()
    }

    async fn claim_default(&self, alias: &str, wait_max: Duration) -> Result<(), AdminError> {
        self.settings.claim_default(alias, wait_max).await
    }

    async fn list(&self) -> Result<Vec<DatabaseInfo>, DatabaseError> {
        self.named_services.catch_up().await?;
        let (catalog, default) = (self.peers.member.catalog().borrow().clone(), default_row());
        let rows = [&default]
            .into_iter()
            .chain(catalog.live())
            .chain(catalog.deleted());
        Ok(rows.map(|row| self.describe_row(row)).collect())
    }

    fn watch(&self) -> tokio::sync::watch::Receiver<sqlrep_core::Catalog> {
        self.peers.member.catalog()
    }

    async fn describe(&self, name: &str) -> Result<DatabaseInfo, DatabaseError> {
        Ok(self.describe_row(&self.named_services.look_up(name).await?))
    }

    fn describe_here(&self, name: &str) -> Option<DatabaseInfo> {
        let row = match name {
            DEFAULT_DATABASE => default_row(),
            _ => self.watch().borrow().find(name)?.clone(),
        };
        Some(self.describe_row(&row))
    }

    async fn open(&self, name: &str) -> Result<Arc<dyn NamedDatabase>, DatabaseError> {
        let binding = match self.named_services.find(name) {
            Some(binding) if !self.named_services.is_reserved_here(name) => binding,
            _ => self.named_services.look_up_usable(name).await?.binding,
        };
        Ok(Arc::new(Named::new(
            self.named_services.clone(),
            name,
            binding,
        )))
    }

    async fn create_with(
        &self,
        name: &str,
        new: NewDatabase<'_>,
    ) -> Result<DatabaseId, DatabaseError> {
        check_limit(new.bytes_max)?;
        self.check_new_name(name).await?;
        self.named_services.prepare_for_database().await?;
        let created = match (new.source, new.before_ms) {
            (Some(source), Some(before_ms)) => {
                let source = (source, before_ms);
                Box::pin(self.named_services.fork_backup(source, name, new.bytes_max)).await
            }
            (Some(source), None) => self.named_services.fork(source, name, new.bytes_max).await,
            (None, _) => {
                let row = NewRow::named(name, new.bytes_max.unwrap_or(0));
                self.named_services.create(row, Contents::Empty).await
            }
        };
        Ok(created?.id)
    }

    async fn reserve(&self, name: &str) -> Result<Option<DatabaseId>, DatabaseError> {
        if self.named_services.find(name).is_none() {
            self.check_new_name(name).await?;
            self.named_services.prepare_for_database().await?;
            let row = NewRow::named(name, Allowance::Reservation.encode());
            match self.named_services.create(row, Contents::Empty).await {
                Ok(_) | Err(DatabaseError::Change(CatalogError::Exists)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(reservation(&self.watch().borrow(), name))
    }

    async fn import(
        &self,
        name: &str,
        file: Box<dyn Read + Send>,
        earlier: Option<Imported>,
    ) -> Result<Imported, DatabaseError> {
        self.check_new_name(name).await?;
        self.named_services.prepare_for_database().await?;
        Box::pin(self.named_services.import(name, file, earlier)).await
    }

    async fn end_reservation(&self, name: &str, id: DatabaseId) -> Result<(), DatabaseError> {
        let is_reserved = |it: &Binding| it.id == id && self.named_services.is_reserved_here(name);
        match self.named_services.find(name).filter(is_reserved) {
            Some(database) => self.set_limit(database, 0).await,
            None => Ok(()),
        }
    }

    async fn limit(&self, name: &str, bytes_max: u64) -> Result<(), DatabaseError> {
        check_limit(Some(bytes_max))?;
        let database = self.named_services.look_up_named(name).await?;
        if self.named_services.is_reserved_here(name) {
            return Err(DatabaseError::Reserved);
        }
        self.set_limit(database, bytes_max).await
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), DatabaseError> {
        self.give_name(from, to, false).await
    }

    async fn replace(&self, from: &str, to: &str) -> Result<(), DatabaseError> {
        self.give_name(from, to, true).await
    }

    async fn delete(&self, name: &str) -> Result<DatabaseId, DatabaseError> {
        let database = self.named_services.look_up_named(name).await?;
        Ok(self.named_services.delete(database).await?.id)
    }

    async fn delete_if(&self, name: &str, id: DatabaseId) -> Result<(), DatabaseError> {
        let database = self
            .named_services
            .find(name)
            .filter(|found| found.id == id);
        let database = database.ok_or(DatabaseError::NotFound)?;
        self.named_services.delete(database).await.map(drop)
    }

    async fn undelete(&self, id: DatabaseId, name: &str) -> Result<(), DatabaseError> {
        self.check_new_name(name).await?;
        self.named_services.prepare_for_database().await?;
        let (database, name) = (
            self.named_services.look_up_deleted(id).await?,
            name.to_owned(),
        );
        self.named_services
            .change(CatalogChange::Name { database, name })
            .await
            .map(drop)
    }

    async fn purge(&self, id: DatabaseId) -> Result<(), DatabaseError> {
        let database = self.named_services.look_up_deleted(id).await?;
        self.named_services.purge(database).await
    }
}
