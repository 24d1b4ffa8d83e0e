//! Tests a backup in a directory against a model that records the database's pages after each
//! transaction.

mod checksums;
mod clock;
mod concurrent;
mod damage;
mod encrypted;
mod local_files;

use proptest::prelude::*;
use sqlrep_backup::{
    BackupError, Destination, FileId, Goal, Lease, Level, Levels, Origin, PageSize, PageSource,
    Plan, Store, Txid, Writer, compact, expire, list_files, restore,
};
use sqlrep_env::Env;
use std::collections::BTreeMap;
use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::Runtime;

const BYTES: usize = 512;

/// Time between two transactions.
const MINUTE_MS: i64 = 60_000;

type Pages = BTreeMap<u32, Vec<u8>>;

struct Changed {
    pages: u32,
    changes: std::collections::btree_map::IntoIter<u32, Vec<u8>>,
}

impl PageSource for Changed {
    fn page_size(&self) -> PageSize {
        PageSize::new(512).expect("512 is a valid page size")
    }

    fn pages(&self) -> u32 {
        self.pages
    }

    fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Box<dyn Error + Send + Sync>> {
        Ok(self.changes.next().map(|(number, bytes)| {
            page.copy_from_slice(&bytes);
            number
        }))
    }
}

fn source(pages: usize, changes: &Pages) -> Box<dyn PageSource> {
    Box::new(Changed {
        pages: u32::try_from(pages).expect("the page count fits in a u32"),
        changes: changes.clone().into_iter(),
    })
}

/// A backup, and the expected database contents after each transaction.
struct TestBackup {
    directory: TempDir,
    store: Arc<dyn Store>,
    writer: Writer,
    states: Vec<Vec<u8>>,
    database: Pages,
}

impl TestBackup {
    async fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let store = open_store(directory.path());
        Self {
            writer: Writer::open(store.clone()).await.unwrap(),
            store,
            directory,
            states: vec![Vec::new()],
            database: Pages::new(),
        }
    }

    /// Stores a transaction that changes the pages in `seeds`. Other new pages are filled with
    /// zeros.
    async fn change(&mut self, length: u32, seeds: &[(u32, u8)]) {
        let mut changes: Pages = seeds
            .iter()
            .map(|(page, seed)| (*page, vec![*seed; BYTES]))
            .collect();
        for page in (1..=length).filter(|page| !self.database.contains_key(page)) {
            changes.entry(page).or_insert_with(|| vec![0; BYTES]);
        }
        changes.retain(|page, _| *page <= length);
        let txid = self.states.len();
        let unix_ms = i64::try_from(txid).unwrap() * MINUTE_MS;
        let put = self.writer.put(
            source(length as usize, &changes),
            unix_ms,
            Origin::default(),
        );
        assert_eq!(put.await.unwrap(), Txid(txid as u64));
        self.database.extend(changes);
        self.database.retain(|page, _| *page <= length);
        self.states
            .push(self.database.values().flatten().copied().collect());
    }

    async fn snapshot(&self) {
        let whole = source(self.database.len(), &self.database);
        self.writer.snapshot(whole).await.unwrap();
    }

    async fn restored(&self, goal: Goal) -> Result<(Txid, Vec<u8>), BackupError> {
        let plan = Plan::find(&self.store, goal).await?;
        let to = self.directory.path().join("restored.db");
        let restored = restore(self.store.clone(), plan, to.clone()).await?;
        let txid = restored.txid;
        restored.persist(false).unwrap();
        let bytes = fs::read(&to).unwrap();
        fs::remove_file(&to).unwrap();
        Ok((txid, bytes))
    }

    fn path(&self, id: FileId) -> PathBuf {
        self.directory
            .path()
            .join(format!("ltx/{}/{}", id.level.0, id.name()))
    }
}

fn open_store(directory: &Path) -> Arc<dyn Store> {
    let destination = Destination::parse(directory.to_str().unwrap(), &|_| None).unwrap();
    destination.open().unwrap()
}

fn run<T>(future: impl Future<Output = T>) -> T {
    Runtime::new().unwrap().block_on(future)
}

