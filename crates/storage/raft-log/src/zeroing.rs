//! Decides where zeros are written ahead of the frames.
//!
//! A sync is fastest if the file system has nothing to record, so a segment is normally filled with
//! zeros before it is used. That doubles the bytes of a bulk write, whose few syncs gain nothing.
//! During such a write, the next segment is therefore only reserved. If small batches then follow
//! in that segment, one of them now and then also writes zeros for its successors.
//!
//! Reserved space reads as zeros too, so neither choice changes what recovery finds.

/// Number of consecutive small batches after which a bulk write is taken to have ended.
const SMALL_BATCHES_MIN: u32 = 8;

/// How the space of a segment was prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    Filled,
    /// Recovery can't tell the difference, and assumes this too.
    Reserved,
}

/// Returns whether an append or a batch of this size is typical of a bulk write.
pub(crate) fn is_bulk(bytes: u64, segment_bytes: u64) -> bool {
    bytes >= (segment_bytes / 8).min(256 << 10)
}

/// The writer's progress in a reserved segment.
#[derive(Default)]
pub(crate) struct ZerosAhead {
    /// The offset up to which zeros were written.
    end: u64,
    small_batches: u32,
}

impl ZerosAhead {
    /// Returns the number of zeros to write after the frames that occupy `batch`.
    pub(crate) fn after(&mut self, batch: std::ops::Range<u64>, segment_bytes: u64) -> u64 {
        self.small_batches = match is_bulk(batch.end - batch.start, segment_bytes) {
            true => 0,
            false => self.small_batches.saturating_add(1),
        };
        if self.small_batches < SMALL_BATCHES_MIN || batch.end <= self.end {
            return 0;
        }
        let step = (segment_bytes / 4).min(1 << 20);
        self.end = segment_bytes.min(batch.end + step);
        self.end.saturating_sub(batch.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_series_of_small_batches_writes_zeros_and_never_beyond_the_segment() {
        let mut zeros = ZerosAhead::default();
        let mut end = 0;
        let mut write = |bytes| {
            end += bytes;
            zeros.after(end - bytes..end, 4096)
        };
        assert_eq!([100, 600, 100, 600].map(&mut write), [0; 4]);
        assert_eq!([100; 8].map(&mut write), [0, 0, 0, 0, 0, 0, 0, 1024]);
        assert_eq!([500; 3].map(&mut write), [0, 0, 396]);
    }
}
