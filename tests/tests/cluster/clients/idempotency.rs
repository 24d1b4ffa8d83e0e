//! Idempotency keys: clients retry a write with the same key, on any node, until it is
//! acknowledged.

use crate::harness::client::{Client, Response};
use crate::harness::cluster::Cluster;
use crate::harness::load::writers;
use crate::harness::mode::test_protocol;
use crate::harness::trap::{Hold, MARK};
use crate::harness::waiting::{pause, until};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Time that a client waits for a response before it tries another node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes one attempt to write `id` with its key. Returns `None` if the write was not acknowledged.
fn attempt(client: &Client, id: u64) -> Option<Response> {
    let body = json!([["INSERT INTO ledger (id) VALUES (?)", id]]).to_string();
    let response = client.send_with_key(&format!("ledger {id}"), &body).ok()?;
    if response.status != 200 {
        assert!(matches!(response.status, 429 | 503), "{response:?}");
        return None;
    }
    let parsed = response.json();
    if parsed["error"].is_null() {
        assert_eq!(parsed["results"][0]["rows_affected"], json!(1), "{parsed}");
        return Some(response);
    }
    assert_eq!(response.header("x-sqlrep-outcome"), "unknown", "{parsed}");
    None
}

/// Retries the write of `id` on each node in turn until it is acknowledged. Returns whether an
/// earlier attempt had already committed it.
fn write_with_retries(clients: &[Client], id: u64, from: usize) -> bool {
    let mut at = from;
    until("a write is acknowledged", || {
        let response = attempt(&clients[at % clients.len()], id);
        at += 1;
        Some(response?.json()["replayed"] == json!(true))
    })
}

/// Clients that write distinct IDs and retry each write until it is acknowledged.
struct RetryingWriters {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    replayed: Arc<AtomicU64>,
    writers: Vec<JoinHandle<()>>,
}

impl RetryingWriters {
    fn start(cluster: &Cluster) -> Self {
        let (stop, written) = (
            Arc::new(AtomicBool::new(false)),
            Arc::<AtomicU64>::default(),
        );
        let replayed = Arc::<AtomicU64>::default();
        let nodes = cluster.nodes.iter();
        let clients: Vec<Client> = nodes
            .map(|node| node.with_timeout(ATTEMPT_TIMEOUT))
            .collect();
        let writers = writers(4, &stop, {
            let (written, replayed) = (written.clone(), replayed.clone());
            move |from, id| {
                let again = write_with_retries(&clients, id, from);
                replayed.fetch_add(u64::from(again), Ordering::Relaxed);
                written.fetch_add(1, Ordering::Release);
            }
        });
        Self {
            stop,
            written,
            replayed,
            writers,
        }
    }

    fn wait_for_writes(&self, more: u64) {
        let from = self.written.load(Ordering::Acquire);
        until("more writes are acknowledged", || {
            (self.written.load(Ordering::Acquire) >= from + more).then_some(())
        });
    }

    /// Stops the writers. Returns the number of IDs written, and how many of the acknowledgments
    /// replayed the result of an earlier attempt.
    fn finish(self) -> (u64, u64) {
        self.stop.store(true, Ordering::Release);
        for writer in self.writers {
            writer.join().unwrap();
        }
        let count = |number: &AtomicU64| number.load(Ordering::Acquire);
        (count(&self.written), count(&self.replayed))
    }
}

/// Asserts that every node has each ID from 1 to `last` exactly once.
fn check(cluster: &Cluster, last: u64) {
    let all = (1..=last).collect();
    cluster.check_ledger(&all, &[].into());
    let count = cluster.query_all("SELECT count(*) FROM ledger");
    assert_eq!(count[0][0], json!(last));
}

/// Rules 28 and 30: clients that retry after every lost response or rejection write each ID exactly
/// once, while leaders are killed, paused and restarted. Afterwards, the keys are still recognized
/// through every node.
fn retries_with_a_key_write_exactly_once_despite_failover() {
    let all_keys = ["--key-retention-entries=1000000", "--key-table-bytes=64MiB"];
    let mut cluster = Cluster::with_flags(3, &all_keys).aged();
    cluster.start_all();
    cluster.nodes[1].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let load = RetryingWriters::start(&cluster);
    for round in 0..4 {
        load.wait_for_writes(40);
        let leader = cluster.leader();
        if round == 3 {
            cluster.nodes[leader].pause();
            load.wait_for_writes(40);
            cluster.nodes[leader].resume();
        } else {
            cluster.nodes[leader].kill();
            load.wait_for_writes(40);
        }
        cluster.start_all();
    }
    let (written, replayed) = load.finish();
    println!("{written} writes, {replayed} acknowledged by a replay");
    assert!(written > 300, "too few writes were acknowledged: {written}");
    check(&cluster, written);
    for (id, node) in (1..=written).zip(cluster.nodes.iter().cycle()) {
        let response = attempt(node, id).expect("a retry failed on a healthy cluster");
        assert_eq!(
            response.json()["replayed"],
            json!(true),
            "{id}: {response:?}"
        );
    }
    check(&cluster, written);
}

