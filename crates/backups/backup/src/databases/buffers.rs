//! Limits the large files that the backups of many databases encode at once.

use tokio::sync::{Semaphore, SemaphorePermit};

/// The most that one upload buffers with the default parts, in MiB.
const UPLOAD_MIB_MAX: u32 = 64;

/// The memory for files in flight, in MiB.
#[derive(Debug)]
pub struct Buffers {
    free: Semaphore,
    charge_max: u32,
}

impl Buffers {
    /// Creates a budget. A file that exceeds it is stored alone.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        let mib = u16::try_from(bytes >> 20).unwrap_or(u16::MAX).max(1);
        Self {
            free: Semaphore::new(mib.into()),
            charge_max: u32::from(mib).min(UPLOAD_MIB_MAX),
        }
    }

    /// Waits until a file of this size may be stored. One of less than 1 MiB never waits.
    pub async fn reserve(&self, bytes: u64) -> SemaphorePermit<'_> {
        let mib = u32::try_from(bytes >> 20)
            .unwrap_or(u32::MAX)
            .min(self.charge_max);
        self.free
            .acquire_many(mib)
            .await
            .expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_small_file_overtakes_the_large_ones_that_wait() {
        let buffers = Buffers::new(8 << 20);
        let first = buffers.reserve(1 << 40).now_or_never();
        let mut second = Box::pin(buffers.reserve(1 << 20));
        assert!(first.is_some() && (&mut second).now_or_never().is_none());
        assert!(buffers.reserve(4096).now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }
}
