//! Power loss on all nodes of an in-process cluster. Each run is determined by its seed.

use super::cluster::*;
use sqlrep_core::{IdempotencyKey, Route, Written};
use sqlrep_disk::Loss;
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_sql::{Request, SqlSettings, Value};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// A list of events with their simulated times.
struct Trace {
    since: Instant,
    lines: Vec<String>,
}

impl Trace {
    fn note(&mut self, what: impl std::fmt::Display) {
        let at = self.since.elapsed().as_millis();
        self.lines.push(format!("{at:>7} ms  {what}"));
    }
}

/// Runs rounds of concurrent writes and records each reply in the trace.
async fn load<L: Logs>(
    cluster: &Cluster<L>,
    trace: &mut Trace,
    random: &SimulatedEntropy,
    rounds: u64,
) {
    for round in 0..rounds {
        let leader = cluster.leader().await;
        let mut writes = JoinSet::new();
        for client in 0..1 + random.next() % 8 {
            let member = leader.member.clone();
            let sql = match random.next() % 4 {
                0 => "INSERT INTO t(b) VALUES (random())".to_owned(),
                1 => format!("INSERT INTO f VALUES ('round {round} ' || hex(randomblob(9)))"),
                2 => format!("DELETE FROM t WHERE a % 17 = {}", random.next() % 17),
                _ => format!(
                    "INSERT INTO t(b, c) VALUES ({round}, zeroblob({}))",
                    random.next() % 3000
                ),
            };
            writes.spawn(async move {
                (
                    client,
                    member
                        .write(Request::execute(sql), Route::Here, 5 * SECOND)
                        .await,
                )
            });
        }
        while let Some(done) = writes.join_next().await {
            let (client, response) = done.unwrap();
            let Written { reply, at, .. } = response.unwrap();
            trace.note(format!(
                "{round}.{client} {at} {:?}",
                super::fixture::without_timing(reply)
            ));
        }
        if random.next().is_multiple_of(20) {
            let node = &cluster.nodes[&(1 + random.next() % 3)];
            trace.note(format!(
                "node {} is durable at {}",
                node.id,
                node.checkpoint()
            ));
        }
    }
}

/// Cuts the power on all nodes at once, then restarts them.
async fn lose_power<L: Logs>(cluster: &mut Cluster<L>, random: &SimulatedEntropy) {
    let ids: Vec<u64> = cluster.nodes.keys().copied().collect();
    ids.iter().for_each(|id| {
        cluster
            .board
            .isolate(sqlrep_core::NodeId::new(*id).unwrap())
    });
    let mut disks = Vec::new();
    for id in &ids {
        let loss = match random.next() % 3 {
            0 => Loss::Everything,
            _ => Loss::Random {
                seed: random.next(),
            },
        };
        // From this point on, every disk call of the old process fails.
        disks.push((*id, cluster.nodes[id].disk.crash(loss)));
    }
    for id in ids {
        cluster.stop(id).await;
    }
    cluster.board.heal();
    for (id, disk) in disks {
        cluster.start(id, disk).await;
    }
}

/// Returns a request that inserts `n`, and its idempotency key.
fn keyed_insert(n: u64) -> (Request, Option<IdempotencyKey>) {
    let insert = Request::execute(format!("INSERT INTO acknowledged VALUES ({n})"));
    let key = IdempotencyKey::new(&format!("acknowledged {n}"));
    (insert, Some(key.unwrap()))
}

/// Retries every write with its key. Acknowledged writes must be recognized, and each row must
/// exist exactly once.
async fn retry_all<L: Logs>(cluster: &Cluster<L>, all: &[u64], acknowledged: &[u64]) {
    let leader = cluster.leader().await;
    for n in all {
        let (insert, key) = keyed_insert(*n);
        let written = leader.member.write_keyed(insert, key, Route::Here, SECOND);
        let replayed = written.await.unwrap().replayed;
        assert!(
            replayed || !acknowledged.contains(n),
            "the key of acknowledged write {n} was lost"
        );
    }
    cluster.await_agreement().await;
    let counts = "SELECT count(*) || ' of ' || count(DISTINCT n) FROM acknowledged";
    let expected = format!("{} of {}", all.len(), all.len());
    assert_eq!(cluster.value(counts), Value::Text(expected));
}

