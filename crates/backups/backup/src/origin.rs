//! The fields of a file's header that identify its writer.

use sqlrep_ltx::Wal;

/// Header fields that describe the source of a level 0 file, so that a later writer can resume from
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The WAL range from which the pages were read.
    pub wal: Wal,
    /// The id of the writer.
    pub node: u64,
    /// Bytes whose meaning is defined by the source.
    pub reserved: [u8; 20],
}

impl Default for Origin {
    /// Returns an origin without a WAL. Litestream interprets an empty range directly after the WAL
    /// header as a restarted WAL, and continues with a full copy of the database.
    fn default() -> Self {
        let wal = Wal {
            offset: 32,
            ..Wal::default()
        };
        let (node, reserved) = (0, [0; 20]);
        Self {
            wal,
            node,
            reserved,
        }
    }
}
