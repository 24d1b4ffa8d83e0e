//! Tests the replication of a database while an application writes to it through SQLite.
#![allow(clippy::unwrap_used, reason = "an error fails the test")]

#[path = "sqlite/history.rs"]
mod history;

use rusqlite::Connection;
use sqlrep_backup::{
    Goal, Level, Levels, Place, Plan, Replicating, Store, Txid, replicate, restore,
};
use sqlrep_env::{Entropy, Env, SimulatedEntropy};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::sleep;

const LOG_BYTES_MAX: u64 = 1 << 20;

struct Scene {
    folder: TempDir,
    store: Arc<dyn Store>,
    program: Connection,
}

impl Scene {
    fn new(page_size: u32) -> Self {
        let folder = TempDir::new().unwrap();
        let place =
            Place::parse(folder.path().join("replica").to_str().unwrap(), &|_| None).unwrap();
        let program = Connection::open(folder.path().join("app.db")).unwrap();
        program.pragma_update(None, "page_size", page_size).unwrap();
        program.pragma_update(None, "journal_mode", "wal").unwrap();
        // Make the application checkpoint very frequently.
        program
            .pragma_update(None, "wal_autocheckpoint", 5)
            .unwrap();
        program
            .execute_batch("CREATE TABLE t (id INTEGER PRIMARY KEY, x BLOB)")
            .unwrap();
        Self {
            store: place.open().unwrap(),
            folder,
            program,
        }
    }

    fn database(&self) -> PathBuf {
        self.folder.path().join("app.db")
    }

    async fn replicate(&self, once: bool, stop: watch::Receiver<bool>) {
        let settings = Replicating {
            interval: Duration::from_millis(1),
            levels: Levels {
                merge: vec![Duration::from_secs(1)],
                ..Levels::default()
            },
            once,
            log_bytes_max: LOG_BYTES_MAX,
        };
        replicate(
            &self.database(),
            self.store.clone(),
            settings,
            Env::real(),
            stop,
        )
        .await
        .unwrap();
    }

    async fn replicate_once(&self) {
        let (_stop, stops) = watch::channel(false);
        self.replicate(true, stops).await;
    }

    async fn restored(&self) -> Vec<u8> {
        let plan = Plan::find(&self.store, Goal::Newest).await.unwrap();
        let to = self.folder.path().join("restored.db");
        restore(self.store.clone(), plan, to.clone())
            .await
            .unwrap()
            .place(true)
            .unwrap();
        fs::read(to).unwrap()
    }

    /// Checkpoints the WAL and returns the contents of the database file.
    fn whole(&self) -> Vec<u8> {
        let checkpoint = "PRAGMA wal_checkpoint(TRUNCATE)";
        let busy: i64 = self
            .program
            .query_row(checkpoint, [], |row| row.get(0))
            .unwrap();
        assert_eq!(busy, 0);
        fs::read(self.database()).unwrap()
    }
}

/// Randomly inserts, replaces or deletes rows, and occasionally shrinks the database.
fn write(program: &Connection, entropy: &SimulatedEntropy) {
    let below = |limit: u64| i64::try_from(entropy.next() % limit).unwrap();
    let (kind, id, length) = (below(40), below(500), below(3000));
    match kind {
        0 => program.execute_batch("DELETE FROM t WHERE id % 3 = 0; VACUUM"),
        1 => program.execute_batch("DELETE FROM t WHERE id > 250"),
        _ => program
            .execute(
                "INSERT OR REPLACE INTO t VALUES (?, randomblob(?))",
                (id, length),
            )
            .map(drop),
    }
    .unwrap();
}

fn same(one: &[u8], other: &[u8], page_size: usize) {
    assert_eq!(one.len(), other.len());
    for (page, (one, other)) in one
        .chunks(page_size)
        .zip(other.chunks(page_size))
        .enumerate()
    {
        assert!(one == other, "page {} differs", page + 1);
    }
}

#[test]
fn concurrent_commits_are_restored() {
    for (seed, page_size) in [(1, 512), (2, 4096), (3, 65_536)] {
        let scene = Scene::new(page_size);
        Runtime::new().unwrap().block_on(async {
            let (stop, stops) = watch::channel(false);
            let writing = async {
                let entropy = SimulatedEntropy::new(seed);
                for _ in 0..400 {
                    write(&scene.program, &entropy);
                    tokio::task::yield_now().await;
                }
                stop.send_replace(true);
            };
            tokio::join!(scene.replicate(false, stops), writing);
            let restored = scene.restored().await;
            same(&restored, &scene.whole(), page_size as usize);
            let changes = scene.store.list(Level::CHANGES).await.unwrap();
            assert!(changes.len() > 2, "{}", changes.len());
        });
    }
}

/// Returns the start of the WAL header, whose salts change at each WAL restart.
fn head(log: &Path) -> [u8; 24] {
    let mut head = [0; 24];
    fs::File::open(log).unwrap().read_exact(&mut head).unwrap();
    head
}

/// Otherwise the WAL would grow for as long as the application runs.
#[test]
fn long_wal_is_restarted() {
    let scene = Scene::new(4096);
    let log = scene.folder.path().join("app.db-wal");
    Runtime::new().unwrap().block_on(async {
        let (stop, stops) = watch::channel(false);
        let writing = async {
            let mut rounds = Vec::new();
            for _ in 0..20_000 {
                let insert = "INSERT INTO t (x) VALUES (randomblob(30000))";
                scene.program.execute(insert, []).unwrap();
                let head = head(&log);
                if rounds.last() != Some(&head) {
                    rounds.push(head);
                }
                if rounds.len() > 2 {
                    break;
                }
                sleep(Duration::from_millis(1)).await;
            }
            stop.send_replace(true);
            rounds.len()
        };
        let ((), rounds) = tokio::join!(scene.replicate(false, stops), writing);
        assert!(rounds > 2, "{rounds}");
        same(&scene.restored().await, &scene.whole(), 4096);
    });
}

