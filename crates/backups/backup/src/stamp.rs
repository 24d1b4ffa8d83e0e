//! The stamp that a cluster writes into its backup files to record their Raft log position. Other
//! tools ignore the stamp, and drop it when they compact files.
//!
//! The header's node id is the cluster's id. Its reserved bytes are big-endian:
//!
//! ```text
//! sqr1 (4 bytes), log index (8), checksum of the database after that entry (8)
//! ```

use crate::error::BackupError;
use crate::headers::header;
use crate::origin::Origin;
use crate::store::listing::newest;
use crate::store::{Level, Store};
use sqlrep_ltx::{Header, Txid};

/// Identifies a stamp, and its version, in the reserved bytes of a header.
const MARK: [u8; 4] = *b"sqr1";

/// Identifies the cluster state that a backup file produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The id of the cluster.
    pub cluster: u64,
    /// Index of the last applied log entry.
    pub index: u64,
    /// Checksum of the database after that entry.
    pub checksum: u64,
}

impl Stamp {
    /// Encodes the stamp as header fields.
    #[must_use]
    pub fn origin(self) -> Origin {
        let mut reserved = [0; 20];
        reserved[..4].copy_from_slice(&MARK);
        reserved[4..12].copy_from_slice(&self.index.to_be_bytes());
        reserved[12..].copy_from_slice(&self.checksum.to_be_bytes());
        Origin {
            node: self.cluster,
            reserved,
            ..Origin::default()
        }
    }

    /// Decodes the stamp in `header`. Returns `None` if the file wasn't written by a cluster.
    #[must_use]
    pub fn of(header: &Header) -> Option<Self> {
        let [mark @ .., _, _, _, _, _, _, _, _, _, _, _, _, _, _, _, _] = header.reserved;
        let number = |at: usize| {
            let bytes: [u8; 8] = header.reserved[at..at + 8].try_into().ok()?;
            Some(u64::from_be_bytes(bytes))
        };
        if mark != MARK {
            return None;
        }
        Some(Self {
            cluster: header.node,
            index: number(4)?,
            checksum: number(12)?,
        })
    }
}

/// Returns the newest transaction and its stamp, or `None` if the backup is empty or wasn't written
/// by a cluster.
///
/// # Errors
///
/// Fails if a request to the destination fails or the newest file is damaged.
pub async fn newest_stamp(store: &dyn Store) -> Result<Option<(Txid, Stamp)>, BackupError> {
    let Some(file) = newest(store).await? else {
        return Ok(None);
    };
    let header = header(store, file).await?;
    Ok(Stamp::of(&header).map(|stamp| (header.max, stamp)))
}

/// Returns the stamp of the file that ends at `txid`, or `None` if no such file has a stamp.
///
/// # Errors
///
/// A request to the destination fails, or the file is damaged.
pub async fn stamp_at(store: &dyn Store, txid: Txid) -> Result<Option<Stamp>, BackupError> {
    for level in [Level::SNAPSHOTS, Level::CHANGES] {
        let files = store.list(level).await?;
        if let Some(file) = files.iter().find(|file| file.id.max == txid) {
            return Ok(Stamp::of(&header(store, file.id).await?));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_ltx::PageSize;

    /// Checks that the byte layout is stable.
    #[test]
    fn stamp_round_trips_through_a_header() {
        let stamp = Stamp {
            cluster: 3,
            index: 0x0102,
            checksum: 0xff,
        };
        let Origin { reserved, node, .. } = stamp.origin();
        let expected = *b"sqr1\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0\xff";
        assert_eq!(reserved, expected);
        let size = PageSize::new(4096).unwrap();
        let mut header = Header::new(size, 1, Txid(1), Txid(1), 0);
        assert_eq!(Stamp::of(&header), None);
        (header.reserved, header.node) = (reserved, node);
        assert_eq!(Stamp::of(&header), Some(stamp));
    }
}
