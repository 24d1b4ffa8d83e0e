//! A backup store that randomly fails requests, loses responses, truncates uploads, adds latency
//! and returns stale listings.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, ContentWriter, FileId, Level, Store, Stored};
use sqlrep_env::{Entropy, SimulatedEntropy};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// Returns a stream with the first half of the first chunk of `content`. The stream is incomplete,
/// and stays open as long as the returned writer exists.
pub(crate) async fn half(mut content: Content) -> (ContentWriter, Content) {
    let (writer, half) = Content::pipe();
    if let Ok(Some(piece)) = content.next().await {
        writer.pass(piece.slice(..piece.len() / 2)).await.ok();
    }
    (writer, half)
}

pub(crate) struct Moody {
    pub(crate) place: Arc<dyn Store>,
    pub(crate) dice: SimulatedEntropy,
    pub(crate) is_calm: Arc<AtomicBool>,
}

impl fmt::Debug for Moody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.place.fmt(f)
    }
}

impl Moody {
    fn gone(&self) -> BackupError {
        BackupError::Store {
            place: self.place.name(),
            source: "injected failure".into(),
        }
    }

    /// Returns `true` for one in `one_in` calls on average, unless faults are disabled.
    fn strikes(&self, of: u64) -> bool {
        !self.is_calm.load(Ordering::Relaxed) && self.dice.next().is_multiple_of(of)
    }

    /// Runs `call` and fails one call in 32, half of them before the call takes effect and half
    /// after. The rate is low because restarting the backup takes about a dozen consecutive
    /// successful calls.
    async fn does<T>(
        &self,
        call: impl Future<Output = Result<T, BackupError>>,
    ) -> Result<T, BackupError> {
        if self.strikes(4) {
            sleep(Duration::from_millis(self.dice.next() % 30)).await;
        }
        if self.strikes(64) {
            return Err(self.gone());
        }
        let done = call.await;
        if self.strikes(64) {
            Err(self.gone())
        } else {
            done
        }
    }
}

#[async_trait]
impl Store for Moody {
    fn name(&self) -> String {
        self.place.name()
    }

    async fn list(&self, level: Level) -> Result<Vec<Stored>, BackupError> {
        let mut files = self.does(self.place.list(level)).await?;
        if self.strikes(4) {
            files.pop();
        }
        Ok(files)
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.does(self.place.read(file, range)).await
    }

    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        if self.strikes(32) {
            let (lost, half) = half(content).await;
            drop(lost);
            let stored = self.place.put(file, unix_ms, half).await;
            assert!(stored.is_err(), "{file}: a truncated upload was stored as a complete file");
            return stored;
        }
        self.does(self.place.put(file, unix_ms, content)).await
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.does(self.place.delete(file)).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.does(self.place.note(name)).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.does(self.place.set_note(name, text)).await
    }
}
