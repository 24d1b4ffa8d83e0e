//! Single-file backups, equivalent to rqlite's automatic backups: the whole database is stored
//! under a user-chosen name and replaced by each new upload.

use crate::destination::Destination;
use crate::encryption::{BackupKey, HEADER_BYTES_MAX, check_key, decrypt_download};
use crate::error::{BackupError, local, settings};
use crate::owner::Owner;
use crate::store::{Content, NamedFiles, Store};
use bytes::Bytes;
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use tempfile::NamedTempFile;
use xxhash_rust::xxh3::xxh3_64;

/// The location of a single-file backup. Creating one doesn't contact the destination.
#[derive(Clone, Debug)]
pub struct FullBackup {
    destination: Destination,
    name: String,
}

/// The contents of the marker file that records which cluster uploads a [`FullBackup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The id of the cluster.
    pub cluster: u64,
    /// The log index of the last upload, or 0 before the cluster's first upload.
    pub index: u64,
}

impl FullBackup {
    /// Refers to the file `name` at the given destination.
    ///
    /// # Errors
    ///
    /// Fails if `name` is not a plain file name.
    pub fn new(destination: Destination, name: &str) -> Result<Self, BackupError> {
        if name.is_empty() || name.contains(['/', '\\']) || name == ".." {
            return Err(settings(format!("invalid file name {name:?}")));
        }
        Ok(Self {
            destination,
            name: name.to_owned(),
        })
    }

    /// Encrypts the backup with `key`.
    #[must_use]
    pub fn with_key(mut self, key: Option<&BackupKey>) -> Self {
        self.destination = self.destination.with_key(key);
        self
    }

    /// Returns a hash of the public key that encrypts the next upload.
    #[must_use]
    pub fn key_id(&self) -> Option<u64> {
        Some(xxh3_64(
            self.destination.key()?.state().encrypting.as_bytes(),
        ))
    }

    /// Fails if the existing file was stored with another key, or with a key and now there is none,
    /// or the reverse. An upload would then replace a backup that this process can't have read.
    pub async fn check_key(&self) -> Result<(), BackupError> {
        if self.size().await?.is_none() {
            return Ok(());
        }
        let (place, mut start) = (self.location()?, Vec::new());
        let mut chunks = self.store()?.read_named(&self.name).await?;
        while start.len() < HEADER_BYTES_MAX {
            match chunks.try_next().await? {
                Some(chunk) => start.extend_from_slice(&chunk),
                None => break,
            }
        }
        check_key(&place, &start, self.destination.key())
    }

    /// Uploads `content`, and replaces any existing file once the upload is complete. `prefix` is
    /// prepended to the file name.
    ///
    /// # Errors
    ///
    /// Fails if a request to the destination fails or `content` ends prematurely. The existing file
    /// is then unchanged.
    pub async fn put(&self, prefix: &str, content: Content) -> Result<(), BackupError> {
        let name = format!("{prefix}{}", self.name);
        let store = self.store()?;
        let put = |content| store.put_named(&name, content);
        match self.destination.key() {
            Some(key) => {
                key.upload(&self.location()?, Bytes::new(), content, put)
                    .await
            }
            None => put(content).await,
        }
    }

    /// Like [`put`](Self::put), for a series of files whose prefixes are timestamps. Fails if the
    /// last encrypted file of the series doesn't fit this key setting, so that a node with a wrong
    /// or missing key can't continue the series unnoticed.
    pub async fn put_with_timestamp(
        &self,
        prefix: &str,
        content: Content,
    ) -> Result<(), BackupError> {
        let (store, record) = self.metadata()?;
        let record = record + "encrypted.json";
        let check = async {
            let last = store.note(&record).await?;
            match last.and_then(|text| self.recorded_upload(&text)) {
                Some(last) => last.check_key().await,
                None => Ok(()),
            }
        };
        match check.await {
            Ok(()) => {}
            Err(error @ BackupError::Key { .. }) => return Err(error),
            // Such a series needs only the permission to write, and old files may be archived.
            Err(error) => tracing::info!(%error, "failed to check the key of the last upload"),
        }
        self.put(prefix, content).await?;
        if self.destination.key().is_some() {
            let text = json!({ "prefix": prefix }).to_string();
            store.set_note(&record, Some(text.into())).await?;
        }
        Ok(())
    }

