//! Deprecated aliases for renamed items.

#[cfg(feature = "places")]
use crate::environment::Variables;
use crate::{
    BackupError, Compactor, ContentWriter, ReplicateOptions, Restored, Stamp, Store, StoredFile,
    Txid, VerifyError, list_files, newest_stamp,
};
#[cfg(feature = "places")]
use crate::{Destination, FullBackup};
use bytes::Bytes;
use std::io;

#[cfg(feature = "places")]
/// Former name of [`Destination`].
#[deprecated(note = "renamed to `Destination`")]
pub type Place = Destination;

#[cfg(feature = "places")]
/// Former name of [`FullBackup`].
#[deprecated(note = "renamed to `FullBackup`")]
pub type Single = FullBackup;

/// Former name of [`Compactor`].
#[deprecated(note = "renamed to `Compactor`")]
pub type Upkeep = Compactor;

/// Former name of [`VerifyError`].
#[deprecated(note = "renamed to `VerifyError`")]
pub type Unproven = VerifyError;

/// Former name of [`ReplicateOptions`].
#[deprecated(note = "renamed to `ReplicateOptions`")]
pub type Replicating = ReplicateOptions;

/// Former name of [`StoredFile`].
#[deprecated(note = "renamed to `StoredFile`")]
pub type Stored = StoredFile;

/// Former name of [`list_files`].
///
/// # Errors
///
/// See [`list_files`].
#[deprecated(note = "renamed to `list_files`")]
pub async fn known(store: &dyn Store) -> Result<Vec<StoredFile>, BackupError> {
    list_files(store).await
}

/// Former name of [`newest_stamp`].
///
/// # Errors
///
/// See [`newest_stamp`].
#[deprecated(note = "renamed to `newest_stamp`")]
pub async fn stamped(store: &dyn Store) -> Result<Option<(Txid, Stamp)>, BackupError> {
    newest_stamp(store).await
}

impl Restored {
    /// Former name of [`persist`](Self::persist).
    ///
    /// # Errors
    ///
    /// See [`persist`](Self::persist).
    #[deprecated(note = "renamed to `persist`")]
    pub fn place(self, replace: bool) -> Result<(), BackupError> {
        self.persist(replace)
    }
}

impl ContentWriter {
    /// Former name of [`send_chunk`](Self::send_chunk).
    ///
    /// # Errors
    ///
    /// See [`send_chunk`](Self::send_chunk).
    #[deprecated(note = "renamed to `send_chunk`")]
    pub async fn pass(&self, chunk: Bytes) -> io::Result<()> {
        self.send_chunk(chunk).await
    }
}

#[cfg(feature = "places")]
impl Destination {
    /// Former name of [`from_settings`](Self::from_settings).
    ///
    /// # Errors
    ///
    /// See [`from_settings`](Self::from_settings).
    #[deprecated(note = "renamed to `from_settings`")]
    pub fn named(
        settings: &[(&str, String)],
        variables: Variables<'_>,
    ) -> Result<Self, BackupError> {
        Self::from_settings(settings, variables)
    }
}
