//! A database file that an export creates, and that appears complete or not at all.

use crate::paths::{at, check_free, sync_parent};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// Number of bytes between two syncs, so that a node's log doesn't wait for one long sync.
const SYNC_BYTES: usize = 8 << 20;

/// A temporary file that only its owner can read. Dropping it deletes it.
pub struct NewFile {
    path: PathBuf,
    temporary: NamedTempFile,
    unsynced_bytes: usize,
}

impl NewFile {
    /// Fails if `path` exists, since it might be a mount or a database that is in use.
    pub fn create(path: &Path) -> io::Result<Self> {
        check_free(path, |_| false)?;
        let path = std::path::absolute(path)?;
        let directory = path.with_file_name("");
        let mut builder = tempfile::Builder::new();
        let temporary = builder.prefix(".sqlrep-export").tempfile_in(directory);
        Ok(Self {
            temporary: temporary.map_err(at(&path))?,
            path,
            unsynced_bytes: 0,
        })
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = self.temporary.as_file_mut();
        file.write_all(bytes).map_err(at(&self.path))?;
        self.unsynced_bytes += bytes.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            file.sync_data().map_err(at(&self.path))?;
            self.unsynced_bytes = 0;
        }
        Ok(())
    }

    /// Lets a cluster that starts from this file take the markers of `cluster`.
    pub fn record_origin(&self, cluster: u64) {
        crate::origin::record(self.temporary.path(), cluster);
    }

    /// Syncs the file, and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        let failed = at(&self.path);
        self.temporary.as_file().sync_all().map_err(&failed)?;
        let persisted = self.temporary.persist_noclobber(&self.path);
        persisted.map_err(|error| failed(error.error))?;
        sync_parent(&self.path).map_err(&failed)
    }
}
