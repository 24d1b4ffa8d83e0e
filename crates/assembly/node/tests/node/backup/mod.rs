//! Continuous backup under leader changes, crashes, clock jumps and destination failures. Every
//! file at the destination must restore to a state that the Raft log went through.

mod cluster;
mod crash_points;
mod flaky_store;
mod inline;
mod ownership;
mod rewind;

use crate::wait_until;
use cluster::{Cluster, JUMP_MAX_MS};
use flaky_store::FlakyStore;
use sqlrep_backup::{
    Destination, FileId, Goal, Level, Levels, Plan, Store, StoredFile, list_files, restore,
};
use sqlrep_core::LogIndex;
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_node::{ContinuousBackup, Mode, Node};
use sqlrep_vfs::rusqlite::Connection;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(120);
const WRITES: i64 = 200;

fn ids(database: &Path) -> Vec<i64> {
    let database = Connection::open(database).unwrap();
    let integrity = "SELECT integrity_check FROM pragma_integrity_check";
    let integrity: String = database.query_row(integrity, [], |row| row.get(0)).unwrap();
    assert_eq!(integrity, "ok");
    let mut ids = database.prepare("SELECT id FROM t ORDER BY id").unwrap();
    let ids = ids.query_map([], |row| row.get(0)).unwrap();
    ids.map(Result::unwrap).collect()
}

async fn run_scenario(mode: Mode, seed: u64) {
    let directory = TempDir::new().unwrap();
    let destination = Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap();
    let store = destination.open().unwrap();
    let entropy = SimulatedEntropy::new(seed);
    let levels = Levels {
        merge: vec![Duration::from_secs(1), Duration::from_secs(3)],
        snapshot: Duration::from_secs(4),
        ..Levels::default()
    };
    let faults_disabled = Arc::new(AtomicBool::new(false));
    let backup = ContinuousBackup {
        store: Arc::new(FlakyStore {
            inner: store.clone(),
            entropy: SimulatedEntropy::new(seed + 1),
            faults_disabled: faults_disabled.clone(),
        }),
        interval: Duration::from_millis(20),
        levels,
        prove: Some(Duration::from_secs(1)),
    };
    let mut cluster = Cluster::start(mode, Box::new(move |_| backup.clone())).await;
    let mut written = BTreeMap::new();
    let mut stored = 0;
    // Writes that arrive close together share a file, so the number of writes needed for enough
    // files depends on the host's speed.
    for id in 1..=10 * WRITES {
        if id > WRITES {
            stored = list_files(&*store).await.unwrap().len();
            if stored > 20 {
                break;
            }
        }
        written.insert(id, cluster.write(id).await);
        let at = usize::try_from(entropy.next() % 3).unwrap();
        match entropy.next() % 40 {
            0 => {
                let admin = cluster.node(at).admin();
                // The request may fail, depending on which node is the leader.
                admin.step_down(None, LIMIT).await.ok();
            }
            1 => cluster.crash(at).await,
            2..=4 => {
                let ahead_ms = entropy.next() % JUMP_MAX_MS;
                cluster.clocks[at]
                    .ahead_ms
                    .store(ahead_ms, Ordering::Relaxed);
            }
            _ => {}
        }
    }
    assert!(stored > 20, "{stored}");
    let newest = *written.last_key_value().unwrap().1;
    wait_until(
        "every node should see that the last write is backed up",
        || {
            let stored = |node: &Node| node.admin().backed_up_index() >= Some(newest);
            cluster.running().all(stored)
        },
    )
    .await;
    // Verification needs more consecutive successful calls than the flaky store allows.
    faults_disabled.store(true, Ordering::Relaxed);
    wait_until("the backup should be verified", || {
        let status = |node: &Node| node.status().backup.unwrap();
        cluster
            .running()
            .any(|node| status(node).proven_index.is_some())
    })
    .await;
    cluster.stop().await;
    let files = list_files(&*store).await.unwrap();
    // A crash or a failed request can interrupt a deletion, and leave expired files without their
    // predecessors. The next deletion finishes that work.
    for file in files
        .iter()
        .filter(|file| !is_left_by_a_deletion(file.id, &files))
    {
        assert_restores_to_log_state(&store, file.id, &written).await;
    }
}

/// Returns whether `file` is a level 0 file inside a merged range whose first file was deleted.
fn is_left_by_a_deletion(file: FileId, files: &[StoredFile]) -> bool {
    let at = |level| {
        files
            .iter()
            .map(|file| file.id)
            .filter(move |id| id.level == level)
    };
    let is_deleted = |txid| !at(Level::CHANGES).any(|id| id.min == txid);
    let is_inside = |merged: &FileId| (merged.min..merged.max).contains(&file.max);
    file.level == Level::CHANGES
        && at(Level(1))
            .filter(is_inside)
            .any(|merged| is_deleted(merged.min))
}

/// Checks that restoring to the last transaction of `file` yields exactly the rows written up to
/// that log index.
async fn assert_restores_to_log_state(
    store: &Arc<dyn Store>,
    file: FileId,
    written: &BTreeMap<i64, LogIndex>,
) {
    let restore_directory = TempDir::new().unwrap();
    let plan = Plan::find(store, Goal::Txid(file.max)).await.unwrap();
    let to = restore_directory.path().join("restored.db");
    let restored = restore(store.clone(), plan, to).await.unwrap();
    let expected = written.iter().filter(|(_, index)| index.0 <= file.max.0);
    let expected: Vec<i64> = expected.map(|(id, _)| *id).collect();
    // The table may not exist before the first insert.
    if !expected.is_empty() {
        assert_eq!(ids(restored.path()), expected, "{file}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_backup_state_matches_the_log() {
    Box::pin(run_scenario(Mode::Statement, 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_backup_state_matches_the_log_in_page_mode() {
    Box::pin(run_scenario(Mode::Page, 2)).await;
}
