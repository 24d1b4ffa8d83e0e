//! A private byte array that is kept in memory up to a limit, and in a temporary file beyond it.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::{env, io};

use crate::error::{Error, Result};
use crate::ffi::os;
use crate::process::Owner;

/// The number of bytes at the start of the array that are kept in memory.
const MEMORY_BYTES: usize = 8 << 20;

/// The storage of a rollback journal or of a transaction's pages.
#[derive(Default)]
pub struct Scratch {
    memory: Vec<u8>,
    file: Option<(File, Owner)>,
    len: u64,
}

/// Returns where a range starts in memory, how many of its bytes are in memory, and where the rest
/// starts in the file.
fn split(offset: u64, length: usize) -> (usize, usize, u64) {
    let start = usize::try_from(offset).map_or(MEMORY_BYTES, |start| start.min(MEMORY_BYTES));
    let in_memory = length.min(MEMORY_BYTES - start);
    (start, in_memory, offset - start as u64)
}

#[allow(
    missing_docs,
    clippy::len_without_is_empty,
    clippy::missing_errors_doc,
    reason = "the type is internal to sqlrep"
)]
impl Scratch {
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Fills `buffer`, with zeros beyond the end. Returns whether the whole range exists.
    pub fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<bool> {
        let available = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let (buffer, missing) = buffer.split_at_mut(available.min(buffer.len()));
        missing.fill(0);
        let (start, in_memory, file_offset) = split(offset, buffer.len());
        let (head, tail) = buffer.split_at_mut(in_memory);
        if !head.is_empty() {
            head.copy_from_slice(&self.memory[start..start + in_memory]);
        }
        if !tail.is_empty() {
            self.with_file(|file| file.read_exact_at(tail, file_offset))?;
        }
        Ok(missing.is_empty())
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        let (start, in_memory, file_offset) = split(offset, bytes.len());
        let (head, tail) = bytes.split_at(in_memory);
        if !tail.is_empty() {
            self.with_file(|file| file.write_all_at(tail, file_offset))?;
        }
        if self.memory.len() < start + in_memory {
            self.memory.resize(start + in_memory, 0);
        }
        self.memory[start..start + in_memory].copy_from_slice(head);
        self.len = self.len.max(offset + bytes.len() as u64);
        Ok(())
    }

    pub fn truncate(&mut self, len: u64) -> Result<()> {
        self.len = self.len.min(len);
        let (in_memory, _, in_file) = split(self.len, 0);
        self.memory.truncate(in_memory);
        if in_file > 0 {
            return self.with_file(|file| file.set_len(in_file));
        }
        self.file = None;
        Ok(())
    }

    fn with_file(&mut self, action: impl FnOnce(&File) -> io::Result<()>) -> Result<()> {
        let (file, owner) = match &mut self.file {
            Some(existing) => existing,
            absent => absent.insert((create_file().map_err(Error::Scratch)?, Owner::current())),
        };
        if owner.is_inherited() {
            let cause = io::Error::other("the file belongs to the parent process");
            return Err(Error::Scratch(cause));
        }
        action(file).map_err(Error::Scratch)
    }
}

/// Creates an unnamed file in the first usable one of SQLite's own temporary directories.
pub(crate) fn create_file() -> io::Result<File> {
    let name = format!("sqlrep-{:032x}", u128::from_le_bytes(os::random()?));
    let configured = ["SQLITE_TMPDIR", "TMPDIR"].into_iter();
    let configured = configured.filter_map(env::var_os).map(PathBuf::from);
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    let mut causes = Vec::new();
    for directory in configured.chain(["/var/tmp", "/tmp", "."].map(PathBuf::from)) {
        let path = directory.join(&name);
        match options.open(&path) {
            Ok(file) => return fs::remove_file(&path).map(|()| file),
            Err(error) => causes.push(format!("{}: {error}", directory.display())),
        }
    }
    Err(io::Error::other(causes.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_beyond_the_memory_limit_go_to_a_file() {
        let mut scratch = Scratch::default();
        let limit = MEMORY_BYTES as u64;
        scratch.write(limit - 2, b"abcd").unwrap();
        scratch.write(limit + 4, b"ef").unwrap();
        assert_eq!(scratch.memory.len(), MEMORY_BYTES);
        let mut buffer = [1; 10];
        assert!(!scratch.read(limit - 3, &mut buffer).unwrap());
        assert_eq!(&buffer, b"\0abcd\0\0ef\0");

        scratch.truncate(limit + 1).unwrap();
        scratch.write(limit + 6, b"g").unwrap();
        assert!(scratch.read(limit - 3, &mut buffer).unwrap());
        assert_eq!(&buffer, b"\0abc\0\0\0\0\0g");

        scratch.truncate(1).unwrap();
        assert!(scratch.file.is_none());
        assert!(!scratch.read(limit, &mut buffer).unwrap());
        assert_eq!(buffer, [0; 10]);
    }
}
