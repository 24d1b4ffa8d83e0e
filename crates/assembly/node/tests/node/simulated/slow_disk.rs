//! Heavy write load on disks that take 100 ms per sync. Reads stay fast, heartbeats arrive, and no
//! election takes place.

use super::mode::test_in_both_modes;
use super::world::{World, rows, simulated};
use sqlrep_core::{ReadLevel, Term, WriteError};
use sqlrep_node::Node;
use sqlrep_service::QueryOptions;
use sqlrep_sql::{Outcome, Request, Value};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

const CLIENTS: usize = 300;
const WRITES_EACH: usize = 20;

/// Client backoff after a rejection. It is shorter than the HTTP API's one second, to keep the load
/// high.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Maximum read latency in simulated time. Reads don't wait for the disk.
const READ_MAX: Duration = Duration::from_millis(500);

fn cost(worker: &'static str) -> Duration {
    match worker {
        "log-writer" | "checkpoint" => Duration::from_millis(100),
        _ => Duration::from_micros(50),
    }
}

fn terms(nodes: &[Arc<Node>]) -> Vec<Term> {
    nodes.iter().map(|node| node.status().term).collect()
}

/// Row IDs of the writes, by the response that the client received.
#[derive(Default)]
struct Responses {
    acknowledged: BTreeSet<usize>,
    rejected: BTreeSet<usize>,
}

async fn client(node: Arc<Node>, number: usize, responses: Arc<Mutex<Responses>>) {
    for round in 0..WRITES_EACH {
        let id = number * WRITES_EACH + round;
        let sql = format!("INSERT INTO t VALUES ({id})");
        let outcome = Box::pin(node.execute(Request::execute(sql))).await;
        match outcome {
            Ok(_) => responses.lock().unwrap().acknowledged.insert(id),
            Err(WriteError::Overloaded) => {
                tokio::time::sleep(RETRY_AFTER).await;
                responses.lock().unwrap().rejected.insert(id)
            }
            Err(error) => panic!("{error}"),
        };
    }
}

/// Reads at two levels until the writers finish. Returns the number of reads and the highest
/// latency.
async fn reader(node: Arc<Node>, finished: Arc<AtomicBool>) -> (usize, Duration) {
    let (mut reads, mut slowest) = (0, Duration::ZERO);
    while !finished.load(Ordering::Acquire) {
        for level in [ReadLevel::None, ReadLevel::Linearizable] {
            let options = QueryOptions {
                level,
                ..QueryOptions::linearizable()
            };
            let (began, query) = (Instant::now(), Request::query("SELECT count(*) FROM t"));
            let response = Box::pin(node.query(query, options)).await.unwrap();
            assert!(matches!(response.reply.outcomes[..], [Outcome::Rows(_)]));
            (reads, slowest) = (reads + 1, slowest.max(began.elapsed()));
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (reads, slowest)
}

async fn run_write_load() {
    let mut world = World::new(21);
    (world.cost, world.queue_requests_max) = (cost, 40);
    let nodes: Vec<_> = world.ready().await.into_iter().map(Arc::new).collect();
    let create = Request::execute("CREATE TABLE t (id INTEGER)");
    Box::pin(nodes[0].execute(create)).await.unwrap();
    let (before, responses) = (terms(&nodes), Arc::<Mutex<Responses>>::default());
    let finished = Arc::new(AtomicBool::new(false));
    let at = |number: usize| nodes[number % nodes.len()].clone();
    let readers: Vec<_> = (0..3)
        .map(|number| tokio::spawn(reader(at(number), finished.clone())))
        .collect();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| tokio::spawn(client(at(number), number, responses.clone())))
        .collect();
    for client in clients {
        client.await.unwrap();
    }
    finished.store(true, Ordering::Release);
    for reader in readers {
        let (reads, slowest) = reader.await.unwrap();
        assert!(reads > 20, "too few reads to be meaningful: {reads}");
        assert!(slowest < READ_MAX, "a read took {slowest:?}");
    }
    assert_eq!(terms(&nodes), before, "unexpected election");
    let responses = std::mem::take(&mut *responses.lock().unwrap());
    assert!(responses.acknowledged.len() > 20 && responses.rejected.len() > 20);
    for node in &nodes {
        let found = rows(node, "SELECT id FROM t", ReadLevel::Linearizable)
            .await
            .unwrap();
        assert_eq!(
            found.len(),
            responses.acknowledged.len(),
            "expected exactly one row per acknowledged write"
        );
        let expected = |id: &usize| vec![Value::Integer(i64::try_from(*id).unwrap())];
        let found: BTreeSet<String> = found.iter().map(|row| format!("{row:?}")).collect();
        let acknowledged = responses
            .acknowledged
            .iter()
            .map(|id| format!("{:?}", expected(id)));
        assert_eq!(found, acknowledged.collect());
    }
}

fn slow_syncs_do_not_block_reads_or_heartbeats() {
    simulated(run_write_load);
}

test_in_both_modes!(slow_syncs_do_not_block_reads_or_heartbeats,);
