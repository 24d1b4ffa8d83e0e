//! Writes a database to a SQLite file, and replaces it with one.

use crate::Pending;
use crate::backend::{Backend, Stage};
use crate::database::Database;
use crate::error::{Error, Result};
use sqlrep_service::catalog::Handle;
use sqlrep_service::{BackupFormat, BackupOptions, FileError};
use sqlrep_user_file::NewFile;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::time::Instant;

impl Database {
    /// Writes the database to a new SQLite file, which has every write that was acknowledged before
    /// the call. Writes continue meanwhile. The file appears complete and synced, or not at all.
    ///
    /// Fails with [`Error::File`] if the file exists or can't be written.
    pub fn export(&self, path: impl AsRef<Path>) -> Pending<'static, ()> {
        let path = path.as_ref().to_owned();
        self.transfer(Error::Stopped, |transfer| transfer.export(path))
    }

    /// Replaces the database on all nodes with a SQLite file, atomically. It requires the feature
    /// `server`. This process must not have the file open, because it would lose its locks.
    /// The keys of [`execute_once`](Self::execute_once) stay used.
    ///
    /// Fails with [`Error::File`] if the file can't be read or isn't a valid database. The database
    /// is unchanged after any error other than [`Error::UnknownOutcome`].
    #[cfg(feature = "server")]
    pub fn load(&self, path: impl AsRef<Path>) -> Pending<'static, ()> {
        let path = path.as_ref().to_owned();
        let interrupted = Error::interrupted(&Error::Stopped);
        self.transfer(interrupted, |transfer| transfer.load(path))
    }

    /// Runs `work` on the node's threads. `interrupted` is the error if the node stops meanwhile.
    fn transfer<F: Future<Output = Result<()>> + Send>(
        &self,
        interrupted: Error,
        work: impl FnOnce(Transfer) -> F + Send + 'static,
    ) -> Pending<'static, ()> {
        let handle = self.clone();
        Box::pin(async move {
            let backend = handle.backend()?;
            let own = backend.clone();
            let done = backend.run(async move {
                let _call = own.calls.try_read().map_err(|_| Error::Stopped)?;
                let deadline = Instant::now() + handle.settings.timeout;
                own.wait_for(Stage::CaughtUp, deadline).await?;
                let transfer = Transfer {
                    database: own.open(handle.name(), deadline).await?,
                    backend: own.clone(),
                    deadline,
                };
                work(transfer).await
            });
            done.await.unwrap_or(Err(interrupted))
        })
    }
}

/// One call that transfers a whole database.
struct Transfer {
    backend: Arc<Backend>,
    database: Handle,
    /// The end of the wait for a leader. The transfer itself may take longer.
    deadline: Instant,
}

impl Transfer {
    async fn export(self, path: PathBuf) -> Result<()> {
        let mut file = on_blocking_thread(move || NewFile::create(&path)).await?;
        let options = BackupOptions {
            format: BackupFormat::Sqlite,
            tables: Vec::new(),
            vacuum: false,
            compress: false,
            local: false,
            wait_max: self.deadline.saturating_duration_since(Instant::now()),
        };
        let mut failures = 0;
        let mut chunks = loop {
            match self.database.admin.backup(options.clone()).await {
                Ok(backup) => break backup.pieces,
                Err(error) => self.back_off(error, &mut failures).await?,
            }
        };
        while let Some(chunk) = chunks.next().await.map_err(Error::Unavailable)? {
            file = on_blocking_thread(move || file.append(&chunk).map(|()| file)).await?;
        }
        let cluster = self.backend.admin.cluster();
        on_blocking_thread(move || {
            file.record_origin(cluster.0);
            file.finish()
        })
        .await
    }

    #[cfg(feature = "server")]
    async fn load(self, path: PathBuf) -> Result<()> {
        let options = sqlrep_service::LoadOptions {
            only_file: true,
            ..Default::default()
        };
        let mut failures = 0;
        let loaded = loop {
            let path = path.clone();
            let file = on_blocking_thread(move || {
                sqlrep_server::LocalFile::open(&path).map_err(sqlrep_user_file::paths::at(&path))
            });
            let file = file.await?.into_stream();
            match self.database.admin.load(file, options.clone()).await {
                Ok((loaded, _)) => break loaded,
                Err(error) => self.back_off(error, &mut failures).await?,
            }
        };
        let written = &self.backend.written;
        written.send_modify(|newest| *newest = Some(loaded.index).max(*newest));
        Ok(())
    }

    /// Waits before the next attempt if there was no leader. Otherwise returns the error.
    async fn back_off(&self, error: FileError, failures: &mut u32) -> Result<()> {
        let message = error.to_string();
        match error {
            FileError::NoLeader => {
                *failures += 1;
                let error = Error::Unavailable(message);
                self.backend.back_off(error, *failures, self.deadline).await
            }
            FileError::Input(_) => Err(Error::File(message)),
            other => Err(Error::by_retry(other.retry(), message)),
        }
    }
}

async fn on_blocking_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work).await;
    let result = result.map_err(|_| Error::Stopped)?;
    result.map_err(|error| Error::File(error.to_string()))
}
