//! Scratch files in `tmp/`, which this crate accesses through the node's disk and SQLite opens by
//! path.

use super::{failed, store_error};
use sqlrep_service::FileError;
use sqlrep_store::{ScratchFile, Store, StoreError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Creates scratch files.
#[derive(Clone)]
pub(crate) struct ScratchSpace {
    pub(crate) store: Arc<Store>,
    /// The data directory, or `None` if SQLite can't open files there.
    pub(crate) directory: Option<PathBuf>,
}

/// A scratch file, which is deleted when dropped.
pub(super) struct Scratch {
    pub(super) file: ScratchFile,
    /// `None` on a simulated disk.
    path: Option<PathBuf>,
}

impl ScratchSpace {
    pub(super) fn file(&self) -> Result<Scratch, FileError> {
        let file = self.store.scratch_file().map_err(store_error)?;
        let directory = self.directory.as_deref();
        let path = directory.map(|directory| directory.join(file.path()));
        Ok(Scratch { file, path })
    }

    pub(super) fn page_bytes(&self) -> u32 {
        self.store.page_size().bytes()
    }
}

impl Scratch {
    /// Returns the path by which SQLite can open the file.
    pub(super) fn path(&self) -> Result<&Path, FileError> {
        let path = self.path.as_deref();
        path.ok_or_else(|| failed("SQLite can't open files on a simulated disk"))
    }

    /// Returns a cursor at the start of the file.
    pub(super) fn cursor(&self) -> Cursor<'_> {
        let (file, at) = (&self.file, 0);
        Cursor { file, at }
    }
}

/// A position in a scratch file, for sequential reads and writes.
pub(super) struct Cursor<'a> {
    file: &'a ScratchFile,
    at: u64,
}

fn io_error(error: StoreError) -> io::Error {
    io::Error::other(error)
}

impl Read for Cursor<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = self.file.bytes().map_err(io_error)?.saturating_sub(self.at);
        let read = into.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        self.file
            .read(self.at, &mut into[..read])
            .map_err(io_error)?;
        self.at += read as u64;
        Ok(read)
    }
}

impl Write for Cursor<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(self.at, bytes).map_err(io_error)?;
        self.at += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
