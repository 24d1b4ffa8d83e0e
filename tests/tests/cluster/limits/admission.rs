//! Admission control under overload, and with idle, slow or disconnecting clients. Excess requests
//! are rejected immediately and never executed, the other requests are served, and heartbeats
//! continue.

use crate::harness::client::{Client, Response};
use crate::harness::cluster::Cluster;
use crate::harness::process::NodeProcess;
use crate::harness::waiting::{LIMIT, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const ENDLESS: &str =
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n";

/// Uses long timeouts, so that a disk stall of 300 ms doesn't trigger an election. In these tests,
/// only starved heartbeats should cause an election.
const WIDE_PROFILE: &str = "--profile=wide";

/// Returns the value of a gauge from `/metrics`.
fn gauge(node: &Client, name: &str) -> f64 {
    let (_, text) = node.get("/metrics").expect("failed to get /metrics");
    let line = text.lines().find_map(|line| {
        let (found, value) = line.split_once(' ')?;
        (found == format!("sqlrep_{name}")).then(|| value.parse().unwrap())
    });
    line.unwrap_or_else(|| panic!("no gauge {name}"))
}

fn wait_for_gauge(node: &Client, name: &str, value: f64) {
    until(&format!("{name} of {} is {value}", node.http), || {
        (gauge(node, name) == value).then_some(())
    });
}

fn terms(cluster: &Cluster) -> Vec<serde_json::Value> {
    let term = |node: &NodeProcess| node.status()["store"]["raft"]["term"].clone();
    cluster.nodes.iter().map(term).collect()
}

/// Waits until no node has a queued or running request.
fn wait_until_idle(cluster: &Cluster) {
    for node in &cluster.nodes {
        for name in [
            "proposer_waiting_requests",
            "proposer_in_flight_entries",
            "readers_waiting_requests",
            "readers_busy",
        ] {
            wait_for_gauge(node, name, 0.0);
        }
    }
}

fn insert(client: &Client, id: u64) -> Response {
    let body = json!([["INSERT INTO ledger (id) VALUES (?)", id]]).to_string();
    client.send("/db/execute", &body).unwrap()
}

/// Returns whether a write was committed. If it wasn't, asserts that it was rejected because the
/// queue was full.
fn is_committed(response: &Response) -> bool {
    if response.status == 200 {
        assert_eq!(
            response.header("x-sqlrep-outcome"),
            "committed",
            "{response:?}"
        );
        return true;
    }
    assert_eq!(response.status, 429, "{response:?}");
    assert_eq!(response.header("x-sqlrep-outcome"), "refused");
    assert!(response.header("retry-after").parse::<u32>().unwrap() > 0);
    false
}

/// With 300 concurrent clients and a queue of four, every client gets a response. Reads on all
/// nodes and heartbeats continue.
#[test]
fn excess_writes_are_rejected_while_reads_continue() {
    let mut cluster = Cluster::with_flags(3, &["--queue=4", WIDE_PROFILE]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let before = terms(&cluster);
    let (done, rejected) = (Mutex::new(BTreeSet::new()), Mutex::new(BTreeSet::new()));
    let (stop, reads) = (AtomicBool::new(false), Mutex::new(0));
    std::thread::scope(|scope| {
        for node in &cluster.nodes {
            let (stop, reads) = (&stop, &reads);
            scope.spawn(move || {
                while !stop.load(Ordering::Acquire) {
                    for level in ["none", "linearizable"] {
                        node.rows("SELECT count(*) FROM ledger", level).unwrap();
                        *reads.lock().unwrap() += 1;
                    }
                }
            });
        }
        let clients: Vec<_> = (0..300)
            .map(|number| {
                let client = cluster.nodes[number % 3].client.clone();
                let (done, rejected) = (&done, &rejected);
                scope.spawn(move || {
                    for turn in 0..3 {
                        let id = u64::try_from(number * 3 + turn).unwrap();
                        let is_committed = is_committed(&insert(&client, id));
                        let ids = if is_committed { done } else { rejected };
                        ids.lock().unwrap().insert(id);
                    }
                })
            })
            .collect();
        let results: Vec<_> = clients.into_iter().map(|client| client.join()).collect();
        // Stop the readers first, so that they don't keep running if a client has panicked.
        stop.store(true, Ordering::Release);
        results.into_iter().for_each(|client| client.unwrap());
    });
    let (done, rejected) = (done.into_inner().unwrap(), rejected.into_inner().unwrap());
    assert_eq!(done.len() + rejected.len(), 900);
    assert!(done.len() > 20 && rejected.len() > 20, "{}", done.len());
    // Expect at least one read per level and node.
    assert!(reads.into_inner().unwrap() >= 6, "too few reads completed");
    assert_eq!(terms(&cluster), before, "unexpected election");
    cluster.check_ledger(&done, &rejected);
    wait_until_idle(&cluster);
}

/// Raises the open file limit of this process and its children to at least `wanted`.
fn raise_open_file_limit(wanted: u64) {
    let limits = getrlimit(Resource::Nofile);
    if limits.current.is_some_and(|current| current < wanted) {
        let raised = Rlimit {
            current: Some(wanted),
            ..limits
        };
        setrlimit(Resource::Nofile, raised)
            .expect("failed to allow 4,096 open files; raise the hard limit");
    }
}

fn connect(node: &Client, data: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&node.http).unwrap();
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    stream.write_all(data.as_bytes()).unwrap();
    stream
}

/// Returns whether the server has sent any data.
fn has_data(stream: &TcpStream) -> bool {
    stream.set_nonblocking(true).unwrap();
    let data = stream.peek(&mut [0]);
    stream.set_nonblocking(false).unwrap();
    data.is_ok_and(|bytes| bytes > 0)
}

/// Reads until the server closes or resets the connection.
fn read_until_closed(mut stream: TcpStream) -> String {
    let mut text = Vec::new();
    let result = stream.read_to_end(&mut text);
    let text = String::from_utf8(text).unwrap();
    assert!(result.is_ok() || !text.is_empty(), "{result:?}");
    text
}

/// With 1,000 idle connections and incomplete headers and bodies, other clients are still served.
/// Slow bodies time out, and a connection above the limit gets an error that states the reason.
#[test]
fn idle_and_slow_clients_do_not_block_others() {
    raise_open_file_limit(4096);
    let mut cluster = Cluster::with_flags(3, &["--connections=1200", WIDE_PROFILE]);
    cluster.start_all();
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let before = terms(&cluster);
    let node = &cluster.nodes[0];
    let idle: Vec<_> = (0..1000).map(|_| connect(node, "")).collect();
    let header = "POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Le";
    let heads: Vec<_> = (0..50).map(|_| connect(node, header)).collect();
    let body = "POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n[";
    let bodies: Vec<_> = (0..50).map(|_| connect(node, body)).collect();
    let mut done = BTreeSet::new();
    for id in 0..50 {
        assert!(is_committed(&insert(node, id)));
        done.insert(id);
        node.rows("SELECT count(*) FROM ledger", "linearizable")
            .unwrap();
    }
    // Exceed the limit, even if some of the earlier connections have timed out.
    let mut more: Vec<_> = (0..200).map(|_| connect(node, "")).collect();
    let index = until("a connection is rejected", || {
        more.iter().position(has_data)
    });
    let rejected = read_until_closed(more.swap_remove(index));
    assert!(rejected.starts_with("HTTP/1.1 503 "), "{rejected}");
    assert!(rejected.contains("too many connections"), "{rejected}");
    assert!(rejected.contains("Retry-After"), "{rejected}");
    for stream in bodies {
        let reply = read_until_closed(stream);
        assert!(reply.starts_with("HTTP/1.1 408 "), "{reply}");
    }
    drop((idle, heads, more));
    until("the node accepts connections again", || {
        node.is_ready().then_some(())
    });
    assert_eq!(terms(&cluster), before, "unexpected election");
    cluster.check_ledger(&done, &BTreeSet::new());
}

fn start_write(node: &Client, id: u64) -> TcpStream {
    let body = format!("[\"INSERT INTO ledger VALUES ({id})\"]");
    let length = body.len();
    let header = "POST /db/execute HTTP/1.1\r\nHost: a\r\nContent-Type: application/json";
    connect(
        node,
        &format!("{header}\r\nContent-Length: {length}\r\n\r\n{body}"),
    )
}

/// A queued write whose client disconnects is removed from the queue and never executed.
#[test]
fn queued_writes_of_disconnected_clients_are_canceled() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id INTEGER)");
    let leader = cluster.leader();
    let node = &cluster.nodes[leader];
    // A transaction keeps the writes in the queue. Paused followers would do that only until the
    // leader's lease expires.
    let options = r#"{"begin": "immediate", "idle_ms": 300000, "total_ms": 300000}"#;
    let opened = node.send("/v1/sessions", options).unwrap();
    assert_eq!(opened.status, 201, "{opened:?}");
    let session = opened.text.split('"').nth(3).unwrap();
    let rejected: BTreeSet<u64> = (100..140).collect();
    let waiting: Vec<_> = rejected.iter().map(|id| start_write(node, *id)).collect();
    wait_for_gauge(node, "proposer_waiting_requests", 40.0);
    drop(waiting);
    wait_for_gauge(node, "proposer_waiting_requests", 0.0);
    let rollback = format!("/v1/sessions/{session}/rollback");
    assert_eq!(node.send(&rollback, "").unwrap().status, 200);
    assert!(is_committed(&insert(node, 0)));
    cluster.check_ledger(&BTreeSet::from([0]), &rejected);
    wait_until_idle(&cluster);
}

