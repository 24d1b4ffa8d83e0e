//! Restores the backup while the simulation runs, using the same code as `sqlrep restore`.
//!
//! Every restored file must be intact and have the checksum of a state that the cluster committed.
//! Its journal goes into the history, where [`journal`](super::journal) checks it for writes that
//! were acknowledged with `durable=backup`.
//!
//! After the object store has lost or damaged a file, a restore may fail or lack acknowledged
//! writes, but it must still never return a state that wasn't committed.

use crate::bucket::Bucket;
use crate::client::journal::SELECT;
use crate::history::{CallResult, JournalOp, Operation};
use crate::random::Random;
use crate::world::{Lineage, World};
use sqlrep_backup::databases::{Manifest, database_path, find_manifest, read_manifest};
use sqlrep_backup::{BackupError, Goal, Plan, Store, Txid, list_files, restore};
use sqlrep_disk::{Disk, DiskError, OpenMode, RealDisk};
use sqlrep_env::Env;
use sqlrep_store::{PageNumber, page_hash};
use sqlrep_vfs::rusqlite::{self, Connection};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const RESTORE: &str = "restores";
const MERGED: &str = "restores from merged files";
const OLDER: &str = "restores of an older state";
const AFTER_REWIND: &str = "restores after a rewind";
const FURTHER: &str = "restores of named databases";
const REPAIRED: &str = "damaged backups that were repaired";
const FURTHER_REPAIRED: &str = "damaged backups of named databases that were repaired";

/// Names of the counters for each kind of restore that was checked.
pub(crate) const COUNTERS: [&str; 7] = [
    RESTORE,
    MERGED,
    OLDER,
    AFTER_REWIND,
    REPAIRED,
    FURTHER,
    FURTHER_REPAIRED,
];

/// Maximum time between two restores while the backup changes, in milliseconds.
const INTERVAL_MS: u64 = 800;

const FILE: &str = "restored.db";

const MANIFEST_PATH: &str = "dbs/catalog";

/// A restored database that passed SQLite's integrity check.
#[derive(Debug)]
struct Database {
    checksum: u64,
    journal: Vec<u64>,
}

/// Restores and checks the backup of one database.
pub(crate) struct Restores {
    world: World,
    bucket: Bucket,
    random: Random,
    directory: PathBuf,
    /// Restores take no simulated time, so they have a runtime of their own.
    runtime: Runtime,
    next: Duration,
    /// The version of the bucket that was restored last.
    version: u64,
    /// The checksum of the last restore.
    newest: Option<u64>,
    failed: bool,
    /// The backups on which the restores have depended.
    paths: BTreeSet<String>,
}

impl Restores {
    /// Creates a checker that restores into `directory` on the host.
    pub(crate) fn new(world: &World, bucket: &Bucket, directory: &Path) -> Self {
        let runtime = Builder::new_current_thread().enable_time().build();
        Self {
            world: world.clone(),
            bucket: bucket.clone(),
            random: Random::new(world.seed, "restores"),
            directory: directory.to_owned(),
            runtime: runtime.expect("failed to start a runtime"),
            next: Duration::ZERO,
            version: 0,
            newest: None,
            failed: false,
            paths: [if world.database == 0 {
                ""
            } else {
                MANIFEST_PATH
            }
            .to_owned()]
            .into(),
        }
    }

    fn was_damaged(&self) -> bool {
        self.paths.iter().any(|path| self.bucket.was_damaged(path))
    }

    /// Checks the backup if it has changed and a check is due.
    pub(crate) fn step(&mut self) {
        if self.world.now() >= self.next && self.bucket.version() != self.version {
            self.check();
        }
    }

    /// Returns whether the last restore yielded the state that `node` has, and the backup has not
    /// changed since.
    pub(crate) fn has_restored(&self, node: u64) -> bool {
        let latest = self.world.latest_checksum(node);
        latest.is_some() && self.newest == latest && self.bucket.version() == self.version
    }

    /// Counts a repair if the backup was damaged. Called once the backup is complete at the end of
    /// the simulation.
    pub(crate) fn count_repair(&self) {
        if self.was_damaged() {
            let is_default = self.world.database == 0;
            self.world.count(if is_default {
                REPAIRED
            } else {
                FURTHER_REPAIRED
            });
        }
    }

    /// Restores the newest state and sometimes an older one.
    pub(crate) fn check(&mut self) {
        self.next = self.world.now() + self.random.millis(1, INTERVAL_MS);
        self.version = self.bucket.version();
        self.newest = None;
        // Report only the first problem, because a broken backup would fail every later check too.
        if let Err(problem) = self.check_newest()
            && !std::mem::replace(&mut self.failed, true)
        {
            self.world.problem(problem);
        }
    }

