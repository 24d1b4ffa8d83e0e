//! Applications and HTTP clients use one counter at the same time.

use super::application::Application::Bundled;
use super::mounted::Mounted;
use crate::harness::waiting::until;
use serde_json::json;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const INCREMENT: &str = "UPDATE counter SET n = n + 1 RETURNING n";
const READ: &str = "SELECT n FROM counter";

/// Checks that the operations on a counter are linearizable: no operation returns less than an
/// operation that ended before it began, and each increment returns a value of its own.
#[derive(Default)]
struct History {
    /// The largest value that a completed operation has returned.
    completed: AtomicU64,
    increments: Mutex<Vec<u64>>,
    is_over: AtomicBool,
}

impl History {
    /// Alternates between increments and reads. `run` returns `None` if the statement had no
    /// effect.
    fn record(&self, run: impl Fn(&str) -> Option<u64>) {
        for sql in [INCREMENT, READ].into_iter().cycle() {
            let before = self.completed.load(Ordering::SeqCst);
            if let Some(value) = run(sql) {
                assert!(
                    value >= before + u64::from(sql == INCREMENT),
                    "{sql}: {value} after {before}"
                );
                self.completed.fetch_max(value, Ordering::SeqCst);
                if sql == INCREMENT {
                    self.increments.lock().unwrap().push(value);
                }
            }
            if self.is_over.load(Ordering::SeqCst) {
                return;
            }
        }
    }
}

/// Ends the clients even if the test fails.
struct Ending<'a>(&'a History);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::SeqCst);
    }
}

pub(super) fn transfer_leadership(cluster: &Mounted, to: usize) {
    let (node, id) = (&cluster.nodes[to], cluster.nodes[to].id.to_string());
    until("leadership is transferred", || {
        node.send("/leader?wait", &json!({ "id": id }).to_string())
            .ok()?;
        (node.status()["store"]["raft"]["state"] == "Leader").then_some(())
    });
}

/// Rule 46: applications and HTTP clients on all nodes form one linearizable history while the
/// leadership moves.
#[test]
fn applications_and_http_clients_are_linearizable_together() {
    check_history(&[], 1);
}

#[test]
fn applications_with_leases_and_http_clients_are_linearizable_together() {
    check_history(&["--mount-reads=lease"], 1);
}

#[test]
fn applications_with_chained_commits_and_http_clients_are_linearizable_together() {
    check_history(&["--mount-reads=lease"], 4);
}

fn check_history(flags: &[&str], clients_per_node: usize) {
    let (cluster, history) = (Mounted::start(flags), History::default());
    cluster.nodes[0].execute_ok("CREATE TABLE counter AS SELECT 0 AS n");
    std::thread::scope(|scope| {
        let (_ending, history) = (Ending(&history), &history);
        for node in (0..3 * clients_per_node).map(|client| client % 3) {
            let (marker, http) = (cluster.marker(node), cluster.nodes[node].client.clone());
            scope.spawn(move || {
                let connection = Bundled.open(marker);
                history.record(|sql| match connection.try_run(sql) {
                    Ok(value) => value.parse().ok(),
                    // On a loaded machine, a transaction can outlast a transfer's grace period.
                    Err(rusqlite::ffi::SQLITE_IOERR_WRITE | rusqlite::ffi::SQLITE_BUSY) => None,
                    Err(code) => panic!("{sql}: error {code}: {}", connection.status()),
                });
            });
            scope.spawn(move || {
                history.record(|sql| {
                    let path = "/db/request?level=linearizable";
                    let (status, body) = http.post(path, &json!([sql])).unwrap();
                    let value = body["results"][0]["values"][0][0].as_u64();
                    assert!(value.is_some() || status == 503, "{sql}: {status} {body}");
                    value
                });
            });
        }
        for round in 0..4 {
            let target = history.completed.load(Ordering::SeqCst) + 30;
            until("the clients make progress", || {
                (history.completed.load(Ordering::SeqCst) >= target).then_some(())
            });
            transfer_leadership(&cluster, round % 3);
        }
    });
    let mut increments = history.increments.into_inner().unwrap();
    increments.sort_unstable();
    let last = cluster.query_all(READ)[0][0].as_u64().unwrap();
    assert_eq!(increments, Vec::from_iter(1..=last));
    assert_eq!(history.completed.into_inner(), last);
    cluster.assert_same_checksums();
}

#[test]
fn leadership_transfer_inside_a_transaction_is_invisible() {
    let mut cluster = Mounted::start(&[]);
    let (leader, follower) = cluster.leader_and_follower();
    let connection = Bundled.open(cluster.marker(follower));
    connection.run("CREATE TABLE t (x); BEGIN; SELECT * FROM t");
    transfer_leadership(&cluster, follower);
    connection.run("INSERT INTO t VALUES (1)");
    transfer_leadership(&cluster, leader);
    connection.run("INSERT INTO t VALUES (2); COMMIT");
    assert_eq!(cluster.query_all("SELECT x FROM t"), json!([[1], [2]]));
}
