//! LTX checksums: CRC-64/GO-ISO with the top bit always set, so that a stored checksum is never
//! zero.

use crc_fast::{CrcAlgorithm, Digest};

/// The bit that is set in every checksum.
pub(crate) const FLAG: u64 = 1 << 63;

/// Computes the checksum of a file incrementally while the file is written or read.
pub(crate) struct Hasher(Digest);

impl Hasher {
    pub(crate) fn new() -> Self {
        Self(Digest::new(CrcAlgorithm::Crc64GoIso))
    }

    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn sum(&self) -> u64 {
        FLAG | self.0.finalize()
    }
}

/// Returns the checksum of one page, which covers its number and its contents.
#[must_use]
pub fn page_checksum(page: u32, bytes: &[u8]) -> u64 {
    let mut hasher = Hasher::new();
    hasher.add(&page.to_be_bytes());
    hasher.add(bytes);
    hasher.sum()
}

/// Returns the checksum of a database without pages.
#[must_use]
pub const fn empty_database() -> u64 {
    FLAG
}

/// Adds a page checksum to a database checksum, or removes it if it was already included.
#[must_use]
pub const fn with_page(database: u64, page: u64) -> u64 {
    FLAG | (database ^ page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc_matches_the_published_check_value() {
        let mut hasher = Hasher::new();
        hasher.add(b"12345");
        hasher.add(b"6789");
        assert_eq!(hasher.sum(), 0xb909_56c7_75a4_1001);
    }

    #[test]
    fn adding_a_page_twice_restores_the_checksum() {
        let page = page_checksum(7, &[3; 512]);
        let with = with_page(empty_database(), page);
        assert_eq!(with, page);
        assert_eq!(with_page(with, page), empty_database());
    }
}