    fn check_newest(&mut self) -> Result<(), String> {
        let restored = self.restore(Goal::Newest);
        let was_damaged = self.was_damaged();
        let (plan, bytes) = match restored {
            Ok(restored) => restored,
            // Until the backup is repaired, it is acceptable for the restore to fail.
            Err(_) if was_damaged => return Ok(()),
            Err(BackupError::Empty { .. }) => {
                record(&self.world, Vec::new());
                return Ok(());
            }
            Err(error) => return Err(format!("the restore failed: {error}")),
        };
        let txid = plan.txid;
        let (database, lineage) = verify(&self.world, txid, &bytes)?;
        self.world.note(format_args!(
            "restored {txid} of {} from {} files: {:016x}, {lineage:?}",
            self.world.name(),
            plan.files.len(),
            database.checksum
        ));
        let is_default = self.world.database == 0;
        self.world.count(if is_default { RESTORE } else { FURTHER });
        self.newest = Some(database.checksum);
        if plan.files[1..].iter().any(|file| file.id.level.0 > 0) {
            self.world.count(MERGED);
        }
        let durable_since_rewind = self.world.history.has_durable_write_since_rewind();
        if durable_since_rewind {
            self.world.count(AFTER_REWIND);
        }
        match lineage {
            // Damage to the backup can destroy acknowledged writes, so the journal is not checked.
            _ if was_damaged => {}
            Lineage::Current => record(&self.world, database.journal),
            Lineage::Abandoned if durable_since_rewind => {
                return Err(format!(
                    "the restore of {txid} is from before the rewind and lacks a durable write"
                ));
            }
            Lineage::Abandoned => {}
        }
        if self.random.chance(25) {
            self.check_older(Txid(1 + self.random.below(txid.0)))?;
        }
        Ok(())
    }

    /// Restores an older state. The state may have expired, but a successful restore must be
    /// correct.
    fn check_older(&mut self, txid: Txid) -> Result<(), String> {
        if let Ok((plan, bytes)) = self.restore(Goal::Until(txid)) {
            verify(&self.world, plan.txid, &bytes)?;
            self.world.count(OLDER);
        }
        Ok(())
    }

    fn restore(&mut self, goal: Goal) -> Result<(Plan, Vec<u8>), BackupError> {
        let (store, plan) = self.plan(goal)?;
        let restored = restore(store, plan.clone(), self.directory.join(FILE));
        self.runtime.block_on(restored)?.persist(true)?;
        let bytes = read_file(&self.directory).expect("failed to read the restored file");
        Ok((plan, bytes))
    }

    /// Finds a named database through the manifest.
    fn plan(&mut self, goal: Goal) -> Result<(Arc<dyn Store>, Plan), BackupError> {
        let root: Arc<dyn Store> = Arc::new(self.bucket.contents());
        // Before the first upload, a restore fails. No durable write may be acknowledged by then.
        let empty = || BackupError::Empty { place: root.name() };
        if self.world.database == 0 {
            if self.runtime.block_on(list_files(&*root))?.is_empty() {
                return Err(empty());
            }
            let plan = self.runtime.block_on(Plan::find(&root, goal))?;
            return Ok((root, plan));
        }
        (self.runtime.block_on(find_manifest(&*root))?).ok_or_else(empty)?;
        let manifest = (self.runtime).block_on(read_manifest(&*root, None, Env::real().clock))?;
        let mut live = manifest.iter().flat_map(Manifest::live);
        let row = live.find(|row| row.name == self.world.name());
        let row = row.ok_or_else(empty)?;
        self.paths.insert(database_path(row.id));
        let found = self.runtime.block_on(row.plan(&*root, goal))?;
        found.ok_or_else(empty)
    }
}

fn record(world: &World, journal: Vec<u64>) {
    let (history, now) = (&world.history, world.now());
    let call = history.begin("a restore", Operation::Journal(JournalOp::Restore), now);
    history.end(call, now, CallResult::Ids(journal));
}

fn read_file(directory: &Path) -> Result<Vec<u8>, DiskError> {
    let file = RealDisk::read_only(directory)?.open(FILE, OpenMode::Existing)?;
    let mut bytes = vec![0; usize::try_from(file.size()?).expect("the file size fits in usize")];
    file.read_exact_at(0, &mut bytes)?;
    Ok(bytes)
}

/// Verifies that `bytes` are an intact database that the cluster committed.
fn verify(world: &World, txid: Txid, bytes: &[u8]) -> Result<(Database, Lineage), String> {
    let database =
        inspect(bytes).map_err(|error| format!("the restore of {txid} is corrupt: {error}"))?;
    let lineage = world.lineage(database.checksum);
    let lineage = lineage.ok_or_else(|| format!("the restore of {txid} was never committed"))?;
    Ok((database, lineage))
}

