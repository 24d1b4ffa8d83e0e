//! Creates databases: empty ones, and copies of another database or of a file.

use super::named_services::NamedServices;
use crate::files::{EMPTY, Prepared};
use sqlrep_core::{Binding, CatalogChange, CatalogError, Contents, DatabaseId};
use sqlrep_service::catalog::{DatabaseError, Imported, is_reservation};
use sqlrep_service::{Database, FileError, WriteOptions};
use sqlrep_sql::Request;
use sqlrep_state_machine::DatabaseChunks;
use std::io::Read;

/// Maximum number of named databases, including deleted ones.
const DATABASES_MAX: u32 = 100_000;

/// Maximum size of a file that the entry of a creation carries. A load takes several entries and
/// syncs, which would dominate the restore of thousands of small databases.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The row of a database that is about to be created.
#[derive(Clone, Copy)]
pub(super) struct NewRow<'a> {
    pub(super) name: &'a str,
    /// The ID of a restored database.
    pub(super) id: Option<DatabaseId>,
    pub(super) bytes_max: u64,
}

impl<'a> NewRow<'a> {
    pub(super) const fn named(name: &'a str, bytes_max: u64) -> Self {
        Self {
            name,
            id: None,
            bytes_max,
        }
    }

    fn creation(self, contents: Contents, deleted_ms: Option<u64>) -> CatalogChange {
        CatalogChange::Create {
            name: self.name.to_owned(),
            id: self.id,
            contents,
            bytes_max: self.bytes_max,
            deleted_ms,
            count_max: DATABASES_MAX,
        }
    }
}

impl NamedServices {
    /// Checks that a client may add a database, and gives an empty default database its first page.
    /// Backups and initial data take a cluster whose default database is empty for an unused one.
    pub(super) async fn prepare_for_database(&self) -> Result<(), DatabaseError> {
        if !self.is_enabled().await? {
            return Err(DatabaseError::Disabled);
        }
        let admitted = self.default.gate.admit_batch().await;
        admitted.map_err(CatalogError::from)?;
        if self.default.storage.data_checksum().is_some() {
            return Ok(());
        }
        // This changes nothing if a client has just written to the database.
        let request = Request::execute("BEGIN IMMEDIATE; COMMIT");
        let written = self.default.execute(request, WriteOptions::default()).await;
        let failed = |why: String| {
            let what = format!("failed to initialize the default database: {why}");
            CatalogError::from(sqlrep_core::WriteError::Failed { what })
        };
        let reply = written.map_err(|error| failed(error.to_string()))?.reply;
        self.refresh().await?;
        match self.default.storage.data_checksum() {
            Some(_) => Ok(()),
            None => Err(failed(format!("{:?}", reply.outcomes)).into()),
        }
    }

    pub(super) async fn create(
        &self,
        row: NewRow<'_>,
        contents: Contents,
    ) -> Result<Binding, DatabaseError> {
        self.change(row.creation(contents, None)).await
    }

    pub(super) async fn fork(
        &self,
        source: &str,
        name: &str,
        bytes_max: Option<u64>,
    ) -> Result<Binding, DatabaseError> {
        let source = self.look_up_usable(source).await?;
        let row = NewRow::named(name, bytes_max.unwrap_or(source.bytes_max));
        match self.create(row, Contents::CopyOf(source.binding)).await {
            Err(DatabaseError::Change(CatalogError::SourceTooLarge)) => {
                let from = self.service(source.binding).await?;
                // The permit also fails if this node's copy can't be trusted.
                self.refresh().await?;
                let chunks = from.storage.replica.image().into_chunks();
                Box::pin(self.create_by_load(row, chunks)).await
            }
            forked => forked,
        }
    }

    /// See [`Catalog::import`](sqlrep_service::catalog::Catalog::import).
    pub(super) async fn import(
        &self,
        name: &str,
        file: Box<dyn Read + Send>,
        earlier: Option<Imported>,
    ) -> Result<Imported, DatabaseError> {
        let file = self.default.loads.validate(file).await;
        let chunks = file.map_err(DatabaseError::Copy)?.into_chunks();
        let checksum = chunks.checksum();
        let row = match self.look_up(name).await {
            Err(DatabaseError::NotFound) => {
                let row = NewRow::named(name, 0);
                let id = self.create_from_chunks(row, chunks).await?.id;
                return Ok(Imported { id, checksum });
            }
            found => found?,
        };
        let (id, target) = (row.binding.id, self.service(row.binding).await?);
        let found = self.checksum(id);
        let is_earlier = earlier.is_some_and(|it| (it.id, it.checksum) == (id, found));
        let is_reserved = is_reservation(&row) && self.is_reserved_here(name);
        match found {
            _ if found == checksum => return Ok(Imported { id, checksum }),
            // No client has seen the earlier contents. Any others are another machine's file.
            _ if is_reserved && (found == EMPTY || is_earlier) => {}
            EMPTY => (target.loads.check_size(&chunks)).map_err(DatabaseError::Copy)?,
            _ => return Err(CatalogError::Exists.into()),
        }
        let loaded = target.loads.replicator.replicate(chunks, Some(found)).await;
        loaded.map_err(DatabaseError::Copy)?;
        target.storage.note_load(id);
        Ok(Imported { id, checksum })
    }

    pub(super) async fn create_from_file(
        &self,
        row: NewRow<'_>,
        file: Prepared,
    ) -> Result<Binding, DatabaseError> {
        self.create_from_chunks(row, file.into_chunks()).await
    }

    async fn create_from_chunks(
        &self,
        row: NewRow<'_>,
        chunks: DatabaseChunks,
    ) -> Result<Binding, DatabaseError> {
        let small = chunks.file_up_to(FILE_BYTES_MAX);
        let small = small.map_err(|error| FileError::Failed(error.to_string()));
        let created = match small.map_err(DatabaseError::Copy)? {
            Some(file) => self.create(row, Contents::File(file)).await?,
            None => self.create_by_load(row, chunks).await?,
        };
        self.default.storage.note_load(created.id);
        Ok(created)
    }

    /// Loads `chunks` into a database that counts as deleted until it is complete. If this node
    /// stops before that, the copy is purged like any deleted database.
    async fn create_by_load(
        &self,
        row: NewRow<'_>,
        chunks: DatabaseChunks,
    ) -> Result<Binding, DatabaseError> {
        let hidden = row.creation(Contents::Empty, Some(self.now_ms()));
        let database = self.change(hidden).await?;
        let copied = async {
            let target = self.service(database).await?;
            let loaded = target.loads.replicator.replicate(chunks, None).await;
            loaded.map_err(DatabaseError::Copy)?;
            let name = row.name.to_owned();
            self.change(CatalogChange::Name { database, name }).await
        };
        let result = Box::pin(copied).await;
        // If the naming did take effect, it has ended this binding, and the purge is rejected. The
        // next attempt of a restore continues with the same database.
        if result.is_err()
            && row.id.is_none()
            && let Err(error) = self.change(CatalogChange::Purge { database }).await
        {
            tracing::warn!(id = %database.id, %error, "failed to purge an incomplete fork");
        }
        result
    }
}
