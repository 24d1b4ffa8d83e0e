//! The names and the metadata of the files in a store.

use sqlrep_ltx::Txid;
use std::fmt;

/// A compaction level. Level 0 contains individual transactions, higher levels contain merged
/// ranges, and level 9 contains snapshots of the whole database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u8);

impl Level {
    /// The level of individual transactions.
    pub const CHANGES: Self = Self(0);

    /// The level of snapshots.
    pub const SNAPSHOTS: Self = Self(9);

    /// Returns all possible levels in ascending order.
    pub fn all() -> impl DoubleEndedIterator<Item = Self> {
        (0..=Self::SNAPSHOTS.0).map(Self)
    }
}

/// Identifies a backup file. An id is never reused for different contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId {
    /// The level of the file.
    pub level: Level,
    /// The first transaction in the file.
    pub min: Txid,
    /// The last transaction in the file.
    pub max: Txid,
}

impl FileId {
    /// Returns the file's name within its level.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}-{}.ltx", self.min, self.max)
    }

    /// Parses a file name. Returns `None` if it isn't the name of a backup file.
    #[must_use]
    pub fn parse(level: Level, name: &str) -> Option<Self> {
        let (min, max) = name.strip_suffix(".ltx")?.split_once('-')?;
        let txid = |text: &str| {
            let digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
            let whole = text.len() == 16 && text.bytes().all(digit);
            whole.then(|| u64::from_str_radix(text, 16).ok().map(Txid))?
        };
        let (min, max) = (txid(min)?, txid(max)?);
        Some(Self { level, min, max })
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {} {}", self.level.0, self.name())
    }
}

/// A file in the listing of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredFile {
    /// The id of the file.
    pub id: FileId,
    /// Size of the file at the destination in bytes.
    pub bytes: u64,
    /// Modification time reported by the destination, in milliseconds since 1970. Copies and
    /// uploads can change this time, so the time in the file's header is authoritative.
    pub unix_ms: i64,
}

/// Returns the size of the database that an LTX file describes, given the start of the file.
#[cfg(feature = "destinations")]
pub(crate) fn database_bytes(start: &[u8]) -> Option<u64> {
    let header = sqlrep_ltx::Header::decode(start.first_chunk()?).ok()?;
    Some(u64::from(header.pages) * u64::from(header.page_size.bytes()))
}
