//! A backup destination in memory, which counts requests and can fail them.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, FileId, Level, Levels, Store, StoredFile};
use sqlrep_node::ContinuousBackup;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

/// Number of files for which a listing of all levels is billed. With S3's 1,000, a test would need
/// days of writes to fill as many pages as it does here in two hours.
const LISTING_PAGE: usize = 30;

#[derive(Debug, Default)]
pub(crate) struct Contents {
    /// The files with their times, by the path of their backup and their ID.
    pub(crate) files: BTreeMap<(String, FileId), (i64, Bytes)>,
    pub(crate) notes: BTreeMap<String, Option<Bytes>>,
    /// Number of listings and uploads.
    pub(crate) billed: u32,
    /// The same, by the path of the backup.
    pub(crate) billed_at: BTreeMap<String, u32>,
    /// Uploads below this path fail.
    pub(crate) failing: Option<String>,
    /// If not 0, every upload with a multiple of this number is stored, but reported as failed.
    pub(crate) lost_responses: u32,
    pub(crate) upload_time: Duration,
    pub(crate) list_time: Duration,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryStore {
    contents: Arc<Mutex<Contents>>,
    path: String,
}

impl MemoryStore {
    pub(crate) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    fn bill(&self) -> MutexGuard<'_, Contents> {
        let mut contents = self.contents();
        contents.billed += 1;
        *contents.billed_at.entry(self.path.clone()).or_default() += 1;
        contents
    }

    async fn files(&self) -> Vec<StoredFile> {
        let list_time = self.contents().list_time;
        if !list_time.is_zero() {
            sleep(list_time).await;
        }
        let contents = self.bill();
        let files = contents.files.iter();
        let files = files.filter(|((path, _), _)| *path == self.path);
        let files = files.map(|((_, id), (unix_ms, bytes))| StoredFile {
            id: *id,
            bytes: bytes.len() as u64,
            unix_ms: *unix_ms,
        });
        files.collect()
    }

    fn error(&self, why: &str) -> BackupError {
        BackupError::Store {
            place: self.name(),
            source: why.into(),
        }
    }
}

#[async_trait]
impl Store for MemoryStore {
    fn name(&self) -> String {
        format!("memory/{}", self.path)
    }

    fn is_inline(&self) -> bool {
        true
    }

    fn below(&self, path: &str) -> Option<Arc<dyn Store>> {
        let (contents, path) = (self.contents.clone(), path.to_owned());
        Some(Arc::new(Self { contents, path }))
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let mut files = self.files().await;
        files.retain(|file| file.id.level == level);
        Ok(files)
    }

    async fn list_all(&self) -> Result<Option<Vec<StoredFile>>, BackupError> {
        if self.path.is_empty() {
            return Ok(None);
        }
        let files = self.files().await;
        files
            .chunks(LISTING_PAGE)
            .skip(1)
            .for_each(|_| drop(self.bill()));
        Ok(Some(files))
    }

    async fn list_below(
        &self,
        path: &str,
    ) -> Result<Option<BTreeMap<String, Vec<StoredFile>>>, BackupError> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for ((backup, id), (unix_ms, bytes)) in &self.bill().files {
            if let Some(name) = backup.strip_prefix(&format!("{path}/")) {
                let (id, bytes, unix_ms) = (*id, bytes.len() as u64, *unix_ms);
                all.entry(name.to_owned())
                    .or_default()
                    .push(StoredFile { id, bytes, unix_ms });
            }
        }
        Ok(Some(all))
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        let found = self
            .contents()
            .files
            .get(&(self.path.clone(), file))
            .cloned();
        let (_, bytes) = found.ok_or_else(|| self.error("no such file"))?;
        if bytes.is_empty() && !range.is_empty() {
            // An object store rejects every range of an empty file.
            return Err(self.error("range not satisfiable"));
        }
        let clamp = |at| usize::try_from(at).unwrap().min(bytes.len());
        Ok(bytes.slice(clamp(range.start)..clamp(range.end)))
    }

    async fn put(
        &self,
        file: FileId,
        unix_ms: i64,
        mut from: Content,
    ) -> Result<bool, BackupError> {
        let mut bytes = Vec::new();
        while let Some(chunk) = from.next().await.map_err(|_| self.error("incomplete"))? {
            bytes.extend_from_slice(&chunk);
        }
        let upload_time = self.contents().upload_time;
        if !upload_time.is_zero() {
            sleep(upload_time).await;
        }
        let (mut contents, key) = (self.bill(), (self.path.clone(), file));
        if contents
            .failing
            .as_ref()
            .is_some_and(|path| self.path.starts_with(path))
        {
            return Err(self.error("unavailable"));
        }
        let is_new = !contents.files.contains_key(&key);
        contents.files.entry(key).or_insert((unix_ms, bytes.into()));
        match contents.billed.is_multiple_of(contents.lost_responses) {
            true => Err(self.error("the response was lost")),
            false => Ok(is_new),
        }
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.contents().files.remove(&(self.path.clone(), file));
        Ok(())
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        let name = format!("{}/{name}", self.path);
        Ok(self.contents().notes.get(&name).cloned().flatten())
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.bill()
            .notes
            .insert(format!("{}/{name}", self.path), text);
        Ok(())
    }
}

pub(crate) fn default_backup(store: Arc<MemoryStore>) -> ContinuousBackup {
    ContinuousBackup {
        store,
        interval: Duration::from_secs(1),
        levels: Levels::default(),
        prove: Some(Duration::from_secs(24 * 3600)),
    }
}