#[derive(Clone, Debug)]
enum Step {
    Change(u32, Vec<(u32, u8)>),
    Merge(u8),
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let change = (
        1..12u32,
        prop::collection::vec((1..12u32, any::<u8>()), 0..6),
    );
    prop_oneof![
        6 => change.prop_map(|(length, seeds)| Step::Change(length, seeds)),
        2 => (1..4u8).prop_map(Step::Merge),
        1 => Just(Step::Snapshot),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn every_transaction_can_be_restored(steps in prop::collection::vec(step(), 1..24)) {
        run(async {
            let mut backup = TestBackup::new().await;
            backup.change(2, &[(1, 1)]).await;
            for step in steps {
                match step {
                    Step::Change(length, seeds) => backup.change(length, &seeds).await,
                    Step::Merge(level) => drop(compact(&backup.store, Level(level)).await.unwrap()),
                    Step::Snapshot => backup.snapshot().await,
                }
            }
            for (txid, state) in backup.states.iter().enumerate().skip(1) {
                let txid = Txid(txid as u64);
                assert_eq!(&backup.restored(Goal::Txid(txid)).await.unwrap(), &(txid, state.clone()));
                let after = i64::try_from(txid.0).unwrap() * MINUTE_MS + 1;
                assert_eq!(backup.restored(Goal::Before(after)).await.unwrap().0, txid);
            }
            let newest = backup.restored(Goal::Newest).await.unwrap();
            assert_eq!(Some(&newest.1), backup.states.last());
        });
    }
}

/// The pages that each log entry changes. The database has eight pages.
type Log = Vec<Vec<u32>>;

/// An action of one of several nodes that back up the same log. Each node tracks only its own
/// uploads.
#[derive(Clone, Debug)]
enum Action {
    /// A node uploads the given number of further entries.
    Store(usize, usize),
    /// A node reopens the backup, as a new leader does.
    Reopen(usize),
    /// A node uploads a snapshot.
    Whole(usize),
    Merge(u8),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        6 => (0..3usize, 1..5usize).prop_map(|(node, more)| Action::Store(node, more)),
        2 => (0..3usize).prop_map(Action::Reopen),
        1 => (0..3usize).prop_map(Action::Whole),
        2 => (1..4u8).prop_map(Action::Merge),
    ]
}

/// Returns the pages changed after entry `from`, as of entry `to`. Each page is filled with the
/// index of the last entry that changed it.
fn changed(log: &Log, from: usize, to: usize) -> Pages {
    let mut pages = Pages::new();
    for entry in from + 1..=to {
        let image = vec![u8::try_from(entry).expect("the log has fewer than 256 entries"); BYTES];
        pages.extend(log[entry - 1].iter().map(|page| (*page, image.clone())));
    }
    pages
}

fn whole(log: &Log, to: usize) -> Pages {
    let mut pages: Pages = (1..=8).map(|page| (page, vec![0; BYTES])).collect();
    pages.extend(changed(log, 0, to));
    pages
}

