//! The handle through which every protocol uses a database, whichever one it is.

use super::{DEFAULT_DATABASE, DatabaseError};
use crate::{
    Admin, Backup, BackupOptions, ByteStream, ChangeFeed, Database, FileError, LoadOptions, Loaded,
    RewindOptions, Rewound,
};
use async_trait::async_trait;
use sqlrep_core::Binding;
use sqlrep_sql::Counters;
use std::sync::Arc;

/// The operations on one database other than SQL.
#[async_trait]
pub trait DatabaseAdmin: Send + Sync {
    /// Returns the database that the next call reaches, unless this node's catalog is outdated.
    fn binding(&self) -> Binding;

    /// Returns false once this node knows that the database has lost its name.
    fn has_name(&self) -> bool;

    /// Returns the feed of the database that has the name now. Its reads fail once that changes.
    async fn change_feed(&self) -> Result<Arc<dyn ChangeFeed>, DatabaseError>;

    /// Deletes this database, and fails if it has lost its name.
    async fn delete(&self) -> Result<(), DatabaseError>;

    /// See [`Admin::backup`].
    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError>;

    /// See [`Admin::load_with_counters`].
    async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<(Loaded, Counters), FileError>;

    /// See [`Admin::missing_parts`].
    async fn missing_parts(&self) -> Result<Vec<String>, FileError>;

    /// See [`Admin::rewind`].
    async fn rewind(&self, options: RewindOptions) -> Result<Rewound, FileError>;
}

/// One database.
#[derive(Clone)]
pub struct Handle {
    /// Its queries, writes and sessions.
    pub sql: Arc<dyn Database>,
    /// Its name, files and feed.
    pub admin: Arc<dyn DatabaseAdmin>,
}

/// Opens the databases of a node by name.
pub struct Handles {
    default: Handle,
    admin: Arc<dyn Admin>,
}

impl Handles {
    /// The default database consists of the two arguments, which an application may have wrapped
    /// or implemented itself. The others come from the catalog of `admin`, if it has one.
    pub fn new(sql: Arc<dyn Database>, admin: Arc<dyn Admin>) -> Self {
        let default = Handle {
            sql,
            admin: Arc::new(DefaultAdmin(admin.clone())),
        };
        Self { default, admin }
    }

    /// Returns the database with this name if no change of the catalog can affect it.
    #[must_use]
    pub fn permanent(&self, name: &str) -> Option<&Handle> {
        (name == DEFAULT_DATABASE).then_some(&self.default)
    }

    /// Returns the database with this name.
    ///
    /// # Errors
    ///
    /// As for [`Catalog::open`](super::Catalog::open).
    pub async fn open(&self, name: &str) -> Result<Handle, DatabaseError> {
        if let Some(handle) = self.permanent(name) {
            return Ok(handle.clone());
        }
        let catalog = self.admin.catalog().ok_or(DatabaseError::Disabled)?;
        let database = catalog.open(name).await?;
        Ok(Handle {
            sql: database.clone(),
            admin: database,
        })
    }
}

/// The methods of [`Admin`] that concern the default database.
struct DefaultAdmin(Arc<dyn Admin>);

#[async_trait]
impl DatabaseAdmin for DefaultAdmin {
    fn binding(&self) -> Binding {
        Binding::default()
    }

    fn has_name(&self) -> bool {
        true
    }

    async fn change_feed(&self) -> Result<Arc<dyn ChangeFeed>, DatabaseError> {
        self.0.change_feed().ok_or(DatabaseError::NoFeed)
    }

    async fn delete(&self) -> Result<(), DatabaseError> {
        Err(DatabaseError::Default)
    }

    async fn backup(&self, options: BackupOptions) -> Result<Backup, FileError> {
        self.0.backup(options).await
    }

    async fn load(
        &self,
        file: Box<dyn ByteStream>,
        options: LoadOptions,
    ) -> Result<(Loaded, Counters), FileError> {
        self.0.load_with_counters(file, options).await
    }

    async fn missing_parts(&self) -> Result<Vec<String>, FileError> {
        self.0.missing_parts().await
    }

    async fn rewind(&self, options: RewindOptions) -> Result<Rewound, FileError> {
        self.0.rewind(options).await
    }
}
