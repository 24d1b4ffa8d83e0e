//! Where a replica's files are, and what can be done with them there.

mod content;
#[cfg(feature = "places")]
mod folder;
#[cfg(feature = "places")]
mod foreign;
#[cfg(feature = "places")]
mod http;
#[cfg(feature = "places")]
mod object;
#[cfg(feature = "places")]
mod ranges;
#[cfg(feature = "places")]
mod sftp;
mod unfinished;

pub use content::{Content, ContentWriter};
#[cfg(feature = "places")]
pub(crate) use folder::Folder;
#[cfg(feature = "places")]
pub(crate) use http::Https;
#[cfg(feature = "places")]
pub(crate) use object::{Bucket, Names, Objects};
#[cfg(feature = "places")]
pub(crate) use sftp::{Login, Sftp};
pub(crate) use unfinished::{sync_folder, unfinished};

use crate::error::BackupError;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_ltx::Txid;
use std::fmt;
use std::ops::Range;

/// A level of a replica: 0 has each transaction, those above it ranges, and 9 the whole database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Level(pub u8);

impl Level {
    /// Each transaction by itself.
    pub const CHANGES: Self = Self(0);

    /// The whole database.
    pub const SNAPSHOTS: Self = Self(9);

    /// All that a replica may have.
    pub fn all() -> impl DoubleEndedIterator<Item = Self> {
        (0..=Self::SNAPSHOTS.0).map(Self)
    }
}

/// Which file: its name is never used for other content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId {
    /// Its level.
    pub level: Level,
    /// The first transaction in it.
    pub min: Txid,
    /// The last one.
    pub max: Txid,
}

impl FileId {
    /// The file's name inside its level.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}-{}.ltx", self.min, self.max)
    }

    /// Reads a file's name; none if it isn't one of a replica.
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

/// A file that is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Which.
    pub id: FileId,
    /// Its length.
    pub bytes: u64,
    /// Its time as the place tells it, in milliseconds since 1970. The header's is the true one: copies and uploads may have changed this.
    pub unix_ms: i64,
}

/// A place for the files of one replica.
///
/// Duties: 1. [`put`](Self::put) makes a file durable and whole, or leaves none under its name. 2. It never replaces one. 3. A list is in
/// ascending order and has nothing but files of a replica. 4. An error names the place or the file, and no secret.
#[async_trait]
pub trait Store: fmt::Debug + Send + Sync {
    /// The place, for people.
    fn name(&self) -> String;

    /// Whether backups to this store run entirely on the caller's runtime, without threads of their
    /// own. Deterministic simulations need this. Files are then buffered in memory, and
    /// [`read`](Self::read) must complete without waiting. A wrapper must forward this method.
    fn is_inline(&self) -> bool {
        false
    }

    /// The files of a level, by transaction.
    ///
    /// # Errors
    ///
    /// The place doesn't answer. A level that isn't there is empty.
    async fn list(&self, level: Level) -> Result<Vec<Stored>, BackupError>;

    /// Reads a part of a file; it is shorter only at the file's end.
    ///
    /// # Errors
    ///
    /// The place doesn't answer, or has no such file.
    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError>;

    /// Stores a file with the time of its last transaction. False if there is one of this name, which stays as it is.
    ///
    /// # Errors
    ///
    /// The place doesn't answer, or `content` breaks off.
    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError>;

    /// Removes a file; no error if there is none.
    ///
    /// # Errors
    ///
    /// The place doesn't answer.
    async fn delete(&self, file: FileId) -> Result<(), BackupError>;

    /// Reads a small file beside the levels; none if it isn't there.
    ///
    /// # Errors
    ///
    /// The place doesn't answer.
    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError>;

    /// Writes, replaces or removes a small file beside the levels.
    ///
    /// # Errors
    ///
    /// The place doesn't answer.
    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError>;

    /// Describes a backup that Litestream restores from this destination although
    /// [`list`](Self::list) shows none of its files. Returns `None` if there is no such backup.
    ///
    /// # Errors
    ///
    /// The destination can't be read.
    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        Ok(None)
    }
}

#[cfg(feature = "places")]
/// A place for whole files under names of the user's own.
#[async_trait]
pub(crate) trait Whole: Send + Sync {
    /// Puts a file in the place of what has its name, once it is whole.
    async fn put_whole(&self, name: &str, content: Content) -> Result<(), BackupError>;

    /// Returns the size of a file, or `None` if it doesn't exist.
    async fn size(&self, name: &str) -> Result<Option<u64>, BackupError>;

    /// Begins to read one.
    async fn whole(&self, name: &str) -> Result<Content, BackupError>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_names_of_litestream_are_files() {
        let id = FileId {
            level: Level(3),
            min: Txid(1),
            max: Txid(0xabc),
        };
        assert_eq!(id.name(), "0000000000000001-0000000000000abc.ltx");
        assert_eq!(FileId::parse(Level(3), &id.name()), Some(id));
        for other in [
            "",
            "0000000000000001-0000000000000abc.ltx.tmp",
            "0000000000000001-0000000000000ABC.ltx",
            "1-2.ltx",
            "000000000000001-0000000000000abcd.ltx",
        ] {
            assert_eq!(FileId::parse(Level(0), other), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn any_name_is_read_without_a_panic(name in "\\PC{0,40}|[0-9a-f+]{14,18}-[0-9a-f]{14,18}.ltx") {
            prop_assert!(FileId::parse(Level(0), &name).is_none_or(|id| id.name() == name));
        }
    }
}
