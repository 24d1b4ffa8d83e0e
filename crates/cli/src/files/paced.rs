//! A file that is synced while it is written. One sync of a gigabyte at its end would hold up every other on that disk, a node's too.

use std::fs::File;
use std::io::{self, Write};

/// What a disk takes in some milliseconds.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// The caller syncs the rest.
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
