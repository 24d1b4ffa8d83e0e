//! A [`Store`] that encrypts the files of another store.
//!
//! A listing has the stored sizes, which exceed those of the contents. The length of a header is
//! random, so an exact size takes a request, and [`Store::content_bytes`] makes it when needed.

use super::range::{Parts, stored_range};
use super::{BackupKey, HEADER_BYTES_MAX};
use crate::blocking;
use crate::error::BackupError;
use crate::store::file::database_bytes;
use crate::store::{Content, FileId, KeyState, Keyring, Level, Listings, Store, StoredFile};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_env::Lock;
use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug)]
struct EncryptedStore {
    inner: Arc<dyn Store>,
    key: BackupKey,
    /// The stored sizes in the latest listing of each level. Some stores reject a range that starts
    /// after the end of a file.
    sizes: Lock<BTreeMap<FileId, u64>>,
}

impl BackupKey {
    /// Returns a store that keeps its files in `inner`, encrypted with this key.
    #[must_use]
    pub fn wrap(&self, inner: Arc<dyn Store>) -> Arc<dyn Store> {
        Arc::new(EncryptedStore {
            inner,
            key: self.clone(),
            sizes: Lock::default(),
        })
    }
}

impl EncryptedStore {
    fn error(&self, source: impl Into<Box<dyn Error + Send + Sync>>) -> BackupError {
        BackupError::Store {
            place: self.name(),
            source: source.into(),
        }
    }

    /// Decrypts a range of a file, and also returns the size of all its contents.
    async fn decrypt(&self, file: FileId, range: Range<u64>) -> Result<(u64, Bytes), BackupError> {
        let known = self.sizes.lock().get(&file).copied();
        if let Some(stored_bytes) = known {
            match self.decrypt_sized(file, stored_bytes, &range).await {
                // A repair may have replaced the file since it was listed.
                Err(BackupError::Damaged { .. }) => {}
                done => return done,
            }
        }
        let files = self.list(file.level).await?;
        match files.iter().find(|listed| listed.id == file) {
            Some(listed) => self.decrypt_sized(file, listed.bytes, &range).await,
            None => Err(self.error(format!("{file} doesn't exist"))),
        }
    }

    async fn decrypt_sized(
        &self,
        file: FileId,
        stored_bytes: u64,
        range: &Range<u64>,
    ) -> Result<(u64, Bytes), BackupError> {
        let stored = stored_range(range, stored_bytes);
        let body_at = stored.start;
        let (head, body) = if body_at == 0 {
            let body = self.read_stored(file, stored).await?;
            (body.clone(), body)
        } else {
            let head = self.read_stored(file, 0..stored_bytes.min(HEADER_BYTES_MAX as u64));
            tokio::try_join!(head, self.read_stored(file, stored))?
        };
        let parts = Parts {
            stored_bytes,
            head,
            body,
            body_at,
        };
        // A rewind or a fork reads on the thread that also runs Raft.
        let name = format!("{file} of {}", self.name());
        let (key, range) = (self.key.clone(), range.clone());
        let decrypted =
            blocking::spawn(self.is_inline(), move || parts.decrypt(&key, &name, &range));
        decrypted.await.map_err(|error| self.error(error))?
    }

    async fn read_stored(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        match range.is_empty() {
            true => Ok(Bytes::new()),
            false => self.inner.read(file, range).await,
        }
    }
}

#[async_trait]
impl Keyring for EncryptedStore {
    fn state(&self) -> KeyState {
        self.key.state()
    }

    fn reload_failure(&self) -> Option<String> {
        self.key.reload_failure()
    }

    fn approve(&self, state: &KeyState) {
        self.key.approve(state);
    }

    async fn key_of(&self, file: StoredFile) -> Result<Option<String>, BackupError> {
        let header = 0..file.bytes.min(HEADER_BYTES_MAX as u64);
        Ok(self.key.key_of(&self.read_stored(file.id, header).await?))
    }
}

#[async_trait]
impl Store for EncryptedStore {
    fn name(&self) -> String {
        self.inner.name()
    }

    fn is_inline(&self) -> bool {
        self.inner.is_inline()
    }

    fn keyring(&self) -> Option<&dyn Keyring> {
        Some(self)
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        Some(self.key.wrap(self.inner.below(path)?))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let files = self.inner.list(level).await?;
        let mut sizes = self.sizes.lock();
        sizes.retain(|file, _| file.level != level);
        sizes.extend(files.iter().map(|file| (file.id, file.bytes)));
        Ok(files)
    }

    async fn list_all(&self) -> Result<Option<Vec<StoredFile>>, BackupError> {
        let files = self.inner.list_all().await?;
        if let Some(files) = &files {
            *self.sizes.lock() = files.iter().map(|file| (file.id, file.bytes)).collect();
        }
        Ok(files)
    }

    async fn list_below(&self, path: &str) -> Result<Option<Listings>, BackupError> {
        self.inner.list_below(path).await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        Ok(self.decrypt(file, range).await?.1)
    }

    async fn put(
        &self,
        file: FileId,
        unix_ms: i64,
        mut content: Content,
    ) -> Result<bool, BackupError> {
        // An object store chooses its part size by the header, which it can no longer read.
        let first = content.next().await.map_err(|error| self.error(error))?;
        let first = first.ok_or_else(|| self.error(format!("{file} is empty")))?;
        let content = content.with_expected_bytes(database_bytes(&first).unwrap_or_default());
        let put = |encrypted| self.inner.put(file, unix_ms, encrypted);
        let stored = self.key.upload(&self.name(), first, content, put).await;
        self.sizes.lock().remove(&file);
        stored
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.sizes.lock().remove(&file);
        self.inner.delete(file).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.inner.note(name).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.inner.set_note(name, text).await
    }

    async fn remove_directories(&self) -> Result<(), BackupError> {
        self.inner.remove_directories().await
    }

    async fn has_directory(&self) -> Result<bool, BackupError> {
        self.inner.has_directory().await
    }

    async fn find_unsupported(&self) -> Result<Option<String>, BackupError> {
        self.inner.find_unsupported().await
    }

    async fn has_last_byte(&self, file: StoredFile) -> bool {
        self.inner.has_last_byte(file).await
    }

    async fn content_bytes(&self, file: StoredFile) -> Result<u64, BackupError> {
        Ok(self.decrypt(file.id, 0..0).await?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Destination, Txid, generate_age_key};
    use futures_util::FutureExt;

    #[test]
    fn decryption_leaves_the_thread_of_the_runtime_free() {
        let directory = tempfile::tempdir().unwrap();
        let destination = Destination::parse(directory.path().to_str().unwrap(), &|_| None);
        let store = EncryptedStore {
            inner: destination.unwrap().open().unwrap(),
            key: BackupKey::parse(&generate_age_key(), "").unwrap(),
            sizes: Lock::default(),
        };
        let file = FileId {
            level: Level::SNAPSHOTS,
            min: Txid(1),
            max: Txid(1),
        };
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let (release, released) = std::sync::mpsc::channel();
            let occupant = tokio::task::spawn_blocking(move || released.recv().unwrap());
            // An empty file needs no download, so only its decryption can wait for the pool.
            let mut decrypted = Box::pin(store.decrypt_sized(file, 0, &(0..0)));
            let early = (&mut decrypted).now_or_never();
            release.send(()).unwrap();
            occupant.await.unwrap();
            assert!(early.is_none());
            assert!(matches!(decrypted.await, Err(BackupError::Damaged { .. })));
        });
    }
}