/// Cuts the power while writes are in flight. Returns the numbers of the acknowledged writes.
async fn lose_power_during_writes<L: Logs>(
    cluster: &mut Cluster<L>,
    random: &SimulatedEntropy,
    from: u64,
) -> Vec<u64> {
    let leader = cluster.leader().await;
    let mut writes = JoinSet::new();
    for n in from..from + 40 {
        let (member, pause) = (
            leader.member.clone(),
            Duration::from_millis(random.next() % 20),
        );
        writes.spawn(async move {
            tokio::time::sleep(pause).await;
            let (insert, key) = keyed_insert(n);
            let done = member.write_keyed(insert, key, Route::Here, SECOND).await;
            done.ok().map(|_| n)
        });
    }
    tokio::time::sleep(Duration::from_millis(8 + random.next() % 8)).await;
    lose_power(cluster, random).await;
    let mut acknowledged: Vec<u64> = writes.join_all().await.into_iter().flatten().collect();
    acknowledged.sort_unstable();
    acknowledged
}

/// The moment of the power loss.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PowerLossTiming {
    /// After all nodes have applied all entries.
    Pause,
    /// While writes are in flight.
    Load,
}

async fn run_scenario<L: Logs>(seed: u64, logs: L, when: PowerLossTiming) -> Vec<String> {
    let random = SimulatedEntropy::new(seed);
    let mut cluster = Cluster::form(3, seed, logs, SqlSettings::default()).await;
    cluster.board.set_latency(Duration::from_millis(2));
    let mut trace = Trace {
        since: Instant::now(),
        lines: Vec::new(),
    };
    let schema =
        "CREATE TABLE t(a INTEGER PRIMARY KEY AUTOINCREMENT, b, c DEFAULT CURRENT_TIMESTAMP);
                  CREATE VIRTUAL TABLE f USING fts5(x);
                  CREATE TABLE acknowledged(n)";
    super::fixture::assert_no_errors(&cluster.execute(schema).await);
    let (mut sent, mut all_acknowledged) = (Vec::new(), Vec::new());
    for blackout in 1..=3 {
        load(&cluster, &mut trace, &random, 25).await;
        let before = cluster.await_agreement().await;
        if when == PowerLossTiming::Pause {
            lose_power(&mut cluster, &random).await;
            cluster.leader().await;
            assert_eq!(
                cluster.await_agreement().await,
                before,
                "the database is unchanged by the power loss"
            );
        } else {
            let from = 1000 * blackout;
            let acknowledged = lose_power_during_writes(&mut cluster, &random, from).await;
            trace.note(format!("acknowledged: {acknowledged:?}"));
            cluster.leader().await;
            cluster.await_agreement().await;
            for n in &acknowledged {
                let found =
                    cluster.value(&format!("SELECT count(*) FROM acknowledged WHERE n = {n}"));
                assert_eq!(found, Value::Integer(1), "{n} was acknowledged");
            }
            assert!((1..40).contains(&acknowledged.len()), "{acknowledged:?}");
            sent.extend(from..from + 40);
            all_acknowledged.extend(acknowledged);
            retry_all(&cluster, &sent, &all_acknowledged).await;
        }
        let kept = cluster.value("SELECT group_concat(n) FROM acknowledged");
        trace.note(format!("kept {kept:?}"));
        let leader = cluster.leader().await.id;
        let sum = cluster.await_agreement().await;
        trace.note(format!(
            "blackout {blackout}: node {leader} leads, checksum {sum:016x}"
        ));
    }
    assert_eq!(
        cluster.value("PRAGMA integrity_check"),
        Value::Text("ok".to_owned())
    );
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    trace.lines
}

fn trace_of<L: Logs>(seed: u64, logs: L, when: PowerLossTiming) -> Vec<String> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(run_scenario(seed, logs, when))
}

fn assert_reproducible<L: Logs>(seed: u64, logs: impl Fn() -> L) {
    let (first, second) = (
        trace_of(seed, logs(), PowerLossTiming::Pause),
        trace_of(seed, logs(), PowerLossTiming::Pause),
    );
    assert!(first.len() > 200, "{} events", first.len());
    for (line, (one, other)) in first.iter().zip(&second).enumerate() {
        assert_eq!(one, other, "line {line} of seed {seed}");
    }
    assert_eq!(first.len(), second.len());
}

/// Repeated power losses on all nodes lose no data. The same seed produces the same trace to the
/// millisecond, with either kind of log.
#[test]
fn power_loss_loses_nothing_and_runs_are_reproducible() {
    (1..=3).for_each(|seed| assert_reproducible(seed, || DiskLogs));
    assert_reproducible(21, MemoryLogs::default);
}

/// Rules 5 and 28: after a power loss during writes, acknowledged writes are present, and each
/// other write is either present on all nodes or on none. When all writes are retried with their
/// keys, each row exists once, and every acknowledged write is recognized.
///
/// The seed alone does not determine which unacknowledged writes survive, because tokio wakes the
/// waiters of a watch channel in an unspecified order.
#[test]
fn power_loss_under_load_keeps_acknowledged_writes() {
    (3..=5).for_each(|seed| drop(trace_of(seed, DiskLogs, PowerLossTiming::Load)));
}
