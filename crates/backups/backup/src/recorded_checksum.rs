//! The checksum of the whole database that a backup file records, and its verification.
//!
//! Each file also has a checksum of its own, but only this one shows that the files belong
//! together. A merged file keeps it under another mark than an upload, because writers of all
//! releases conclude from an upload's mark that they may continue after that file.
//!
//! The 20 reserved bytes of a header are big-endian. A cluster's upload has a [`Stamp`] there.
//!
//! ```text
//! sqd1, checksum (8 bytes), writer's id or 0 (8)  level 0 or first snapshot of sqlrep replicate
//! sqdm, checksum (8 bytes), zeros (8)             merged file of sqlrep replicate
//! sqrm, checksum (8 bytes), zeros (8)             merged file of a cluster
//! ```
//!
//! The checksum of a standalone database is the XOR of [`hash_standalone_page`] over all pages
//! except the lock page.

use crate::manifest_schema::is_manifest;
use crate::stamp::Stamp;
use sqlrep_ltx::{Header, is_lock_page, page_checksum};
use std::io::{self, Read};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Marks an upload of `sqlrep replicate` in the reserved bytes of a header.
pub(crate) const STANDALONE: [u8; 4] = *b"sqd1";
const MERGED_STANDALONE: [u8; 4] = *b"sqdm";
const MERGED_CLUSTER: [u8; 4] = *b"sqrm";

/// Hashes one page. A CRC is linear, so the same change to two pages would cancel out in the XOR
/// of their CRCs; the multiplications prevent that.
pub(crate) fn hash_standalone_page(number: u32, page: &[u8]) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let mix = |value: u64| (value ^ (value >> 32)).wrapping_mul(ODD);
    mix(mix(page_checksum(number, page)))
}

/// Returns the checksum that `header` records, and its mark in a merged file.
fn recorded(header: &Header) -> Option<([u8; 4], u64)> {
    let (mark, rest) = header.reserved.split_first_chunk()?;
    let checksum = u64::from_be_bytes(*rest.first_chunk()?);
    match *mark {
        STANDALONE | MERGED_STANDALONE => Some((MERGED_STANDALONE, checksum)),
        MERGED_CLUSTER => Some((MERGED_CLUSTER, checksum)),
        _ => Some((MERGED_CLUSTER, Stamp::of(header)?.checksum)),
    }
}

/// Returns the reserved bytes of a merged file whose newest input has the header `last`.
pub(crate) fn for_merged_file(last: &Header) -> [u8; 20] {
    let mut reserved = [0; 20];
    if let Some((mark, checksum)) = recorded(last) {
        reserved[..4].copy_from_slice(&mark);
        reserved[4..12].copy_from_slice(&checksum.to_be_bytes());
    }
    reserved
}

/// Returns whether `last` records another checksum than that of `database`.
pub(crate) fn differs(last: &Header, mut database: impl Read) -> io::Result<bool> {
    let Some((mark, mut remainder)) = recorded(last) else {
        return Ok(false);
    };
    let mut page = vec![0; last.page_size.length()];
    for number in 1..=last.pages {
        database.read_exact(&mut page)?;
        // The stamp of a manifest has the checksum of the databases that it lists.
        if number == 1 && is_manifest(&page) {
            return Ok(false);
        }
        remainder ^= match mark {
            _ if is_lock_page(number, last.page_size) => 0,
            MERGED_CLUSTER => xxh3_64_with_seed(&page, number.into()),
            _ => hash_standalone_page(number, &page),
        };
    }
    Ok(remainder != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_ltx::{PageSize, Txid};

    /// Checks that the byte layout is stable.
    #[test]
    fn a_merged_file_keeps_only_the_checksum() {
        let mut header = Header::new(PageSize::new(512).unwrap(), 1, Txid(1), Txid(1), 0);
        for (upload, merged) in [
            (b"sqr1an indexchecksum", b"sqrmchecksum\0\0\0\0\0\0\0\0"),
            (b"sqd1checksuma writer", b"sqdmchecksum\0\0\0\0\0\0\0\0"),
            (b"from another program", &[0; 20]),
        ] {
            for input in [upload, merged] {
                header.reserved = *input;
                assert_eq!(&for_merged_file(&header), merged);
            }
            assert_eq!(Stamp::of(&header), None);
        }
    }
}
