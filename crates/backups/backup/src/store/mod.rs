//! The [`Store`] trait, which abstracts the storage of a backup's files, and its
//! implementation for a directory.

mod content;
#[cfg(feature = "destinations")]
mod directory;
mod existing;
pub(crate) mod file;
#[cfg(feature = "destinations")]
pub(crate) mod foreign;
mod keyring;
#[cfg(feature = "destinations")]
mod layout;
pub(crate) mod listing;
pub(crate) mod temp_file;

pub use content::{Content, ContentWriter};
#[cfg(feature = "destinations")]
pub(crate) use directory::DirectoryStore;
pub use existing::{ExistingOnly, require_directory};
pub use keyring::{KeyState, Keyring};
#[cfg(feature = "destinations")]
pub(crate) use layout::{EitherLayout, KeyLayout};
pub use temp_file::create_temp_file;
pub(crate) use temp_file::sync_directory;

use crate::error::BackupError;
use async_trait::async_trait;
use bytes::Bytes;
pub use file::{FileId, Level, StoredFile};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// The place of the manifest of the named databases, below the root of a destination.
pub(crate) const MANIFEST_PATH: &str = "dbs/catalog";

/// Maximum number of attempts to create a file whose directory is removed concurrently.
#[cfg(feature = "destinations")]
pub(crate) const CREATE_ATTEMPTS_MAX: usize = 20;

/// The files of several backups, by their names.
pub(crate) type Listings = BTreeMap<String, Vec<StoredFile>>;

/// Storage for the files of one backup.
///
/// An implementation must guarantee the following:
///
/// 1. [`put`](Self::put) either stores a complete, durable file or leaves no file under that name.
/// 2. `put` never replaces an existing file.
/// 3. A listing is in ascending order and contains only backup files.
/// 4. Errors name the destination or the file, and contain no secret.
#[async_trait]
pub trait Store: fmt::Debug + Send + Sync {
    /// Returns the name of the destination for display.
    fn name(&self) -> String;

    /// Returns whether backups to this store run entirely on the caller's runtime, without threads
    /// of their own. Deterministic simulations need this. Files are then buffered in memory, and
    /// [`read`](Self::read) must complete without waiting. A wrapper must forward this method.
    fn is_inline(&self) -> bool {
        false
    }

    /// Lists the files of a level, sorted by transaction. A level that doesn't exist is empty.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError>;

    /// Reads a byte range of a file. The result is shorter than the range only at the end of the
    /// file.
    ///
    /// # Errors
    ///
    /// Fails if the file doesn't exist or a request to the destination fails.
    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError>;

    /// Stores a file, with `unix_ms` as the time of its last transaction. Returns false, and
    /// changes nothing, if the file already exists.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails or `content` ends prematurely.
    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError>;

    /// Deletes a file. Succeeds if the file doesn't exist.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    async fn delete(&self, file: FileId) -> Result<(), BackupError>;

    /// Reads a small metadata file that is stored next to the levels. Returns `None` if it doesn't
    /// exist.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError>;

    /// Creates or replaces a small metadata file next to the levels, or deletes it if `text` is
    /// `None`.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails.
    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError>;

    /// Looks for a backup that Litestream could restore from this destination, but whose files
    /// don't appear in [`list`](Self::list). Returns its description, or `None` if there is no such
    /// backup.
    ///
    /// # Errors
    ///
    /// Fails if the destination can't be read.
    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        Ok(None)
    }

    /// Returns false if this kind of store has directories, and its own is missing. A wrapper must
    /// forward this method.
    async fn has_directory(&self) -> Result<bool, BackupError> {
        Ok(true)
    }

    /// Removes the directories of a backup whose files have been deleted, if this kind of store has
    /// any. A directory with other files stays. A concurrent upload creates its directory again. A
    /// wrapper must forward this method.
    async fn remove_directories(&self) -> Result<(), BackupError> {
        Ok(())
    }

    /// Returns the store at a relative `path` of this destination, without sending a request, or
    /// `None` if this kind of store holds only one backup. A wrapper must forward this method.
    fn below(&self, _path: &str) -> Option<Arc<dyn Store>> {
        None
    }

    /// Lists the files of all levels, in the order of their IDs. Returns `None` if that is no
    /// cheaper than listing each level. A wrapper must forward this method.
    async fn list_all(&self) -> Result<Option<Vec<StoredFile>>, BackupError> {
        Ok(None)
    }

    /// Lists the files of all backups directly below `path`, by the names of their directories.
    /// A file may be omitted if another has all its transactions. Returns `None` if that is no
    /// cheaper than listing each. A wrapper must forward this method.
    async fn list_below(&self, _path: &str) -> Result<Option<Listings>, BackupError> {
        Ok(None)
    }

    /// Returns the keys of this store, if it is encrypted.
    fn keyring(&self) -> Option<&dyn Keyring> {
        None
    }

    /// Returns whether the last byte of a listed file can be read, without a listing.
    async fn has_last_byte(&self, file: StoredFile) -> bool {
        let last = file.bytes.saturating_sub(1);
        let read = self.read(file.id, last..last + 1).await;
        read.is_ok_and(|bytes| bytes.len() == 1)
    }

    /// Returns the number of bytes that [`read`](Self::read) yields for a listed file. An encrypted
    /// file has fewer than its listed size.
    async fn content_bytes(&self, file: StoredFile) -> Result<u64, BackupError> {
        Ok(file.bytes)
    }
}

/// The bytes of a file that is being downloaded.
#[cfg(feature = "destinations")]
pub(crate) type Chunks = futures_util::stream::BoxStream<'static, Result<Bytes, BackupError>>;

#[cfg(feature = "destinations")]
/// Storage for files with user-chosen names.
#[async_trait]
pub(crate) trait NamedFiles: Send + Sync {
    /// Uploads a file, and replaces any existing file of that name once the upload is complete.
    async fn put_named(&self, name: &str, content: Content) -> Result<(), BackupError>;

    /// Returns the size of a file, or `None` if it doesn't exist.
    async fn size(&self, name: &str) -> Result<Option<u64>, BackupError>;

    /// Starts downloading a file.
    async fn read_named(&self, name: &str) -> Result<Chunks, BackupError>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use sqlrep_ltx::Txid;

    #[test]
    fn only_litestream_file_names_are_parsed() {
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
        fn parsing_arbitrary_names_never_panics(name in "\\PC{0,40}|[0-9a-f+]{14,18}-[0-9a-f]{14,18}.ltx") {
            prop_assert!(FileId::parse(Level(0), &name).is_none_or(|id| id.name() == name));
        }
    }
}