/// An endless query is canceled when its client disconnects, whether the client is connected to the
/// leader or to a follower that forwarded the query.
#[test]
fn queries_of_disconnected_clients_are_canceled() {
    let mut cluster = Cluster::with_flags(3, &["--readers=1"]);
    cluster.start_all();
    let leader = cluster.leader();
    let query = ENDLESS.replace(' ', "%20").replace('+', "%2B");
    for entry_node in [leader, (leader + 1) % 3] {
        let get = format!("GET /db/query?level=weak&q={query} HTTP/1.1\r\nHost: a\r\n\r\n");
        let gone = connect(&cluster.nodes[entry_node], &get);
        wait_for_gauge(&cluster.nodes[leader], "readers_busy", 1.0);
        drop(gone);
        wait_for_gauge(&cluster.nodes[leader], "readers_busy", 0.0);
    }
    let rows = cluster.nodes[leader].rows("SELECT 1", "weak").unwrap();
    assert_eq!(rows, json!([[1]]));
    wait_until_idle(&cluster);
}

/// Read timeout for a response that may never arrive.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// The request rate and the number of connections are limited per client address, and the client is
/// told when to retry.
#[test]
fn requests_and_connections_are_limited_per_client() {
    let mut cluster = Cluster::with_flags(1, &["--client-requests=50", "--client-connections=3"]);
    cluster.start_all();
    let node = &cluster.nodes[0];
    let responses = std::iter::repeat_with(|| node.send("/db/query", "[\"SELECT 1\"]").unwrap());
    let mut responses = responses.take(10_000);
    let rejected = responses.find(|response| response.status != 200).unwrap();
    assert_eq!(
        (rejected.status, rejected.header("retry-after")),
        (429, "1")
    );
    until("the rate limit admits a request again", || {
        let response = node.send("/db/query", "[\"SELECT 1\"]").unwrap();
        (response.status == 200).then_some(())
    });
    let open = || TcpStream::connect(&node.http).unwrap();
    until("an excess connection is rejected", || {
        // The node closes idle connections, so each attempt opens new connections.
        let _held: Vec<_> = std::iter::repeat_with(open).take(3).collect();
        // Send nothing, so that a connection reset can't discard the response.
        let mut reply = String::new();
        let mut one_more = open();
        one_more.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
        one_more.read_to_string(&mut reply).ok()?;
        reply.contains("503 Service Unavailable").then_some(())
    });
    until("the node accepts connections again", || {
        node.is_ready().then_some(())
    });
}