/// Checks that files numbered by log index are compatible, whichever node uploads them and however
/// late.
async fn run_shared_backup(log: Log, actions: Vec<Action>) {
    let directory = TempDir::new().unwrap();
    let store = open_store(directory.path());
    let mut first = Writer::open(store.clone()).await.unwrap();
    let put = first.put_whole(Txid(1), source(8, &whole(&log, 1)), 0, Origin::default());
    put.await.unwrap();
    let mut nodes = vec![first; 3];
    for action in actions {
        let last = |writer: &Writer| usize::try_from(writer.last().unwrap().max.0).unwrap();
        let done = match action {
            Action::Store(node, more) => {
                let writer = &mut nodes[node];
                let (from, to) = (last(writer), (last(writer) + more).min(log.len()));
                if from == to {
                    continue;
                }
                let pages = source(8, &changed(&log, from, to));
                writer
                    .put_to(Txid(to as u64), pages, 0, Origin::default())
                    .await
            }
            Action::Whole(node) => {
                let to = last(&nodes[node]);
                let pages = source(8, &whole(&log, to));
                nodes[node]
                    .put_whole(Txid(to as u64), pages, 0, Origin::default())
                    .await
            }
            Action::Reopen(node) => {
                nodes[node] = Writer::open(store.clone()).await.unwrap();
                Ok(())
            }
            Action::Merge(level) => compact(&store, Level(level)).await.map(drop),
        };
        // `Taken` means that another node has already uploaded an equivalent file.
        assert!(
            matches!(done, Ok(()) | Err(BackupError::Taken { .. })),
            "{done:?}"
        );
    }
    for file in list_files(&*store).await.unwrap() {
        let plan = Plan::find(&store, Goal::Txid(file.id.max)).await.unwrap();
        let to = directory.path().join("restored.db");
        let restored = restore(store.clone(), plan, to).await.unwrap();
        let expected = whole(&log, usize::try_from(file.id.max.0).unwrap());
        let expected: Vec<u8> = expected.into_values().flatten().collect();
        assert_eq!(fs::read(restored.path()).unwrap(), expected, "{}", file.id);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn files_from_several_nodes_are_compatible(
        log in prop::collection::vec(prop::collection::vec(1..=8u32, 1..3), 40),
        actions in prop::collection::vec(action(), 1..40),
    ) {
        run(run_shared_backup(log, actions));
    }
}

#[test]
fn unavailable_goals_fail_with_a_specific_error() {
    run(async {
        let mut backup = TestBackup::new().await;
        let assert_contains = |error: BackupError, text: &str| {
            assert!(error.to_string().contains(text), "{text}: {error}")
        };
        assert_contains(
            backup.restored(Goal::Newest).await.unwrap_err(),
            "has no backup",
        );
        backup.change(2, &[]).await;
        backup.change(3, &[]).await;
        assert_eq!(
            backup.restored(Goal::Until(Txid(9))).await.unwrap().0,
            Txid(2)
        );
        assert_contains(
            backup.restored(Goal::Txid(Txid(9))).await.unwrap_err(),
            "the newest is 0000000000000002",
        );
        assert_contains(
            backup.restored(Goal::Before(MINUTE_MS)).await.unwrap_err(),
            "nothing from before",
        );
        // A time after the last transaction restores the newest state.
        assert_eq!(
            backup.restored(Goal::Before(i64::MAX)).await.unwrap().0,
            Txid(2)
        );
    });
}

#[cfg(unix)]
#[test]
fn restore_writes_the_target_of_a_symbolic_link() {
    run(async {
        let mut backup = TestBackup::new().await;
        backup.change(2, &[(2, 1)]).await;
        let path = |name: &str| backup.directory.path().join(name);
        fs::create_dir(path("volume")).unwrap();
        std::os::unix::fs::symlink("volume/data.db", path("second.db")).unwrap();
        std::os::unix::fs::symlink(path("second.db"), path("app.db")).unwrap();
        std::os::unix::fs::symlink("loop.db", path("loop.db")).unwrap();
        let restore_to = async |name, replace| {
            let plan = Plan::find(&backup.store, Goal::Newest).await?;
            let restored = restore(backup.store.clone(), plan, path(name)).await?;
            restored.persist(replace)
        };

        restore_to("app.db", false).await.unwrap();
        assert_eq!(fs::read(path("volume/data.db")).unwrap(), backup.states[1]);

        fs::write(path("volume/data.db"), "damaged").unwrap();
        fs::write(path("volume/data.db-wal"), "left over").unwrap();
        restore_to("app.db", false).await.unwrap_err();
        restore_to("app.db", true).await.unwrap();
        assert!(path("app.db").is_symlink());
        assert_eq!(fs::read(path("volume/data.db")).unwrap(), backup.states[1]);
        assert!(!path("volume/data.db-wal").exists());

        let error = restore_to("loop.db", true).await.unwrap_err();
        assert!(error.to_string().contains("symbolic links"), "{error}");
    });
}

/// Corrupts, truncates and deletes each file in turn.
#[test]
fn restore_names_the_damaged_file_and_leaves_no_output() {
    run(async {
        let mut backup = TestBackup::new().await;
        for seed in 1..5 {
            backup.change(4, &[(2, seed), (4, seed)]).await;
        }
        for file in list_files(&*backup.store).await.unwrap() {
            let path = backup.path(file.id);
            let whole = fs::read(&path).unwrap();
            let mut flipped = whole.clone();
            flipped[whole.len() - 1] ^= 1;
            for damaged in [&flipped[..], &whole[..whole.len() / 2], &[]] {
                fs::write(&path, damaged).unwrap();
                let error = backup.restored(Goal::Newest).await.unwrap_err();
                assert!(error.to_string().contains(&file.id.name()), "{error}");
            }
            fs::remove_file(&path).unwrap();
            let found = backup
                .restored(Goal::Txid(Txid(4)))
                .await
                .unwrap_err()
                .to_string();
            let names = if file.id.max == Txid(4) {
                "no transaction"
            } else {
                "transactions"
            };
            assert!(
                found.contains(names) && found.contains(&file.id.max.to_string()),
                "{found}"
            );
            let left = fs::read_dir(backup.directory.path()).unwrap();
            assert_eq!(left.count(), 1, "a failed restore must leave no file");
            fs::write(&path, whole).unwrap();
        }
        backup.restored(Goal::Newest).await.unwrap();
    });
}

#[tokio::test]
async fn recent_transactions_stay_restorable_when_they_were_merged_with_expired_ones() {
    let mut backup = TestBackup::new().await;
    for txid in 1..=12 {
        backup.change(3, &[(2, txid)]).await;
        if txid % 4 == 0 {
            compact(&backup.store, Level(1)).await.unwrap();
        }
    }
    expire(&*backup.store, &Levels::default(), 12 * MINUTE_MS)
        .await
        .unwrap();
    for txid in 7..=12 {
        let (_, state) = backup.restored(Goal::Txid(Txid(txid))).await.unwrap();
        assert_eq!(state, backup.states[usize::try_from(txid).unwrap()]);
    }
    let changes = backup.store.list(Level::CHANGES).await.unwrap();
    assert_eq!(changes[0].id.max, Txid(5));
}

#[test]
fn retention_deletes_only_files_that_no_restore_needs() {
    run(async {
        let mut backup = TestBackup::new().await;
        let levels = Levels {
            keep: Duration::from_secs(600),
            ..Levels::default()
        };
        for txid in 1..=30 {
            backup.change(3, &[(2, txid)]).await;
            compact(&backup.store, Level(1)).await.unwrap();
            if txid % 5 == 0 {
                backup.snapshot().await;
                compact(&backup.store, Level(2)).await.unwrap();
            }
        }
        let now_ms = 30 * MINUTE_MS;
        let deleted = expire(&*backup.store, &levels, now_ms).await.unwrap();
        assert!(deleted > 20, "{deleted}");
        let changes = backup.store.list(Level::CHANGES).await.unwrap();
        assert_eq!(changes.first().map(|file| file.id.max), Some(Txid(25)));
        for txid in 20..=30 {
            let (found, state) = backup.restored(Goal::Txid(Txid(txid))).await.unwrap();
            assert_eq!(
                (found, &state),
                (Txid(txid), &backup.states[usize::try_from(txid).unwrap()])
            );
        }
        assert!(backup.restored(Goal::Txid(Txid(3))).await.is_err());
        // However old it is, the newest level 0 file is kept so that a writer can continue from it.
        expire(&*backup.store, &levels, i64::MAX).await.unwrap();
        let newest = backup.store.list(Level::CHANGES).await.unwrap();
        assert_eq!(newest.last().map(|file| file.id.max), Some(Txid(30)));
        assert_eq!(backup.restored(Goal::Newest).await.unwrap().0, Txid(30));
    });
}

#[test]
fn conflicting_upload_from_a_second_writer_is_rejected() {
    run(async {
        let mut backup = TestBackup::new().await;
        backup.change(2, &[]).await;
        let mut other = Writer::open(backup.store.clone()).await.unwrap();
        let change = Pages::from([(1, vec![9; BYTES])]);
        other
            .put(source(2, &change), 0, Origin::default())
            .await
            .unwrap();
        let put = backup
            .writer
            .put(source(2, &Pages::new()), 0, Origin::default())
            .await;
        assert!(matches!(put, Err(BackupError::Taken { .. })), "{put:?}");
        // An identical upload is treated as a retry after a lost response.
        let mut late = Writer::open(backup.store.clone()).await.unwrap();
        let mut again = Writer::open(backup.store.clone()).await.unwrap();
        for writer in [&mut late, &mut again] {
            assert_eq!(
                writer
                    .put(source(2, &change), 5, Origin::default())
                    .await
                    .unwrap(),
                Txid(3)
            );
        }
    });
}

#[test]
fn change_without_its_new_pages_is_rejected() {
    run(async {
        let mut backup = TestBackup::new().await;
        backup.change(2, &[]).await;
        let change = Pages::from([(4, vec![9; BYTES])]);
        let put = backup
            .writer
            .put(source(4, &change), 0, Origin::default())
            .await;
        assert!(put.unwrap_err().to_string().contains("page 3 is missing"));
        assert_eq!(list_files(&*backup.store).await.unwrap().len(), 1);
    });
}

/// Runs on a paused clock, so the waits take no real time.
#[test]
fn lease_is_not_granted_while_its_holder_renews_it() {
    let paused = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    paused.unwrap().block_on(async {
        let directory = TempDir::new().unwrap();
        let (store, clock) = (open_store(directory.path()), Env::real().clock);
        let mut first = Lease::take(store.clone(), clock.clone(), "first".to_owned())
            .await
            .unwrap();
        let second = Lease::take(store.clone(), clock.clone(), "second".to_owned());
        let renewing = async {
            tokio::time::sleep(Lease::RENEW).await;
            first.renew().await.unwrap();
        };
        let (second, ()) = tokio::join!(second, renewing);
        assert!(
            second
                .unwrap_err()
                .to_string()
                .contains("first holds the lease")
        );
        first.end().await.unwrap();
        let third = Lease::take(store.clone(), clock.clone(), "third".to_owned());
        let third = third.await.unwrap();
        assert!(lease_is_held_by_third(directory.path()), "{third:?}");
        // The same owner can acquire the lease again immediately.
        let began = tokio::time::Instant::now();
        Lease::take(store, clock, "third".to_owned()).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
    });
}

fn lease_is_held_by_third(directory: &Path) -> bool {
    let note = fs::read_to_string(directory.join("lock.json")).unwrap();
    note.contains("third") && !note.contains("first")
}
