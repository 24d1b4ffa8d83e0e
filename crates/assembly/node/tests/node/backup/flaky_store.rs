//! A backup store that randomly fails requests, loses responses, truncates uploads, adds latency
//! and returns stale listings.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, ContentWriter, FileId, Level, Store, StoredFile};
use sqlrep_env::{Entropy, SimulatedEntropy};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// Returns a stream with the first half of the first chunk of `content`. The stream is incomplete,
/// and stays open as long as the returned writer exists.
pub(crate) async fn truncated(mut content: Content) -> (ContentWriter, Content) {
    let (writer, truncated) = Content::pipe();
    if let Ok(Some(chunk)) = content.next().await {
        writer.send_chunk(chunk.slice(..chunk.len() / 2)).await.ok();
    }
    (writer, truncated)
}

pub(crate) struct FlakyStore {
    pub(crate) inner: Arc<dyn Store>,
    pub(crate) entropy: SimulatedEntropy,
    pub(crate) faults_disabled: Arc<AtomicBool>,
}

impl fmt::Debug for FlakyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl FlakyStore {
    fn injected_error(&self) -> BackupError {
        BackupError::Store {
            place: self.inner.name(),
            source: "injected failure".into(),
        }
    }

    /// Returns `true` for one in `one_in` calls on average, unless faults are disabled.
    fn should_inject(&self, one_in: u64) -> bool {
        !self.faults_disabled.load(Ordering::Relaxed) && self.entropy.next().is_multiple_of(one_in)
    }

    /// Runs `call` and fails one call in 32, half of them before the call takes effect and half
    /// after. The rate is low because restarting the backup takes about a dozen consecutive
    /// successful calls.
    async fn with_faults<T>(
        &self,
        call: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        if self.should_inject(4) {
            sleep(Duration::from_millis(self.entropy.next() % 30)).await;
        }
        if self.should_inject(64) {
            return Err(self.injected_error());
        }
        let result = call.await;
        if self.should_inject(64) {
            Err(self.injected_error())
        } else {
            result
        }
    }
}

#[async_trait]
impl Store for FlakyStore {
    fn name(&self) -> String {
        self.inner.name()
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let mut files = self.with_faults(self.inner.list(level)).await?;
        if self.should_inject(4) {
            files.pop();
        }
        Ok(files)
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.with_faults(self.inner.read(file, range)).await
    }

    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        if self.should_inject(32) {
            let (lost, truncated) = truncated(content).await;
            drop(lost);
            let stored = self.inner.put(file, unix_ms, truncated).await;
            assert!(
                stored.is_err(),
                "{file}: a truncated upload was stored as a complete file"
            );
            return stored;
        }
        self.with_faults(self.inner.put(file, unix_ms, content))
            .await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.with_faults(self.inner.delete(file)).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.with_faults(self.inner.note(name)).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.with_faults(self.inner.set_note(name, text)).await
    }
}
