//! The requests that the continuous backup of an idle cluster sends, and its status.

use super::mode::select;
use super::sessions::leader;
use super::world::{LIMIT, World, simulated, write};
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, FileId, Level, Levels, Store, StoredFile};
use sqlrep_node::{ContinuousBackup, Mode};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::sleep;

#[derive(Debug, Default)]
struct Contents {
    files: BTreeMap<FileId, (i64, Bytes)>,
    notes: BTreeMap<String, Option<Bytes>>,
    /// Number of listings and uploads.
    billed: u32,
}

#[derive(Debug, Default)]
struct MemoryStore(Mutex<Contents>);

impl MemoryStore {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }

    fn bill(&self) -> MutexGuard<'_, Contents> {
        let mut contents = self.contents();
        contents.billed += 1;
        contents
    }
}

#[async_trait]
impl Store for MemoryStore {
    fn name(&self) -> String {
        "memory".to_owned()
    }

    fn is_inline(&self) -> bool {
        true
    }

    async fn list(&self, level: Level) -> Result<Vec<StoredFile>, BackupError> {
        let contents = self.bill();
        let files = contents.files.iter().filter(|(id, _)| id.level == level);
        let files = files.map(|(id, (unix_ms, bytes))| StoredFile {
            id: *id,
            bytes: bytes.len() as u64,
            unix_ms: *unix_ms,
        });
        Ok(files.collect())
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        let found = self.contents().files.get(&file).cloned();
        let (_, bytes) = found.ok_or_else(|| BackupError::Store {
            place: self.name(),
            source: "no such file".into(),
        })?;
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
        while let Some(chunk) = from.next().await.unwrap() {
            bytes.extend_from_slice(&chunk);
        }
        let files = &mut self.bill().files;
        let is_new = !files.contains_key(&file);
        files.entry(file).or_insert((unix_ms, bytes.into()));
        Ok(is_new)
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.contents().files.remove(&file);
        Ok(())
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        Ok(self.contents().notes.get(name).cloned().flatten())
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.bill().notes.insert(name.to_owned(), text);
        Ok(())
    }
}

fn default_backup(store: Arc<MemoryStore>) -> ContinuousBackup {
    ContinuousBackup {
        store,
        interval: Duration::from_secs(1),
        levels: Levels::default(),
        prove: Some(Duration::from_secs(24 * 3600)),
    }
}

#[test]
fn a_failover_is_not_reported_as_a_failing_backup() {
    select(Mode::Page);
    simulated(async || {
        let mut world = World::new(2);
        world.backup = Some(default_backup(Arc::default()));
        let mut nodes = world.ready().await;
        write(&nodes[0], "CREATE TABLE t (x)".to_owned()).await;
        sleep(Duration::from_secs(5)).await;
        drop(nodes.remove(leader(&nodes)));
        for _ in 0..200 {
            sleep(Duration::from_millis(50)).await;
            for node in &nodes {
                assert_eq!(node.status().backup.unwrap().failing, None);
            }
        }
    });
}

#[test]
fn an_idle_cluster_sends_at_most_ten_billable_requests_a_minute_and_still_repairs() {
    select(Mode::Page);
    simulated(async || {
        let (mut world, store) = (World::with_size(1, 1), Arc::new(MemoryStore::default()));
        world.backup = Some(default_backup(store.clone()));
        let node = world.ready().await.remove(0);
        for sql in ["CREATE TABLE t (x)", "INSERT INTO t VALUES (1)"] {
            write(&node, sql.to_owned()).await;
            let index = node.admin().applied_index().unwrap();
            node.admin().backed_up(index, LIMIT).await.unwrap();
        }
        sleep(Duration::from_secs(60)).await;
        for period in 0..3 {
            store.contents().billed = 0;
            sleep(Duration::from_secs(300)).await;
            let billed = store.contents().billed;
            println!("period {period}: {billed} requests in 5 minutes");
            assert!(billed <= 50, "period {period}: {billed}");
        }
        store.contents().files.clear();
        sleep(Duration::from_secs(30)).await;
        assert_eq!(store.list(Level::SNAPSHOTS).await.unwrap().len(), 1);
        Box::pin(node.stop()).await;
    });
}