/// Rules 28 and 30: the leader is killed after a write has reached a follower. The next leader
/// commits that write, and recognizes the client's retry.
fn retry_of_a_write_in_flight_is_replayed_after_failover() {
    let mut cluster = Hold::cluster();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER, note TEXT)");
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let write = |client: &Client| {
        let body = json!([["INSERT INTO ledger VALUES (1, ?)", MARK]]);
        client.send_with_key("in flight", &body.to_string())
    };
    let client = cluster.nodes[leader].client.clone();
    let hold = Hold::start(&cluster, follower, (leader + 2) % 3);
    let first = hold.kill(&mut cluster, leader, move || write(&client));
    first.join().unwrap().unwrap_err();
    let retried = until("a retry is acknowledged", || {
        let response = write(&cluster.nodes[follower]).unwrap();
        let parsed = response.json();
        (response.status == 200 && parsed["error"].is_null()).then_some(parsed)
    });
    assert_eq!(retried["replayed"], json!(true), "{retried}");
    cluster.start_all();
    check(&cluster, 1);
}

/// Retries the write of `id`, and returns the `replayed` flag and the log index from the response.
fn retry(client: &Client, id: u64) -> (Value, String) {
    let response = until("a retry is acknowledged", || attempt(client, id));
    let index = response.header("x-sqlrep-index").to_owned();
    (response.json()["replayed"].clone(), index)
}

/// Rules 5 and 29: a new node that received its state in a snapshot responds to retries like the
/// leader that executed the requests, and so do all nodes after kill -9 and a restart. Reusing a
/// key for a different request is rejected.
fn keys_survive_restarts_and_snapshots() {
    let mut cluster = Cluster::with_flags(3, &["--log-retention-entries=10"]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    cluster.nodes[0].execute_ok("CREATE TABLE ballast (x)");
    let mut firsts = Vec::new();
    for (id, node) in (1..=30).zip(cluster.nodes.iter().cycle()) {
        let first = attempt(node, id).expect("a write failed on a healthy cluster");
        assert!(first.json()["replayed"].is_null(), "{first:?}");
        firsts.push((json!(true), first.header("x-sqlrep-index").to_owned()));
    }
    let leader = cluster.leader();
    let emptied = cluster.nodes.remove((leader + 1) % 3);
    let body = json!({ "id": emptied.id.to_string() });
    let removed = cluster.nodes[0].delete("/remove", &body).unwrap();
    assert_eq!(removed.status, 200, "{removed:?}");
    drop(emptied);
    purge(&mut cluster);
    let mut again = cluster.new_node(7);
    again.spawn(&cluster.join_flags());
    cluster.nodes.push(again);
    cluster.wait_until_ready();

    for node in &mut cluster.nodes {
        node.kill();
    }
    cluster.start_all();
    for node in 0..3 {
        transfer_leadership(&mut cluster, node);
        for (id, first) in (1..).zip(&firsts) {
            assert_eq!(retry(&cluster.nodes[node], id), *first, "{id} at {node}");
        }
    }
    let other = json!([["INSERT INTO ledger (id) VALUES (?)", 99]]).to_string();
    let other = cluster.nodes[2].send_with_key("ledger 1", &other).unwrap();
    assert_eq!(
        (other.status, other.header("x-sqlrep-outcome")),
        (422, "refused")
    );
    check(&cluster, 30);
}

/// Writes until the leader has purged all entries that are currently in its log.
fn purge(cluster: &mut Cluster) {
    const BALLAST: &str =
        "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 2000)
         INSERT INTO ballast SELECT randomblob(4000) FROM c";
    let leader = cluster.leader();
    let leader = &cluster.nodes[leader];
    let number = |name: &str| leader.status()["sqlrep"][name].as_u64().unwrap();
    let beyond = leader.status()["store"]["db_applied_index"]
        .as_u64()
        .unwrap();
    for _ in 0..3 {
        leader.execute_ok(BALLAST);
    }
    until("the log is purged", || {
        // Ignore the outcome: a write that was rejected because of a leader change is retried.
        leader.execute(BALLAST);
        (number("purged_index") > beyond).then_some(())
    });
}

/// Transfers leadership to the node at index `at`.
fn transfer_leadership(cluster: &mut Cluster, at: usize) {
    let body = json!({ "id": cluster.nodes[at].id.to_string() }).to_string();
    until("the node is the leader", || {
        if cluster.leader() == at {
            return Some(());
        }
        // The transfer is rejected while the node is catching up.
        drop(cluster.nodes[at].send("/leader", &body));
        pause();
        None
    });
}

test_protocol!(
    retries_with_a_key_write_exactly_once_despite_failover,
    #[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
    retry_of_a_write_in_flight_is_replayed_after_failover,
    keys_survive_restarts_and_snapshots,
);
