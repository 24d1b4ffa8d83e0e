//! A load of a local SQLite file in two steps, so that the caller can act between the validation
//! and the replacement.

use super::{Loads, Replacement, Upload, WRITE_BYTES, Worker};
use crate::WRITE_WAIT_MAX;
use crate::files::backup::empty_database;
use crate::files::failed;
use sqlrep_core::LogIndex;
use sqlrep_service::FileError;
use sqlrep_state_machine::DatabaseChunks;
use std::io::{self, BufReader, Read};
use std::path::PathBuf;
use tokio::sync::MutexGuard;

/// The exclusive right to load a database through this node.
pub(crate) struct Replacer<'a> {
    loads: &'a Loads,
    _guard: MutexGuard<'a, ()>,
}

/// A database that has been validated.
pub(crate) struct Prepared(Replacement);

impl Loads {
    pub(crate) async fn start_replacement(&self) -> Result<Replacer<'_>, FileError> {
        self.gate.admit(WRITE_WAIT_MAX).await?;
        Ok(Replacer {
            loads: self,
            _guard: self.lock.try_lock().map_err(|_| FileError::Busy)?,
        })
    }

    /// Returns an unused path in the directory for temporary files.
    pub(crate) fn scratch_path(&self) -> Result<PathBuf, FileError> {
        Ok(self.scratch.file()?.path()?.to_owned())
    }

    /// Copies and validates a SQLite file, which can then become any database of the cluster.
    pub(crate) async fn validate(
        &self,
        from: impl Read + Send + 'static,
    ) -> Result<Prepared, FileError> {
        let _upload = self.replicator.turns.admit_upload().await;
        let (scratch, storage) = (self.scratch.clone(), self.storage.clone());
        let upload = Upload {
            file: scratch.file()?,
            bytes: 0,
            scratch,
        };
        let ready = Worker::start(&*self.storage.env().executor, upload).end(move |upload| {
            let mut from = BufReader::with_capacity(WRITE_BYTES, from);
            io::copy(&mut from, &mut upload.file.cursor()).map_err(failed)?;
            upload.into_file(&storage)
        });
        let ready = ready.await?;
        Box::pin(self.check_releases(ready.upgrade_reason.as_deref())).await?;
        Ok(Prepared(ready))
    }
}

impl Prepared {
    pub(crate) fn into_chunks(self) -> DatabaseChunks {
        self.0.chunks
    }
}

impl Replacer<'_> {
    /// Validates a SQLite file. Then waits until this node has applied every write that has been
    /// acknowledged.
    pub(crate) async fn prepare(
        &self,
        from: impl Read + Send + 'static,
    ) -> Result<Prepared, FileError> {
        let prepared = self.loads.validate(from).await?;
        self.loads.catch_up().await?;
        Ok(prepared)
    }

    /// Like [`prepare`](Self::prepare), for a database without tables.
    pub(crate) async fn prepare_empty(&self) -> Result<Prepared, FileError> {
        let file = empty_database(self.loads.scratch.page_bytes()).map_err(failed)?;
        self.prepare(io::Cursor::new(file)).await
    }

    /// Replaces the cluster's database. With `base`, fails with [`FileError::Conflict`] unless the
    /// database has that checksum, and replicates only the pages that differ from it.
    pub(crate) async fn replace(
        &self,
        Prepared(mut ready): Prepared,
        base: Option<u64>,
    ) -> Result<LogIndex, FileError> {
        let loads = self.loads;
        loads.check_size(&ready.chunks)?;
        let current = Some(loads.storage.replica.image()).filter(|it| Some(it.checksum()) == base);
        if let Some(current) = current.filter(|_| loads.peers.all_copy_unchanged_pages()) {
            ready.chunks.omit_pages_of(current);
        }
        let entry = Box::pin(loads.replicator.replicate(ready.chunks, base)).await?;
        loads.inspect(entry.index).await;
        Ok(entry.index)
    }
}
