//! Tests the replication of many databases. It counts the threads and inotify instances of the
//! process, so no other test may run in this binary.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "an error fails the test")]

use futures_util::future::try_join_all;
use rusqlite::Connection;
use sqlrep_backup::{
    Destination, Levels, ReplicateControl, ReplicateOptions, ReplicateStatus, Txid,
    limit_blocking_jobs, replicate_with,
};
use sqlrep_env::Env;
use std::fs;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio::time::timeout;

/// Number of databases, unless `SQLREP_TEST_DATABASES` sets another. It exceeds the blocking pool.
const DATABASES: usize = 150;

const COMMITS: u64 = 50;

fn count_inotify_instances() -> usize {
    let descriptors = fs::read_dir("/proc/self/fd").unwrap();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.unwrap().path()).ok());
    let targets = targets.filter(|target| target.to_string_lossy().contains("inotify"));
    targets.count()
}

async fn until_stored(status: &mut watch::Receiver<ReplicateStatus>, after: Txid) {
    let stored = status.wait_for(|status| status.txid > after);
    let stored = timeout(Duration::from_secs(300), stored).await;
    stored.unwrap().unwrap();
}

#[test]
fn many_databases_share_threads_and_a_watcher_and_do_not_wake_each_other() {
    let count = std::env::var("SQLREP_TEST_DATABASES");
    let count = count.map_or(DATABASES, |count| count.parse().unwrap());
    sqlrep_disk::descriptors::raise_limit();
    let directory = tempfile::tempdir().unwrap();
    let path = |number: usize| directory.path().join(format!("{number}.db"));
    let schema = "PRAGMA journal_mode = wal; CREATE TABLE t (x)";
    let first = Connection::open(path(0)).unwrap();
    first.execute_batch(schema).unwrap();
    drop(first);
    for number in 1..count {
        fs::copy(path(0), path(number)).unwrap();
    }
    let (tasks, (stop, stopped)) = (LocalSet::new(), watch::channel(false));
    let (mut replications, mut statuses) = (Vec::new(), Vec::new());
    for number in 0..count {
        let backup = directory.path().join(format!("backups/{number}"));
        let destination = Destination::parse(backup.to_str().unwrap(), &|_| None).unwrap();
        let (store, control) = (destination.open().unwrap(), ReplicateControl::default());
        let options = ReplicateOptions {
            interval: Duration::from_millis(1),
            levels: Levels::default(),
            once: false,
            log_bytes_max: 1 << 30,
        };
        statuses.push(control.status.subscribe());
        let (path, stopped) = (path(number), stopped.clone());
        replications.push(tasks.spawn_local(async move {
            let done = replicate_with(&path, store, options, control, Env::real(), stopped);
            done.await.unwrap();
        }));
    }
    let scenario = async {
        for status in &mut statuses {
            until_stored(status, Txid(0)).await;
        }
        let threads = fs::read_dir("/proc/self/task").unwrap().count();
        assert!(threads <= limit_blocking_jobs() + 8, "{threads}");
        assert_eq!(count_inotify_instances(), 1);

        let (busy, others) = statuses.split_first_mut().unwrap();
        let syncs = || others.iter().map(|it| it.borrow().syncs).sum::<u64>();
        let (before, application) = (syncs(), Connection::open(path(0)).unwrap());
        for _ in 0..COMMITS {
            let last = busy.borrow().txid;
            application.execute("INSERT INTO t VALUES (1)", []).unwrap();
            until_stored(busy, last).await;
        }
        // Each database also polls a few times after its start, and then every 10 s.
        let polls = (syncs() - before) / others.len() as u64;
        println!("{count} databases: {threads} threads, {polls} polls of each other database");
        assert!(polls < COMMITS, "{polls}");
        stop.send_replace(true);
    };
    let mut runtime = Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all();
    let runtime = runtime.max_blocking_threads(limit_blocking_jobs());
    let both = async { tokio::join!(try_join_all(replications), scenario).0 };
    tasks.block_on(&runtime.build().unwrap(), both).unwrap();
}
