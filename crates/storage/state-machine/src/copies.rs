//! The forks and loads of named databases that no checkpoint has covered yet.
//!
//! A copy takes much less time to apply than to checkpoint, and it stays in memory or in the log
//! until then. Copies therefore wait for earlier copies. They don't wait for ordinary writes, which
//! a busy cluster never stops accumulating.

use std::collections::VecDeque;

/// What a small copy counts as, because its two files must be created and synced.
const COPY_BYTES_MIN: u64 = 128 << 10;

#[derive(Default)]
pub(crate) struct Copies {
    /// The log index and the size of each copy.
    copies: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl Copies {
    pub(crate) fn record(&mut self, index: u64, bytes: u64) {
        let bytes = bytes.max(COPY_BYTES_MIN);
        self.copies.push_back((index, bytes));
        self.bytes += bytes;
    }

    /// Returns the size of the copies after the `durable` index, and forgets the others.
    pub(crate) fn bytes_after(&mut self, durable: u64) -> u64 {
        while let Some((_, bytes)) = self.copies.pop_front_if(|copy| copy.0 <= durable) {
            self.bytes -= bytes;
        }
        self.bytes
    }
}
