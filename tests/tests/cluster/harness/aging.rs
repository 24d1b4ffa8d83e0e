//! Makes a new cluster behave like an old one, whose logs and tables are all at their limits.

use crate::backups::continuous::{ids, restore, write_durably};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::load::Load;
use crate::harness::mode::test_in_both_modes;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::until;
use serde_json::json;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// A [`Load`] reaches each of these limits within about a hundred writes. They are variables, so
/// that a test can override one with its flag.
pub(crate) const SMALL_LIMITS: [(&str, &str); 7] = [
    ("SQLREP_LOG_SEGMENT_SIZE", "64KiB"),
    ("SQLREP_LOG_RETENTION_ENTRIES", "50"),
    ("SQLREP_VERSION_MEMORY", "64KiB"),
    ("SQLREP_KEY_RETENTION_ENTRIES", "50"),
    ("SQLREP_KEY_TABLE_BYTES", "64KiB"),
    ("SQLREP_CHANGE_FEED", "true"),
    ("SQLREP_CHANGE_FEED_SIZE", "256KiB"),
];

const CHECKPOINT_INTERVAL: Duration = Duration::from_millis(250);

/// Requests checkpoints from a node until it is dropped. A node purges its log only up to a
/// checkpoint, and no flag makes those frequent.
pub(crate) struct Checkpoints {
    _stop: mpsc::Sender<()>,
}

impl Checkpoints {
    pub(crate) fn start(node: &Client) -> Self {
        let node = node.with_timeout(Duration::from_secs(5));
        let (stop, stopped) = mpsc::channel();
        #[allow(
            clippy::disallowed_methods,
            reason = "the requests run concurrently with the test"
        )]
        std::thread::spawn(move || {
            while stopped.recv_timeout(CHECKPOINT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The request fails while the test has stopped the node.
                node.send("/snapshot", "").ok();
            }
        });
        Self { _stop: stop }
    }
}

/// Returns the first of the names in a directory, which is the oldest of numbered files.
fn first_file(directory: &Path) -> Option<String> {
    let entries = std::fs::read_dir(directory).ok()?;
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with('0')).min()
}

/// Waits until the oldest file that a directory has now has been replaced by later ones.
fn wait_until_oldest_file_is_deleted(directory: &Path) {
    let name = directory.display();
    let oldest = until(&format!("{name} has a file"), || first_file(directory));
    until(&format!("{name} no longer has {oldest}"), || {
        first_file(directory).filter(|first| *first > oldest)
    });
}

fn wait_until_key_is_evicted(node: &NodeProcess) {
    let write = |table: &str| {
        let body = json!([format!("CREATE TABLE IF NOT EXISTS {table} (x)")]);
        node.send_with_key("probe", &body.to_string()).unwrap()
    };
    until("the key is stored", || {
        (write("first").status == 200).then_some(())
    });
    // A node rejects another request with the same key for as long as it has that key.
    until("the key is evicted", || {
        (write("second").status == 200).then_some(())
    });
}

/// The tests of faults rely on an aged cluster doing all of this under their load.
fn aged_cluster_passes_all_its_limits_and_loses_nothing() {
    let backup = tempfile::tempdir().unwrap();
    let destination = format!("--backup={}", backup.path().display());
    let flags = [
        &destination,
        "--backup-interval=100ms",
        "--backup-snapshot-interval=1s",
        "--backup-retention=1s",
    ];
    let mut cluster = Cluster::with_flags(3, &flags).aged();
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = Load::start(&cluster);
    wait_until_key_is_evicted(&cluster.nodes[0]);
    for node in &cluster.nodes {
        wait_until_oldest_file_is_deleted(&node.directory.join("log"));
        wait_until_oldest_file_is_deleted(&node.directory.join("changes"));
        until("pages are spilled", || {
            (node.metric("store_spill_bytes") > 0).then_some(())
        });
    }
    wait_until_oldest_file_is_deleted(&backup.path().join("ltx/9"));
    let before = load.acknowledged();
    until("writes continue", || {
        (load.acknowledged() > before).then_some(())
    });
    let (done, rejected) = load.finish();
    write_durably(&cluster.nodes[0], "CREATE TABLE last (x)");
    cluster.check_ledger(&done, &rejected);
    let (_directory, restored) = restore(backup.path(), &[]);
    assert!(ids(&restored).is_superset(&done));
}

test_in_both_modes!(aged_cluster_passes_all_its_limits_and_loses_nothing);