/// An unavailable destination must not fill the application's disk.
#[test]
fn wal_stays_within_its_limit_while_the_destination_is_unavailable() {
    let scene = Scene::new(4096);
    let [log, place, away] =
        ["app.db-wal", "replica", "away"].map(|name| scene.folder.path().join(name));
    Runtime::new().unwrap().block_on(async {
        let (stop, stops) = watch::channel(false);
        let writing = async {
            let insert = "INSERT INTO t (x) VALUES (randomblob(30000))";
            scene.program.execute(insert, []).unwrap();
            while scene.store.list(Level::CHANGES).await.unwrap().is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            fs::rename(&place, &away).unwrap();
            fs::write(&place, "not a directory").unwrap();
            for _ in 0..400 {
                scene.program.execute(insert, []).unwrap();
                sleep(Duration::from_millis(5)).await;
            }
            let bytes = fs::metadata(&log).unwrap().len();
            fs::remove_file(&place).unwrap();
            fs::rename(&away, &place).unwrap();
            stop.send_replace(true);
            bytes
        };
        let ((), bytes) = tokio::join!(scene.replicate(false, stops), writing);
        assert!(
            (LOG_BYTES_MAX..8 * LOG_BYTES_MAX).contains(&bytes),
            "{bytes}"
        );
        same(&scene.restored().await, &scene.whole(), 4096);
    });
}

/// An application started by `-exec` creates its database after replication has begun.
#[test]
fn replication_waits_for_the_database_to_be_created() {
    let scene = Scene::new(4096);
    let late = scene.folder.path().join("late.db");
    Runtime::new().unwrap().block_on(async {
        let (stop, stops) = watch::channel(false);
        let settings = Replicating {
            interval: Duration::from_millis(1),
            levels: Levels::default(),
            once: false,
            log_bytes_max: LOG_BYTES_MAX,
        };
        let replicated = replicate(&late, scene.store.clone(), settings, Env::real(), stops);
        let writing = async {
            sleep(Duration::from_millis(20)).await;
            assert!(scene.store.list(Level::CHANGES).await.unwrap().is_empty());
            let program = Connection::open(&late).unwrap();
            program.execute_batch("CREATE TABLE late (x)").unwrap();
            while scene.store.list(Level::CHANGES).await.unwrap().is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            stop.send_replace(true);
        };
        let (done, ()) = tokio::join!(replicated, writing);
        done.unwrap();
        let restored = scene.restored().await;
        assert!(restored.windows(4).any(|word| word == b"late"));
    });
}

/// A new backup contains only one full copy of the database, even after compaction.
#[test]
fn new_backup_is_about_as_large_as_the_database() {
    let scene = Scene::new(4096);
    scene
        .program
        .execute_batch("INSERT INTO t VALUES (1, randomblob(2000000))")
        .unwrap();
    Runtime::new().unwrap().block_on(async {
        let (stop, stops) = watch::channel(false);
        let merging = async {
            sleep(Duration::from_millis(500)).await;
            write(&scene.program, &SimulatedEntropy::new(1));
            let merged = async || !scene.store.list(Level(1)).await.unwrap().is_empty();
            while !merged().await {
                sleep(Duration::from_millis(50)).await;
            }
            stop.send(true).unwrap();
        };
        tokio::join!(scene.replicate(false, stops), merging);
        let mut stored = 0;
        for level in Level::all() {
            let files = scene.store.list(level).await.unwrap();
            stored += files.iter().map(|file| file.bytes).sum::<u64>();
        }
        let whole = scene.whole();
        assert!(
            stored < whole.len() as u64 * 11 / 10,
            "{stored} of {}",
            whole.len()
        );
        same(&scene.restored().await, &whole, 4096);
    });
}

#[test]
fn replication_resumes_where_the_previous_run_stopped() {
    let scene = Scene::new(4096);
    Runtime::new().unwrap().block_on(async {
        let entropy = SimulatedEntropy::new(7);
        // Resuming requires the frames to remain in the WAL, so disable the application's
        // checkpoints.
        scene
            .program
            .pragma_update(None, "wal_autocheckpoint", 0)
            .unwrap();
        for _ in 0..5 {
            for _ in 0..30 {
                write(&scene.program, &entropy);
            }
            scene.replicate_once().await;
        }
        let changes = scene.store.list(Level::CHANGES).await.unwrap();
        assert_eq!(changes.last().map(|file| file.id.max), Some(Txid(6)));
        same(&scene.restored().await, &scene.whole(), 4096);
        // Truncate the WAL while replication isn't running.
        write(&scene.program, &entropy);
        scene.whole();
        write(&scene.program, &entropy);
        scene.replicate_once().await;
        same(&scene.restored().await, &scene.whole(), 4096);
    });
}

#[test]
fn error_for_a_missing_database_names_the_file() {
    let folder = TempDir::new().unwrap();
    let path: &Path = &folder.path().join("none.db");
    let place = Place::parse(folder.path().to_str().unwrap(), &|_| None).unwrap();
    let settings = Replicating {
        interval: Duration::ZERO,
        levels: Levels::default(),
        once: true,
        log_bytes_max: LOG_BYTES_MAX,
    };
    let (_stop, stops) = watch::channel(false);
    let run = replicate(path, place.open().unwrap(), settings, Env::real(), stops);
    let error = Runtime::new().unwrap().block_on(run).unwrap_err();
    assert!(error.to_string().contains("none.db"), "{error}");
}
