//! The memory of the shared page cache. It is an anonymous file, so it causes no disk writes and
//! leaves no data behind.

use rustix::fs::{FallocateFlags, MemfdFlags, Mode, SealFlags};
use rustix::process::{Resource, getrlimit};
use sqlrep_node::CacheMemory;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::FileExt;

const HUGE_PAGE: usize = 2 << 20;

pub(super) struct SharedMemory {
    writable: File,
    read_only: File,
    bytes: usize,
}

impl SharedMemory {
    pub(super) fn create(bytes: usize) -> io::Result<Self> {
        // The limit also applies to an anonymous file, and exceeding it kills the process.
        let limit = getrlimit(Resource::Fsize).current;
        let bytes = bytes.min((limit.and_then(|it| it.try_into().ok())).unwrap_or(usize::MAX));
        let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        let writable = File::from(rustix::fs::memfd_create("sqlrep-pages", flags)?);
        writable.set_len(bytes as u64)?;
        // A client that accesses a truncated mapping crashes.
        rustix::fs::fcntl_add_seals(&writable, SealFlags::SHRINK | SealFlags::SEAL)?;
        // Otherwise a client could open its descriptor again, for writing.
        rustix::fs::fchmod(&writable, Mode::RUSR)?;
        let read_only = File::open(format!("/proc/self/fd/{}", writable.as_raw_fd()))?;
        Ok(Self {
            writable,
            read_only,
            bytes,
        })
    }

    /// Returns the descriptor for clients.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.read_only.as_fd()
    }
}

impl CacheMemory for SharedMemory {
    fn bytes(&self) -> usize {
        self.bytes
    }

    fn write_at(&self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.writable.write_all_at(bytes, offset as u64)
    }

    fn clear(&self) -> io::Result<()> {
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        // The kernel only zeroes a page that the range covers in part, and a page may be huge.
        let length = self.bytes.next_multiple_of(HUGE_PAGE) as u64;
        Ok(rustix::fs::fallocate(&self.writable, flags, 0, length)?)
    }
}

impl Drop for SharedMemory {
    /// Frees the memory even if idle applications still map it.
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            tracing::warn!(%error, "failed to free the shared page cache");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn clients_see_writes_but_can_neither_write_nor_resize() {
        let memory = SharedMemory::create(10_000).unwrap();
        let last_byte = || {
            let mut byte = [1];
            memory.read_only.read_exact_at(&mut byte, 9_999).unwrap();
            byte[0]
        };
        memory.write_at(9_999, &[7]).unwrap();
        assert_eq!(last_byte(), 7);
        assert!(memory.read_only.write_at(&[8], 0).is_err());
        assert!(memory.writable.set_len(0).is_err());
        memory.clear().unwrap();
        assert_eq!(last_byte(), 0);

        memory.write_at(0, &[7]).unwrap();
        let kept = memory.read_only.try_clone().unwrap();
        drop(memory);
        assert_eq!(kept.metadata().unwrap().blocks(), 0);
    }
}
