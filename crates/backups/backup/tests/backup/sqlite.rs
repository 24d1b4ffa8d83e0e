//! Tests the replication of a database while an application writes to it through SQLite.

mod faults;
mod follow;
mod history;
mod idle;
mod tuning;

use rusqlite::Connection;
use sqlrep_backup::{
    Destination, Goal, Level, Levels, Plan, ReplicateOptions, Store, Txid, replicate, restore,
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

struct Fixture {
    directory: TempDir,
    store: Arc<dyn Store>,
    application: Connection,
}

impl Fixture {
    fn new(page_size: u32) -> Self {
        let directory = TempDir::new().unwrap();
        let destination =
            Destination::parse(directory.path().join("replica").to_str().unwrap(), &|_| {
                None
            })
            .unwrap();
        let application = Connection::open(directory.path().join("app.db")).unwrap();
        application
            .pragma_update(None, "page_size", page_size)
            .unwrap();
        application
            .pragma_update(None, "journal_mode", "wal")
            .unwrap();
        // Make the application checkpoint very frequently.
        application
            .pragma_update(None, "wal_autocheckpoint", 5)
            .unwrap();
        application
            .execute_batch("CREATE TABLE t (id INTEGER PRIMARY KEY, x BLOB)")
            .unwrap();
        Self {
            store: destination.open().unwrap(),
            directory,
            application,
        }
    }

    fn database(&self) -> PathBuf {
        self.directory.path().join("app.db")
    }

    async fn replicate(&self, once: bool, stop: watch::Receiver<bool>) {
        let settings = ReplicateOptions {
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
        let (_stop, stop_receiver) = watch::channel(false);
        self.replicate(true, stop_receiver).await;
    }

    async fn restored(&self) -> Vec<u8> {
        let plan = Plan::find(&self.store, Goal::Newest).await.unwrap();
        let to = self.directory.path().join("restored.db");
        restore(self.store.clone(), plan, to.clone())
            .await
            .unwrap()
            .persist(true)
            .unwrap();
        fs::read(to).unwrap()
    }

    /// Checkpoints the WAL and returns the contents of the database file.
    fn whole(&self) -> Vec<u8> {
        let checkpoint = "PRAGMA wal_checkpoint(TRUNCATE)";
        let busy: i64 = self
            .application
            .query_row(checkpoint, [], |row| row.get(0))
            .unwrap();
        assert_eq!(busy, 0);
        fs::read(self.database()).unwrap()
    }
}

/// Randomly inserts, replaces or deletes rows, and occasionally shrinks the database.
fn write(application: &Connection, entropy: &SimulatedEntropy) {
    let below = |limit: u64| i64::try_from(entropy.next() % limit).unwrap();
    let (kind, id, length) = (below(40), below(500), below(3000));
    match kind {
        0 => application.execute_batch("DELETE FROM t WHERE id % 3 = 0; VACUUM"),
        1 => application.execute_batch("DELETE FROM t WHERE id > 250"),
        _ => application
            .execute(
                "INSERT OR REPLACE INTO t VALUES (?, randomblob(?))",
                (id, length),
            )
            .map(drop),
    }
    .unwrap();
}

fn assert_same_pages(one: &[u8], other: &[u8], page_size: usize) {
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
        let fixture = Fixture::new(page_size);
        Runtime::new().unwrap().block_on(async {
            let (stop, stop_receiver) = watch::channel(false);
            let writing = async {
                let entropy = SimulatedEntropy::new(seed);
                for _ in 0..400 {
                    write(&fixture.application, &entropy);
                    tokio::task::yield_now().await;
                }
                stop.send_replace(true);
            };
            tokio::join!(fixture.replicate(false, stop_receiver), writing);
            let restored = fixture.restored().await;
            assert_same_pages(&restored, &fixture.whole(), page_size as usize);
            let changes = fixture.store.list(Level::CHANGES).await.unwrap();
            assert!(changes.len() > 2, "{}", changes.len());
        });
    }
}

/// Returns the start of the WAL header, whose salts change at each WAL restart.
fn wal_header(log: &Path) -> [u8; 24] {
    let mut wal_header = [0; 24];
    fs::File::open(log)
        .unwrap()
        .read_exact(&mut wal_header)
        .unwrap();
    wal_header
}

/// Otherwise the WAL would grow for as long as the application runs.
#[test]
fn long_wal_is_restarted() {
    let fixture = Fixture::new(4096);
    let log = fixture.directory.path().join("app.db-wal");
    Runtime::new().unwrap().block_on(async {
        let (stop, stop_receiver) = watch::channel(false);
        let writing = async {
            let mut cycles = Vec::new();
            for _ in 0..20_000 {
                let insert = "INSERT INTO t (x) VALUES (randomblob(30000))";
                fixture.application.execute(insert, []).unwrap();
                let wal_header = wal_header(&log);
                if cycles.last() != Some(&wal_header) {
                    cycles.push(wal_header);
                }
                if cycles.len() > 2 {
                    break;
                }
                sleep(Duration::from_millis(1)).await;
            }
            stop.send_replace(true);
            cycles.len()
        };
        let ((), cycles) = tokio::join!(fixture.replicate(false, stop_receiver), writing);
        assert!(cycles > 2, "{cycles}");
        assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
    });
}

/// An unavailable destination must not fill the application's disk.
#[test]
fn wal_stays_within_its_limit_while_the_destination_is_unavailable() {
    let fixture = Fixture::new(4096);
    let [log, destination, away] =
        ["app.db-wal", "replica", "away"].map(|name| fixture.directory.path().join(name));
    Runtime::new().unwrap().block_on(async {
        let (stop, stop_receiver) = watch::channel(false);
        let writing = async {
            let insert = "INSERT INTO t (x) VALUES (randomblob(30000))";
            fixture.application.execute(insert, []).unwrap();
            fixture.until_stored(Level::CHANGES, 1).await;
            fs::rename(&destination, &away).unwrap();
            fs::write(&destination, "not a directory").unwrap();
            for _ in 0..400 {
                fixture.application.execute(insert, []).unwrap();
                sleep(Duration::from_millis(5)).await;
            }
            let bytes = fs::metadata(&log).unwrap().len();
            fs::remove_file(&destination).unwrap();
            fs::rename(&away, &destination).unwrap();
            stop.send_replace(true);
            bytes
        };
        let ((), bytes) = tokio::join!(fixture.replicate(false, stop_receiver), writing);
        assert!(
            (LOG_BYTES_MAX..8 * LOG_BYTES_MAX).contains(&bytes),
            "{bytes}"
        );
        assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
    });
}

/// An application started by `-exec` creates its database after replication has begun.
#[test]
fn replication_waits_for_the_database_to_be_created() {
    let fixture = Fixture::new(4096);
    let late = fixture.directory.path().join("late.db");
    Runtime::new().unwrap().block_on(async {
        let (stop, stop_receiver) = watch::channel(false);
        let settings = ReplicateOptions {
            interval: Duration::from_millis(1),
            levels: Levels::default(),
            once: false,
            log_bytes_max: LOG_BYTES_MAX,
        };
        let replicated = replicate(
            &late,
            fixture.store.clone(),
            settings,
            Env::real(),
            stop_receiver,
        );
        let writing = async {
            assert!(fixture.store.list(Level::CHANGES).await.unwrap().is_empty());
            let application = Connection::open(&late).unwrap();
            application.execute_batch("CREATE TABLE late (x)").unwrap();
            fixture.until_stored(Level::CHANGES, 1).await;
            stop.send_replace(true);
        };
        // Replication is polled first, and looks for the database before it first yields.
        let (done, ()) = tokio::join!(biased; replicated, writing);
        done.unwrap();
        let restored = fixture.restored().await;
        assert!(restored.windows(4).any(|word| word == b"late"));
    });
}

/// A new backup contains only one full copy of the database, even after compaction.
#[test]
fn new_backup_is_about_as_large_as_the_database() {
    let fixture = Fixture::new(4096);
    fixture
        .application
        .execute_batch("INSERT INTO t VALUES (1, randomblob(2000000))")
        .unwrap();
    Runtime::new().unwrap().block_on(async {
        let (stop, stop_receiver) = watch::channel(false);
        let merging = async {
            fixture.until_stored(Level::CHANGES, 1).await;
            write(&fixture.application, &SimulatedEntropy::new(1));
            fixture.until_stored(Level(1), 1).await;
            stop.send(true).unwrap();
        };
        tokio::join!(fixture.replicate(false, stop_receiver), merging);
        let mut stored = 0;
        for level in Level::all() {
            let files = fixture.store.list(level).await.unwrap();
            stored += files.iter().map(|file| file.bytes).sum::<u64>();
        }
        let whole = fixture.whole();
        assert!(
            stored < whole.len() as u64 * 11 / 10,
            "{stored} of {}",
            whole.len()
        );
        assert_same_pages(&fixture.restored().await, &whole, 4096);
    });
}

#[test]
fn replication_resumes_where_the_previous_run_stopped() {
    let fixture = Fixture::new(4096);
    Runtime::new().unwrap().block_on(async {
        let entropy = SimulatedEntropy::new(7);
        // Resuming requires the frames to remain in the WAL, so disable the application's
        // checkpoints.
        fixture
            .application
            .pragma_update(None, "wal_autocheckpoint", 0)
            .unwrap();
        for _ in 0..5 {
            for _ in 0..30 {
                write(&fixture.application, &entropy);
            }
            fixture.replicate_once().await;
        }
        let changes = fixture.store.list(Level::CHANGES).await.unwrap();
        assert_eq!(changes.last().map(|file| file.id.max), Some(Txid(6)));
        assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
        // Truncate the WAL while replication isn't running.
        write(&fixture.application, &entropy);
        fixture.whole();
        write(&fixture.application, &entropy);
        fixture.replicate_once().await;
        assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
    });
}

#[test]
fn error_for_a_missing_database_names_the_file() {
    let directory = TempDir::new().unwrap();
    let path: &Path = &directory.path().join("none.db");
    let destination = Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap();
    let settings = ReplicateOptions {
        interval: Duration::ZERO,
        levels: Levels::default(),
        once: true,
        log_bytes_max: LOG_BYTES_MAX,
    };
    let (_stop, stop_receiver) = watch::channel(false);
    let run = replicate(
        path,
        destination.open().unwrap(),
        settings,
        Env::real(),
        stop_receiver,
    );
    let error = Runtime::new().unwrap().block_on(run).unwrap_err();
    assert!(error.to_string().contains("none.db"), "{error}");
}