    /// Returns `None` for a malformed record, which the next encrypted upload replaces.
    fn recorded_upload(&self, text: &[u8]) -> Option<Self> {
        let record: Value = serde_json::from_slice(text).ok()?;
        let name = format!("{}{}", record.get("prefix")?.as_str()?, self.name);
        Self::new(self.destination.clone(), &name).ok()
    }

    /// Downloads the file to a local temporary file, which is deleted when the result is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the file doesn't exist or the download fails.
    pub async fn fetch(&self) -> Result<NamedTempFile, BackupError> {
        self.fetch_in(&std::env::temp_dir()).await
    }

    /// Like [`fetch`](Self::fetch), but creates the file in `directory`.
    pub async fn fetch_in(&self, directory: &Path) -> Result<NamedTempFile, BackupError> {
        let mut chunks = self.store()?.read_named(&self.name).await?;
        let mut file = crate::create_temp_file(directory, "download").map_err(local(directory))?;
        while let Some(chunk) = chunks.try_next().await? {
            let failed = local(file.path());
            let write = tokio::task::spawn_blocking(move || file.write_all(&chunk).map(|()| file));
            let written = write.await.unwrap_or_else(|error| Err(error.into()));
            file = written.map_err(failed)?;
        }
        let (name, failed) = (self.location()?, local(directory));
        let (directory, key) = (directory.to_owned(), self.destination.key().cloned());
        let decrypt = move || decrypt_download(&name, file, &directory, key.as_ref());
        let decrypted = tokio::task::spawn_blocking(decrypt).await;
        decrypted.map_err(|error| failed(error.into()))?
    }

    /// Returns the size of the file, or `None` if it doesn't exist.
    ///
    /// # Errors
    ///
    /// The request fails.
    pub async fn size(&self) -> Result<Option<u64>, BackupError> {
        self.store()?.size(&self.name).await
    }

    /// Returns the location of the file, without secrets.
    ///
    /// # Errors
    ///
    /// The settings of the destination are invalid.
    pub fn location(&self) -> Result<String, BackupError> {
        let directory = self.destination.open()?.name();
        Ok(format!("{}/{}", directory.trim_end_matches('/'), self.name))
    }

    /// Reads the marker. Returns `None` if it is missing or malformed.
    ///
    /// # Errors
    ///
    /// The request fails.
    pub async fn marker(&self) -> Result<Option<Marker>, BackupError> {
        let text = self.destination.open()?.note(&self.marker_name()).await?;
        Ok(text.and_then(|text| {
            let note: Value = serde_json::from_slice(&text).ok()?;
            let Owner::Cluster(cluster) = note.get("cluster")?.as_str()?.parse().ok()? else {
                return None;
            };
            let index = note.get("index")?.as_u64()?;
            Some(Marker { cluster, index })
        }))
    }

    /// Replaces the marker.
    ///
    /// # Errors
    ///
    /// The request fails.
    pub async fn set_marker(&self, marker: Marker) -> Result<(), BackupError> {
        let cluster = Owner::Cluster(marker.cluster).to_string();
        let note = json!({ "cluster": cluster, "index": marker.index }).to_string();
        let store = self.destination.open()?;
        store.set_note(&self.marker_name(), Some(note.into())).await
    }

    /// Returns the store of the backup's metadata files, and the prefix of their names.
    pub fn metadata(&self) -> Result<(Arc<dyn Store>, String), BackupError> {
        Ok((self.destination.open()?, format!(".{}.", self.name)))
    }

    fn marker_name(&self) -> String {
        format!(".{}.owner.json", self.name)
    }

    fn store(&self) -> Result<Arc<dyn NamedFiles>, BackupError> {
        self.destination.open_named_files()
    }
}
