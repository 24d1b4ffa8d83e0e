//! A file writer that syncs incrementally. A single sync of a gigabyte at the end would stall all
//! other syncs on the same disk, including those of a node.

use std::fs::File;
use std::io::{self, Write};

/// Number of bytes between two syncs. A disk writes this much in a few milliseconds.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// A writer that syncs the file after every [`UNSYNCED_BYTES_MAX`] bytes. The caller must do the
/// final sync.
pub(super) struct Paced<'a> {
    file: &'a File,
    unsynced_bytes: usize,
}

impl<'a> Paced<'a> {
    pub(super) fn new(file: &'a File) -> Self {
        Self {
            file,
            unsynced_bytes: 0,
        }
    }
}

impl Write for Paced<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let written = self.file.write(bytes)?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
