//! Tests the requests that an idle replication sends, and what it still notices. The clock is
//! paused, so hours pass in moments.

use super::faults::Status;
use super::*;
use crate::faulty_store::{Call, faulty};
use sqlrep_backup::{BackupError, ReplicateControl, record_restore, replicate_with};
use sqlrep_env::{Clock, Moment, UnixMillis};
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::time::Instant;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

/// A clock that follows tokio's, and starts 10 minutes after midnight.
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> Moment {
        Moment(self.0.elapsed() + 24 * HOUR)
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(1_767_226_200_000 + u64::try_from(self.0.elapsed().as_millis()).unwrap())
    }
}

/// Counts the requests that object stores bill at the highest rate.
#[derive(Clone, Default)]
struct Bill(Arc<AtomicU32>);

impl Bill {
    async fn during(&self, time: Duration) -> u32 {
        let before = self.0.load(Ordering::Relaxed);
        sleep(time).await;
        self.0.load(Ordering::Relaxed) - before
    }
}

impl Fixture {
    /// Replicates the database at `path`, and runs `scenario` from 4 s after the start.
    async fn replicate_paused(
        &self,
        path: &Path,
        levels: Levels,
        control: ReplicateControl,
        scenario: impl AsyncFnOnce(Bill, Status),
    ) -> Result<(), BackupError> {
        let bill = Bill::default();
        let counter = bill.0.clone();
        let store = faulty(&self.store, move |call| {
            let is_billed = matches!(call, Call::List | Call::Put(_) | Call::SetNote);
            counter.fetch_add(is_billed.into(), Ordering::Relaxed);
            None
        });
        let settings = ReplicateOptions {
            interval: SECOND,
            levels,
            once: false,
            log_bytes_max: LOG_BYTES_MAX,
        };
        let env = Env {
            clock: Arc::new(PausedClock(Instant::now())),
            ..Env::real()
        };
        let ((stop, stopped), status) = (watch::channel(false), control.status.subscribe());
        let driving = async {
            sleep(4 * SECOND).await;
            scenario(bill, status).await;
            stop.send_replace(true);
        };
        let replicating = replicate_with(path, store, settings, control, env, stopped);
        tokio::join!(replicating, driving).0
    }

    async fn replicate_by_default(&self, scenario: impl AsyncFnOnce(Bill, Status)) {
        let (levels, control, path) = (Levels::default(), Default::default(), self.database());
        let done = self.replicate_paused(&path, levels, control, scenario);
        done.await.unwrap();
    }

    /// Commits `count` transactions, each of which gets its own file.
    async fn commit_slowly(&self, count: u32, status: &mut Status) {
        for _ in 0..count {
            let before = status.borrow().txid;
            let insert = "INSERT INTO t (x) VALUES (1)";
            self.application.execute_batch(insert).unwrap();
            status.wait_for(|now| now.txid > before).await.unwrap();
        }
    }

    async fn count(&self, level: u8) -> usize {
        self.store.list(Level(level)).await.unwrap().len()
    }

