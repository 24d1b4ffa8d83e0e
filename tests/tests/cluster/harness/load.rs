//! Background clients that write while a test injects faults, and record the outcome of each write.

use crate::harness::client::{Client, Outcome};
use crate::harness::cluster::Cluster;
use crate::harness::waiting::pause;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

/// Timeout after which a client treats the outcome of a write as unknown.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Outcomes {
    done: BTreeSet<u64>,
    rejected: BTreeSet<u64>,
}

/// Writers that insert distinct IDs into `ledger`. The table has no unique key, so a write that is
/// applied twice is visible.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    outcomes: Arc<Mutex<Outcomes>>,
    acknowledged: Arc<AtomicU64>,
    writers: Vec<JoinHandle<()>>,
}

/// Starts `count` threads that call `each` with their thread number and the next ID, starting at 1,
/// until `stop` is set.
pub(crate) fn writers(
    count: usize,
    stop: &Arc<AtomicBool>,
    each: impl Fn(usize, u64) + Clone + Send + 'static,
) -> Vec<JoinHandle<()>> {
    let next = Arc::new(AtomicU64::new(1));
    let writer = |from| {
        let (stop, next, each) = (stop.clone(), next.clone(), each.clone());
        #[allow(
            clippy::disallowed_methods,
            reason = "each test client runs on its own thread"
        )]
        std::thread::spawn(move || {
            while !stop.load(Ordering::Acquire) {
                each(from, next.fetch_add(1, Ordering::Relaxed));
            }
        })
    };
    (0..count).map(writer).collect()
}

impl Load {
    /// Starts one writer per node, and a second writer on the first node.
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let (stop, outcomes) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let acknowledged = Arc::new(AtomicU64::new(0));
        let nodes = cluster.nodes.iter().chain([&cluster.nodes[0]]);
        let clients: Vec<Client> = nodes
            .map(|node| node.client.with_timeout(WRITE_TIMEOUT))
            .collect();
        let write = match cluster.is_aged {
            true => write_with_ballast,
            false => write,
        };
        let writers = writers(clients.len(), &stop, {
            let (outcomes, acknowledged) = (Arc::clone(&outcomes), acknowledged.clone());
            move |from, id| {
                let outcome = write(&clients[from], id);
                if matches!(outcome, Outcome::Rejected(_)) {
                    // The node is down or there is no leader. Pause to avoid a busy loop.
                    pause();
                }
                record(&outcomes, &acknowledged, id, outcome);
            }
        });
        Self {
            stop,
            outcomes,
            acknowledged,
            writers,
        }
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Acquire)
    }

    /// Stops the writers, and returns the acknowledged IDs and the rejected IDs.
    pub(crate) fn finish(mut self) -> (BTreeSet<u64>, BTreeSet<u64>) {
        self.stop.store(true, Ordering::Release);
        for writer in self.writers.drain(..) {
            writer.join().unwrap();
        }
        let outcomes = std::mem::take(&mut *self.outcomes.lock().unwrap());
        (outcomes.done, outcomes.rejected)
    }
}

/// The writers of a failed test must not keep running during the other tests.
impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Release);
    }
}

fn record(outcomes: &Mutex<Outcomes>, acknowledged: &AtomicU64, id: u64, outcome: Outcome) {
    let mut outcomes = outcomes.lock().unwrap();
    match outcome {
        Outcome::Committed => {
            outcomes.done.insert(id);
            acknowledged.fetch_add(1, Ordering::Release);
        }
        Outcome::Rejected(_) => {
            outcomes.rejected.insert(id);
        }
        Outcome::Unknown(_) => {}
    }
}

fn write(client: &Client, id: u64) -> Outcome {
    let body = serde_json::json!([["INSERT INTO ledger (id) VALUES (?)", id]]);
    client.write("/db/execute", &body)
}

/// Like [`write`], but also fills the log and the feed with a large row. Every second write has an
/// idempotency key.
fn write_with_ballast(client: &Client, id: u64) -> Outcome {
    let body = serde_json::json!([
        ["INSERT INTO ledger (id) VALUES (?)", id],
        "CREATE TABLE IF NOT EXISTS ballast (id INTEGER PRIMARY KEY, text)",
        [
            "REPLACE INTO ballast VALUES (?, ?)",
            id % 64,
            random_text(id, 2000)
        ],
        // A key is stored with its response, which this statement's error makes large.
        format!("DELETE FROM {}", "missing".repeat(100)),
    ]);
    match id.is_multiple_of(2) {
        true => client.write_with_key(&format!("load {id}"), &body),
        false => client.write("/db/execute", &body),
    }
}

/// Generates `bytes` bytes of text that compresses poorly. Each seed gives a different text.
pub(crate) fn random_text(seed: u64, bytes: usize) -> String {
    let mut word = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut letter = || {
        word = word
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        char::from(b'a' + (word >> 59).to_le_bytes()[0] % 26)
    };
    (0..bytes).map(|_| letter()).collect()
}
