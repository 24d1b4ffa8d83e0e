//! A destination whose directory must exist already.

use super::{Content, FileId, Keyring, Level, Listings, Store, StoredFile};
use crate::error::BackupError;
use async_trait::async_trait;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;

/// Fails if the directory of `store` doesn't exist. A retry is safe.
pub async fn require_directory(store: &dyn Store) -> Result<(), BackupError> {
    match store.has_directory().await? {
        true => Ok(()),
        false => Err(BackupError::Store {
            place: store.name(),
            source: "the directory doesn't exist; correct the path or mount its volume, or create \
                     it with mkdir if there is no backup yet"
                .into(),
        }),
    }
}

/// A store that fails instead of creating the directory of its destination.
#[derive(Debug)]
pub struct ExistingOnly {
    inner: Arc<dyn Store>,
    /// The top of the destination.
    root: Arc<dyn Store>,
}

impl ExistingOnly {
    /// Wraps the top of a destination.
    #[must_use]
    pub fn wrap(root: Arc<dyn Store>) -> Arc<dyn Store> {
        let inner = root.clone();
        Arc::new(Self { inner, root })
    }
}

#[async_trait]
impl Store for ExistingOnly {
    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        require_directory(&*self.root).await?;
        self.inner.put(file, unix_ms, content).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        require_directory(&*self.root).await?;
        self.inner.set_note(name, text).await
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        Some(Arc::new(Self {
            inner: self.inner.below(path)?,
            root: self.root.clone(),
        }))
    }

    fn name(&self) -> String {
        self.inner.name()
    }

    fn is_inline(&self) -> bool {
        self.inner.is_inline()
    }

    fn keyring(&self) -> Option<&dyn Keyring> {
        self.inner.keyring()
    }

    async fn remove_directories(&self) -> Result<(), BackupError> {
        self.inner.remove_directories().await
    }

    async fn has_directory(&self) -> Result<bool, BackupError> {
        self.inner.has_directory().await
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        self.inner.list(level).await
    }

    async fn list_all(&self) -> Result<Option<Vec<StoredFile>>, BackupError> {
        self.inner.list_all().await
    }

    async fn list_below(&self, path: &str) -> Result<Option<Listings>, BackupError> {
        self.inner.list_below(path).await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.inner.read(file, range).await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.inner.delete(file).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.inner.note(name).await
    }

    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        self.inner.find_unsupported().await
    }

    async fn has_last_byte(&self, file: StoredFile) -> bool {
        self.inner.has_last_byte(file).await
    }

    async fn content_bytes(&self, file: StoredFile) -> Result<u64, BackupError> {
        self.inner.content_bytes(file).await
    }
}