    fn first_file(&self, level: u8) -> PathBuf {
        let level = self.directory.path().join(format!("replica/ltx/{level}"));
        let files = fs::read_dir(level).unwrap();
        files.map(|file| file.unwrap().path()).min().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_database_sends_at_most_ten_billable_requests_a_minute() {
    let fixture = Fixture::new(4096);
    let scenario = async |bill: Bill, _| {
        // These periods include the compaction of the first files into each level.
        for period in 0..12 {
            let requests = bill.during(5 * MINUTE).await;
            println!("period {period}: {requests} requests in 5 minutes");
            assert!(requests <= 50, "period {period}: {requests}");
        }
        for minute in 0..70 {
            let requests = bill.during(MINUTE).await;
            assert!(requests <= 8, "minute {minute}: {requests}");
        }
    };
    fixture.replicate_by_default(scenario).await;
}

#[tokio::test(start_paused = true)]
async fn hourly_settings_send_at_most_eight_billable_requests_a_minute() {
    let fixture = Fixture::new(4096);
    let levels = Levels {
        merge: vec![HOUR],
        ..Levels::default()
    };
    let mut control = ReplicateControl::default();
    control.tuning.expiry_interval = Some(HOUR);
    let scenario = async |bill: Bill, _| {
        let (first, hour) = (bill.during(45 * SECOND).await, bill.during(HOUR).await);
        println!("{first} requests in 45 s, and {hour} in the next hour");
        assert!(first <= 6 && hour <= 8 * 60, "{first}, {hour}");
    };
    let path = fixture.database();
    let done = fixture.replicate_paused(&path, levels, control, scenario);
    done.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_successor_sends_at_most_eight_billable_requests_a_minute() {
    let fixture = Fixture::new(4096);
    fixture.replicate_by_default(async |_, _| {}).await;
    let copy = fixture.directory.path().join("copy.db");
    let plan = Plan::find(&fixture.store, Goal::Newest).await.unwrap();
    let restored = restore(fixture.store.clone(), plan, copy.clone()).await;
    let restored = restored.unwrap();
    record_restore(&restored, &copy).unwrap();
    restored.persist(false).unwrap();
    let scenario = async |bill: Bill, _| {
        sleep(MINUTE).await;
        let requests = bill.during(5 * MINUTE).await;
        assert!(requests <= 40, "{requests}");
        assert_eq!(fixture.store.note("lock.json").await.unwrap(), None);
    };
    let done = fixture.replicate_paused(&copy, Levels::default(), Default::default(), scenario);
    done.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn compaction_and_retention_are_completed_after_the_last_commit() {
    let fixture = Fixture::new(4096);
    let scenario = async |_, mut status: Status| {
        fixture.commit_slowly(5, &mut status).await;
        sleep(6 * MINUTE).await;
        assert_eq!(fixture.count(0).await, 1);
        fixture.commit_slowly(2, &mut status).await;
        sleep(HOUR).await;
        let newest = status.borrow().txid;
        for level in 0..=3 {
            let files = fixture.store.list(Level(level)).await.unwrap();
            assert_eq!(files.last().unwrap().id.max, newest, "level {level}");
        }
    };
    fixture.replicate_by_default(scenario).await;
}

#[tokio::test(start_paused = true)]
async fn snapshots_expire_while_the_database_is_idle() {
    let fixture = Fixture::new(4096);
    let levels = Levels {
        snapshot: 20 * MINUTE,
        keep: 30 * MINUTE,
        ..Levels::default()
    };
    let scenario = async |_, mut status: Status| {
        fixture.commit_slowly(1, &mut status).await;
        sleep(15 * MINUTE).await;
        assert_eq!(fixture.count(9).await, 2);
        sleep(20 * MINUTE).await;
        assert_eq!(fixture.count(9).await, 1);
    };
    let path = fixture.database();
    let done = fixture.replicate_paused(&path, levels, Default::default(), scenario);
    done.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn damage_is_repaired_while_the_database_is_idle() {
    let remove = |path: &Path| fs::remove_file(path).unwrap();
    let truncate = |path: &Path| fs::write(path, &fs::read(path).unwrap()[..110]).unwrap();
    let corrupt = |path: &Path| {
        let mut bytes = fs::read(path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    };
    let damages: [(fn(&Path), _); 3] = [(remove, 35), (truncate, 35), (corrupt, 7 * 60)];
    for (damage, seconds) in damages {
        let fixture = Fixture::new(4096);
        let scenario = async |_, status: Status| {
            sleep(10 * MINUTE).await;
            let before = status.borrow().txid;
            damage(&fixture.first_file(9));
            sleep(seconds * SECOND).await;
            assert!(status.borrow().txid > before, "{seconds}");
        };
        fixture.replicate_by_default(scenario).await;
        assert_same_pages(&fixture.restored().await, &fixture.whole(), 4096);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_writer_notices_the_file_of_another_writer() {
    let fixture = Fixture::new(4096);
    let scenario = async |_, status: Status| {
        sleep(10 * MINUTE).await;
        let (newest, next) = (fixture.first_file(0), status.borrow().txid.next());
        let name = format!("{next}-{next}.ltx");
        fs::copy(&newest, newest.with_file_name(name)).unwrap();
        sleep(35 * SECOND).await;
        // The copy's header doesn't match its name, so the writer supersedes it.
        assert!(status.borrow().txid > next);
    };
    fixture.replicate_by_default(scenario).await;
}