fn inspect(bytes: &[u8]) -> rusqlite::Result<Database> {
    let sqlite: Connection = super::files::open_checked(bytes)?;
    let page_bytes: u32 = sqlite.pragma_query_value(None, "page_size", |row| row.get(0))?;
    let pages = (1..).map_while(PageNumber::new);
    let pages = pages.zip(bytes.chunks(page_bytes as usize));
    let checksum = pages.fold(0, |sum, (number, page)| sum ^ page_hash(number, page));
    let mut journal = Vec::new();
    if sqlite.table_exists(None, "journal")? {
        let mut select = sqlite.prepare(SELECT)?;
        for id in select.query_map([], |row| row.get::<_, i64>(0))? {
            journal.push(id?.cast_unsigned());
        }
    }
    Ok(Database { checksum, journal })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::journal::database_file;
    use crate::history::Route;
    use crate::scratch::host_directory;
    use sqlrep_backup::{Origin, PageSize, PageSource, Writer};
    use std::error::Error;

    const PAGE_BYTES: u32 = 1024;

    /// All pages of a file, and the number of pages read so far.
    struct Pages(Vec<u8>, u32);

    impl PageSource for Pages {
        fn page_size(&self) -> PageSize {
            PageSize::new(PAGE_BYTES).unwrap()
        }

        fn pages(&self) -> u32 {
            u32::try_from(self.0.len()).unwrap() / PAGE_BYTES
        }

        fn next(&mut self, page: &mut [u8]) -> Result<Option<u32>, Box<dyn Error + Send + Sync>> {
            let Some(next) = self.0.chunks(page.len()).nth(self.1 as usize) else {
                return Ok(None);
            };
            page.copy_from_slice(next);
            self.1 += 1;
            Ok(Some(self.1))
        }
    }

    fn file(id: u64) -> Vec<u8> {
        database_file(id, PAGE_BYTES, &[]).unwrap()
    }

    fn commit(world: &World, index: u64, file: &[u8]) {
        world.checksum(1, index, inspect(file).unwrap().checksum);
    }

    /// Stores `file` as a snapshot, or as changes without a base, and checks the backup.
    fn problems(world: &World, file: Vec<u8>, keep_base: bool) -> Vec<String> {
        let (bucket, directory) = (Bucket::new(world), host_directory());
        let mut restores = Restores::new(world, &bucket, directory.path());
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(async {
            let store = bucket.connect(1);
            let mut writer = Writer::open(store.clone()).await.unwrap();
            let pages = || Box::new(Pages(file.clone(), 0));
            let origin = Origin::default();
            writer.put_whole(Txid(1), pages(), 0, origin).await.unwrap();
            writer.put(pages(), 0, origin).await.unwrap();
            if !keep_base {
                let base = store.list(sqlrep_backup::Level::SNAPSHOTS).await.unwrap();
                store.delete(base[0].id).await.unwrap();
            }
        });
        restores.step();
        world.problems()
    }

    #[track_caller]
    fn assert_found(what: &str, found: &[String]) {
        assert!(found.len() == 1 && found[0].contains(what), "{found:?}");
    }

    #[test]
    fn committed_state_passes_and_its_journal_is_recorded() {
        let world = World::new(1);
        commit(&world, 1, &file(7));
        assert_eq!(problems(&world, file(7), true), [""; 0]);
        assert_eq!(
            world.history.read()[0].result(),
            Some(&CallResult::Ids(vec![7]))
        );
    }

    #[test]
    fn uncommitted_corrupt_and_failing_restores_are_detected() {
        let mut corrupt = file(7);
        corrupt[PAGE_BYTES as usize] ^= 0xff;
        for (what, stored, keep_base) in [
            ("never committed", file(8), true),
            ("corrupt", corrupt, true),
            ("restore failed", file(7), false),
        ] {
            let world = World::new(1);
            commit(&world, 1, &file(7));
            assert_found(what, &problems(&world, stored, keep_base));
        }
    }

    #[test]
    fn abandoned_state_passes_only_until_the_next_durable_write() {
        let world = World::new(1);
        let copy = world.save();
        commit(&world, 1, &file(7));
        world.rewind(copy);
        assert_eq!(problems(&world, file(7), true), [""; 0]);
        let (ids, route, now) = (vec![8], Route::Durable, Duration::ZERO);
        let write = Operation::Journal(JournalOp::Append { ids, route });
        let call = world.history.begin("", write, now);
        world.history.end(call, now, CallResult::BackedUp);
        assert_found("before the rewind", &problems(&world, file(7), true));
    }
}
