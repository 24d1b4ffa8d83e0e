//! Tests that a restore still yields the database after the database or the backup is changed
//! without the replicator's knowledge.

use super::*;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_backup::{BackupError, Content, FileId, Origin, Stored, known};
use std::ops::Range;
use std::sync::Mutex;

const FILES: [&str; 3] = ["app.db", "app.db-wal", "app.db-shm"];

impl Scene {
    /// Creates a database whose WAL is never checkpointed by the application.
    fn without_checkpoints() -> Self {
        let mut scene = Self::new(4096);
        scene.connect();
        let create = "CREATE TABLE u (id INTEGER PRIMARY KEY, x BLOB)";
        scene.program.execute_batch(create).unwrap();
        scene
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn connect(&mut self) {
        self.program = Connection::open(self.database()).unwrap();
        let pragmas = "PRAGMA journal_mode = wal; PRAGMA wal_autocheckpoint = 0";
        self.program.execute_batch(pragmas).unwrap();
    }

    fn disconnect(&mut self) {
        self.program = Connection::open_in_memory().unwrap();
    }

    fn insert(&self, table: &str, rows: usize) {
        insert(&self.program, table, rows);
    }

    async fn newest(&self) -> FileId {
        let files = known(&*self.store).await.unwrap();
        let ids = files.iter().map(|file| file.id);
        ids.max_by_key(|id| id.max).unwrap()
    }

    async fn assert_restores(&self) {
        same(&self.restored().await, &self.whole(), 512);
    }

    async fn until_stored(&self, level: Level, files: usize) {
        while self.store.list(level).await.unwrap().len() < files {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Calls `change` while the database is replicated, and then stops replication immediately.
    async fn replicate_during(
        &mut self,
        change: impl AsyncFnOnce(&mut Self),
    ) -> Result<(), BackupError> {
        let (stop, stops) = watch::channel(false);
        let settings = Replicating {
            interval: Duration::from_millis(1),
            levels: Levels::default(),
            once: false,
            log_bytes_max: LOG_BYTES_MAX,
        };
        let (path, store) = (self.database(), self.store.clone());
        let changing = async {
            self.until_stored(Level::CHANGES, 1).await;
            change(self).await;
            stop.send_replace(true);
        };
        let replicating = replicate(&path, store, settings, Env::real(), stops);
        tokio::join!(replicating, changing).0
    }
}

fn insert(program: &Connection, table: &str, rows: usize) {
    let insert = format!("INSERT INTO {table} (x) VALUES (randomblob(900))");
    for _ in 0..rows {
        program.execute(&insert, []).unwrap();
    }
}

#[tokio::test]
async fn backup_is_correct_after_a_power_loss_drops_replicated_commits() {
    let mut scene = Scene::without_checkpoints();
    scene.insert("t", 20);
    let on_disk = [FILES[0], FILES[1]].map(|name| (name, fs::read(scene.path(name)).unwrap()));
    scene.insert("t", 10);
    scene.replicate_once().await;
    scene.disconnect();
    for (name, bytes) in on_disk {
        fs::write(scene.path(name), bytes).unwrap();
    }
    // The WAL has the same salts and grows past the replicated offset.
    scene.connect();
    scene.insert("u", 40);
    scene.replicate_once().await;
    scene.assert_restores().await;
}

#[tokio::test]
async fn backup_is_correct_after_an_older_database_file_is_put_under_the_same_wal() {
    let mut scene = Scene::without_checkpoints();
    scene.insert("u", 1);
    let older = scene.whole();
    let update = "UPDATE u SET x = randomblob(900)";
    scene.program.execute_batch(update).unwrap();
    scene.whole();
    scene.insert("t", 1);
    scene.replicate_once().await;
    let log = fs::read(scene.path(FILES[1])).unwrap();
    scene.disconnect();
    fs::write(scene.database(), older).unwrap();
    fs::write(scene.path(FILES[1]), log).unwrap();
    scene.connect();
    scene.insert("t", 1);
    scene.replicate_once().await;
    scene.assert_restores().await;
}

#[tokio::test]
async fn a_database_with_the_recorded_checksum_is_not_uploaded_again() {
    let scene = Scene::without_checkpoints();
    scene.insert("t", 100);
    scene.replicate_once().await;
    scene.whole();
    scene.replicate_once().await;
    assert_eq!(scene.newest().await.max, Txid(2));
    scene.insert("u", 1);
    scene.replicate_once().await;
    let changes = scene.store.list(Level::CHANGES).await.unwrap();
    assert!(changes[1].bytes < 10_000, "{changes:?}");
    scene.assert_restores().await;
}

/// Earlier releases and Litestream record no checksum.
#[tokio::test]
async fn a_history_without_a_checksum_gets_the_whole_database() {
    let scene = Scene::without_checkpoints();
    scene.insert("t", 100);
    scene.replicate_once().await;
    let path = scene
        .path("replica/ltx/0")
        .join(scene.newest().await.name());
    let file = fs::read(&path).unwrap();
    let mut decoder = sqlrep_ltx::Decoder::new(&file[..]).unwrap();
    let (mut header, mut page) = (*decoder.header(), vec![0; 4096]);
    header.reserved = Origin::default().reserved;
    decoder.page(&mut page).unwrap();
    let mut encoder = sqlrep_ltx::Encoder::new(Vec::new(), &header).unwrap();
    encoder.page(1, &page).unwrap();
    fs::write(path, encoder.finish().unwrap()).unwrap();
    scene.replicate_once().await;
    let changes = scene.store.list(Level::CHANGES).await.unwrap();
    assert!(changes[1].bytes > 90_000, "{changes:?}");
    scene.assert_restores().await;
}

/// A store that lets the application overwrite its WAL before the first upload.
#[derive(Debug)]
struct Overwriting {
    store: Arc<dyn Store>,
    program: Mutex<Option<Connection>>,
}

#[async_trait]
impl Store for Overwriting {
    fn name(&self) -> String {
        self.store.name()
    }

    async fn list(&self, level: Level) -> Result<Vec<Stored>, BackupError> {
        self.store.list(level).await
    }

    async fn read(&self, file: FileId, range: Range<u64>) -> Result<Bytes, BackupError> {
        self.store.read(file, range).await
    }

    async fn put(&self, file: FileId, unix_ms: i64, content: Content) -> Result<bool, BackupError> {
        let program = self.program.lock().unwrap().take();
        let Some(program) = program else {
            return self.store.put(file, unix_ms, content).await;
        };
        insert(&program, "u", 80);
        Err(BackupError::Store {
            place: self.name(),
            source: "a transient failure".into(),
        })
    }

    async fn delete(&self, file: FileId) -> Result<(), BackupError> {
        self.store.delete(file).await
    }

    async fn note(&self, name: &str) -> Result<Option<Bytes>, BackupError> {
        self.store.note(name).await
    }

    async fn set_note(&self, name: &str, text: Option<Bytes>) -> Result<(), BackupError> {
        self.store.set_note(name, text).await
    }
}

#[tokio::test]
async fn wal_that_restarts_before_the_replicator_has_caught_up_is_not_read() {
    let mut scene = Scene::without_checkpoints();
    scene.insert("t", 1);
    scene.replicate_once().await;
    // These commits change only pages that are also in the replicated part of the WAL, so the
    // checksum still matches after the checkpoint.
    scene.insert("t", 2);
    let checkpoint = "PRAGMA wal_checkpoint(PASSIVE)";
    scene.program.execute_batch(checkpoint).unwrap();
    scene.store = Arc::new(Overwriting {
        store: scene.store.clone(),
        program: Mutex::new(Some(Connection::open(scene.database()).unwrap())),
    });
    scene.replicate_once().await;
    scene.assert_restores().await;
}

#[cfg(unix)]
#[tokio::test]
async fn a_database_that_is_recreated_just_before_the_end_is_stored() {
    for page_size in [4096, 1024] {
        let mut scene = Scene::without_checkpoints();
        let recreate = async |scene: &mut Scene| {
            scene.disconnect();
            for name in FILES {
                fs::remove_file(scene.path(name)).unwrap();
            }
            let create = format!("PRAGMA page_size = {page_size}; CREATE TABLE t (x)");
            let program = Connection::open(scene.database()).unwrap();
            program.execute_batch(&create).unwrap();
            scene.connect();
            scene.insert("t", 2);
        };
        scene.replicate_during(recreate).await.unwrap();
        scene.assert_restores().await;
    }
}

#[cfg(unix)]
#[tokio::test]
async fn a_database_that_is_overwritten_in_place_is_stored_and_left_intact() {
    for removes_log in [false, true] {
        let mut scene = Scene::without_checkpoints();
        scene.insert("t", 3);
        let older = scene.whole();
        scene.insert("t", 30);
        if !removes_log {
            scene.whole();
        }
        let overwrite = async |scene: &mut Scene| {
            scene.disconnect();
            for name in FILES[1..].iter().filter(|_| removes_log) {
                fs::remove_file(scene.path(name)).unwrap();
            }
            fs::write(scene.database(), &older).unwrap();
        };
        scene.replicate_during(overwrite).await.unwrap();
        scene.connect();
        same(&scene.whole(), &older, 4096);
        scene.assert_restores().await;
    }
}

#[tokio::test]
async fn backup_that_is_emptied_just_before_shutdown_gets_a_snapshot() {
    let mut scene = Scene::without_checkpoints();
    let empty = async |scene: &mut Scene| {
        fs::remove_dir_all(scene.path("replica/ltx")).unwrap();
        scene.insert("t", 1);
    };
    scene.replicate_during(empty).await.unwrap();
    scene.assert_restores().await;
}

#[tokio::test]
async fn a_damaged_newest_file_is_repaired_at_the_start() {
    let scene = Scene::without_checkpoints();
    scene.replicate_once().await;
    let newest = scene.newest().await.name();
    fs::write(scene.path("replica/ltx/0").join(newest), []).unwrap();
    scene.replicate_once().await;
    scene.assert_restores().await;
}

#[tokio::test]
async fn a_damaged_base_is_repaired_while_the_database_is_idle() {
    let scene = Scene::without_checkpoints();
    scene.replicate_once().await;
    let base = scene.store.list(Level::SNAPSHOTS).await.unwrap()[0].id;
    fs::write(scene.path("replica/ltx/9").join(base.name()), "LTX1").unwrap();
    let (stop, stops) = watch::channel(false);
    let waiting = async {
        scene.until_stored(Level::SNAPSHOTS, 2).await;
        stop.send_replace(true);
    };
    tokio::join!(scene.replicate(false, stops), waiting);
    scene.assert_restores().await;
}

#[cfg(unix)]
#[tokio::test]
async fn replication_continues_while_an_application_uses_a_removed_wal() {
    for later_commits in [0, 2] {
        let mut scene = Scene::without_checkpoints();
        scene.insert("t", 5);
        let remove = async |scene: &mut Scene| {
            fs::remove_file(scene.path(FILES[1])).unwrap();
            for commit in 0..later_commits {
                scene.insert("t", 1);
                scene.until_stored(Level::CHANGES, commit + 2).await;
            }
        };
        scene.replicate_during(remove).await.unwrap();
        scene.assert_restores().await;
    }
}

#[tokio::test]
async fn a_newer_transaction_of_another_writer_is_an_error() {
    let mut scene = Scene::without_checkpoints();
    let write = async |scene: &mut Scene| {
        let other = Scene::without_checkpoints();
        for _ in 0..3 {
            other.insert("t", 1);
            other.replicate_once().await;
        }
        let newest = format!("replica/ltx/0/{}", other.newest().await.name());
        let before = format!("replica/ltx/0/{0}-{0}.ltx", Txid(3));
        for name in [before, newest] {
            fs::hard_link(other.path(&name), scene.path(&name)).unwrap();
        }
    };
    let error = scene.replicate_during(write).await.unwrap_err();
    assert!(matches!(error, BackupError::Taken { .. }), "{error}");
}
