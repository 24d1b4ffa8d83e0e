//! Tests that a restore still yields the database after the database or the backup is changed
//! without the replicator's knowledge.

use super::*;
use crate::faulty_store::{Call, Fault, faulty};
use sqlrep_backup::{BackupError, FileId, Origin};

const FILES: [&str; 3] = ["app.db", "app.db-wal", "app.db-shm"];

impl Fixture {
    /// Creates a database whose WAL is never checkpointed by the application.
    fn without_checkpoints() -> Self {
        let mut fixture = Self::new(4096);
        fixture.connect();
        let create = "CREATE TABLE u (id INTEGER PRIMARY KEY, x BLOB)";
        fixture.application.execute_batch(create).unwrap();
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn connect(&mut self) {
        self.application = Connection::open(self.database()).unwrap();
        let pragmas = "PRAGMA journal_mode = wal; PRAGMA wal_autocheckpoint = 0";
        self.application.execute_batch(pragmas).unwrap();
    }

    fn disconnect(&mut self) {
        self.application = Connection::open_in_memory().unwrap();
    }

    fn insert(&self, table: &str, rows: usize) {
        insert(&self.application, table, rows);
    }

    async fn newest(&self) -> FileId {
        let changes = self.store.list(Level::CHANGES).await.unwrap();
        changes.last().unwrap().id
    }

    async fn assert_restores(&self) {
        assert_same_pages(&self.restored().await, &self.whole(), 512);
    }

    pub(super) async fn until_stored(&self, level: Level, files: usize) {
        while self.store.list(level).await.unwrap().len() < files {
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Calls `change` while the database is replicated, and then stops replication immediately.
    async fn replicate_during(
        &mut self,
        change: impl AsyncFnOnce(&mut Self),
    ) -> Result<(), BackupError> {
        let (stop, stop_receiver) = watch::channel(false);
        let settings = ReplicateOptions {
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
        let replicating = replicate(&path, store, settings, Env::real(), stop_receiver);
        tokio::join!(replicating, changing).0
    }
}

fn insert(application: &Connection, table: &str, rows: usize) {
    let insert = format!("INSERT INTO {table} (x) VALUES (randomblob(900))");
    for _ in 0..rows {
        application.execute(&insert, []).unwrap();
    }
}

#[tokio::test]
async fn backup_is_correct_after_a_power_loss_drops_replicated_commits() {
    let mut fixture = Fixture::without_checkpoints();
    fixture.insert("t", 20);
    let on_disk = [FILES[0], FILES[1]].map(|name| (name, fs::read(fixture.path(name)).unwrap()));
    fixture.insert("t", 10);
    fixture.replicate_once().await;
    fixture.disconnect();
    for (name, bytes) in on_disk {
        fs::write(fixture.path(name), bytes).unwrap();
    }
    // The WAL has the same salts and grows past the replicated offset.
    fixture.connect();
    fixture.insert("u", 40);
    fixture.replicate_once().await;
    fixture.assert_restores().await;
}

#[tokio::test]
async fn backup_is_correct_after_an_older_database_file_is_put_under_the_same_wal() {
    let mut fixture = Fixture::without_checkpoints();
    fixture.insert("u", 1);
    let older = fixture.whole();
    let update = "UPDATE u SET x = randomblob(900)";
    fixture.application.execute_batch(update).unwrap();
    fixture.whole();
    fixture.insert("t", 1);
    fixture.replicate_once().await;
    let log = fs::read(fixture.path(FILES[1])).unwrap();
    fixture.disconnect();
    fs::write(fixture.database(), older).unwrap();
    fs::write(fixture.path(FILES[1]), log).unwrap();
    fixture.connect();
    fixture.insert("t", 1);
    fixture.replicate_once().await;
    fixture.assert_restores().await;
}

#[tokio::test]
async fn a_database_with_the_recorded_checksum_is_not_uploaded_again() {
    let fixture = Fixture::without_checkpoints();
    fixture.insert("t", 100);
    fixture.replicate_once().await;
    fixture.whole();
    fixture.replicate_once().await;
    assert_eq!(fixture.newest().await.max, Txid(2));
    fixture.insert("u", 1);
    fixture.replicate_once().await;
    let changes = fixture.store.list(Level::CHANGES).await.unwrap();
    assert!(changes[1].bytes < 10_000, "{changes:?}");
    fixture.assert_restores().await;
}

/// Earlier releases and Litestream record no checksum.
#[tokio::test]
async fn a_history_without_a_checksum_gets_the_whole_database() {
    let fixture = Fixture::without_checkpoints();
    fixture.insert("t", 100);
    fixture.replicate_once().await;
    let path = fixture
        .path("replica/ltx/0")
        .join(fixture.newest().await.name());
    let file = fs::read(&path).unwrap();
    let mut decoder = sqlrep_ltx::Decoder::new(&file[..]).unwrap();
    let (mut header, mut page) = (*decoder.header(), vec![0; 4096]);
    header.reserved = Origin::default().reserved;
    decoder.page(&mut page).unwrap();
    let mut encoder = sqlrep_ltx::Encoder::new(Vec::new(), &header).unwrap();
    encoder.page(1, &page).unwrap();
    fs::write(path, encoder.finish().unwrap()).unwrap();
    fixture.replicate_once().await;
    let snapshots = fixture.store.list(Level::SNAPSHOTS).await.unwrap();
    assert!(snapshots[1].bytes > 90_000, "{snapshots:?}");
    fixture.assert_restores().await;
}

#[tokio::test]
async fn wal_that_restarts_before_the_replicator_has_caught_up_is_not_read() {
    let mut fixture = Fixture::without_checkpoints();
    fixture.insert("t", 1);
    fixture.replicate_once().await;
    // These commits change only pages that are also in the replicated part of the WAL, so the
    // checksum still matches after the checkpoint.
    fixture.insert("t", 2);
    let checkpoint = "PRAGMA wal_checkpoint(PASSIVE)";
    fixture.application.execute_batch(checkpoint).unwrap();
    // The application overwrites its WAL before the first upload.
    let mut application = Some(Connection::open(fixture.database()).unwrap());
    fixture.store = faulty(&fixture.store, move |call| {
        let application = application.take_if(|_| matches!(call, Call::Put(_)))?;
        insert(&application, "u", 80);
        Some(Fault::Outage)
    });
    fixture.replicate_once().await;
    fixture.assert_restores().await;
}

#[cfg(unix)]
#[tokio::test]
async fn a_database_that_is_recreated_just_before_the_end_is_stored() {
    for page_size in [4096, 1024] {
        let mut fixture = Fixture::without_checkpoints();
        let recreate = async |fixture: &mut Fixture| {
            fixture.disconnect();
            for name in FILES {
                fs::remove_file(fixture.path(name)).unwrap();
            }
            let create = format!("PRAGMA page_size = {page_size}; CREATE TABLE t (x)");
            let application = Connection::open(fixture.database()).unwrap();
            application.execute_batch(&create).unwrap();
            fixture.connect();
            fixture.insert("t", 2);
        };
        fixture.replicate_during(recreate).await.unwrap();
        fixture.assert_restores().await;
    }
}

#[cfg(unix)]
#[tokio::test]
async fn a_database_that_is_overwritten_in_place_is_stored_and_left_intact() {
    for removes_log in [false, true] {
        let mut fixture = Fixture::without_checkpoints();
        fixture.insert("t", 3);
        let older = fixture.whole();
        fixture.insert("t", 30);
        if !removes_log {
            fixture.whole();
        }
        let overwrite = async |fixture: &mut Fixture| {
            fixture.disconnect();
            for name in FILES[1..].iter().filter(|_| removes_log) {
                fs::remove_file(fixture.path(name)).unwrap();
            }
            fs::write(fixture.database(), &older).unwrap();
        };
        fixture.replicate_during(overwrite).await.unwrap();
        fixture.connect();
        assert_same_pages(&fixture.whole(), &older, 4096);
        fixture.assert_restores().await;
    }
}

#[tokio::test]
async fn backup_that_is_emptied_just_before_shutdown_gets_a_snapshot() {
    let mut fixture = Fixture::without_checkpoints();
    let empty = async |fixture: &mut Fixture| {
        fs::remove_dir_all(fixture.path("replica/ltx")).unwrap();
        fixture.insert("t", 1);
    };
    fixture.replicate_during(empty).await.unwrap();
    fixture.assert_restores().await;
}

#[tokio::test]
async fn a_damaged_newest_file_is_repaired_at_the_start() {
    let fixture = Fixture::without_checkpoints();
    fixture.replicate_once().await;
    let newest = fixture.newest().await.name();
    fs::write(fixture.path("replica/ltx/0").join(newest), []).unwrap();
    fixture.replicate_once().await;
    fixture.assert_restores().await;
}

#[tokio::test]
async fn a_damaged_base_is_repaired_while_the_database_is_idle() {
    let fixture = Fixture::without_checkpoints();
    fixture.replicate_once().await;
    let base = fixture.store.list(Level::SNAPSHOTS).await.unwrap()[0].id;
    fs::write(fixture.path("replica/ltx/9").join(base.name()), "LTX1").unwrap();
    let (stop, stop_receiver) = watch::channel(false);
    let waiting = async {
        fixture.until_stored(Level::SNAPSHOTS, 2).await;
        stop.send_replace(true);
    };
    tokio::join!(fixture.replicate(false, stop_receiver), waiting);
    fixture.assert_restores().await;
}

#[cfg(unix)]
#[tokio::test]
async fn replication_continues_while_an_application_uses_a_removed_wal() {
    for later_commits in [0, 2] {
        let mut fixture = Fixture::without_checkpoints();
        fixture.insert("t", 5);
        let remove = async |fixture: &mut Fixture| {
            fs::remove_file(fixture.path(FILES[1])).unwrap();
            for commit in 0..later_commits {
                fixture.insert("t", 1);
                fixture.until_stored(Level::CHANGES, commit + 2).await;
            }
        };
        fixture.replicate_during(remove).await.unwrap();
        fixture.assert_restores().await;
    }
}

#[tokio::test]
async fn a_newer_transaction_of_another_writer_is_an_error() {
    let mut fixture = Fixture::without_checkpoints();
    let write = async |fixture: &mut Fixture| {
        let other = Fixture::without_checkpoints();
        for _ in 0..3 {
            other.insert("t", 1);
            other.replicate_once().await;
        }
        let newest = format!("replica/ltx/0/{}", other.newest().await.name());
        let before = format!("replica/ltx/0/{0}-{0}.ltx", Txid(3));
        for name in [before, newest] {
            fs::hard_link(other.path(&name), fixture.path(&name)).unwrap();
        }
    };
    let error = fixture.replicate_during(write).await.unwrap_err();
    assert!(matches!(error, BackupError::Taken { .. }), "{error}");
}

#[tokio::test]
async fn compaction_keeps_the_last_state_of_a_replaced_database() {
    for (once, can_compact) in [(false, true), (false, false), (true, false)] {
        let mut fixture = Fixture::without_checkpoints();
        let store = fixture.store.clone();
        fixture.store = faulty(&store, move |call| {
            let is_merge = matches!(call, Call::Put(file) if file.level == Level(1));
            (is_merge && !can_compact).then_some(Fault::Outage)
        });
        let insert = async |fixture: &mut Fixture| fixture.insert("u", 1);
        fixture.replicate_during(insert).await.unwrap();
        let replaced = fixture.newest().await.max;
        // Closing the last connection deletes the WAL, so the next run uploads the whole database.
        fixture.insert("u", 1);
        fixture.disconnect();
        fixture.connect();
        match once {
            true => fixture.replicate_once().await,
            false => fixture.replicate_during(insert).await.unwrap(),
        }
        sqlrep_backup::compact(&store, Level(1)).await.unwrap();
        let merged = store.list(Level(1)).await.unwrap();
        let is_kept = merged.iter().any(|file| file.id.max == replaced);
        assert!(is_kept, "{once} {can_compact} {replaced}: {merged:?}");
        fixture.assert_restores().await;
    }
}
