//! Waiting for the writer: busy timeouts, the settings `writers_wait` and `pipelined_transactions`,
//! and what a transaction may see before its commit.

use super::mode::{test_in_both_modes, test_in_mode};
use super::sessions::{
    assert_same_state, commit, integers, leader, metric, query_integer, request_of, rollback, run,
    start_with_rows,
};
use super::world::{LIMIT, World, simulated, write};
use sqlrep_core::{ReadLevel, Retry, WriteError};
use sqlrep_node::Node;
use sqlrep_service::{
    CommitKind, Database, OpenOptions, RunOptions, SessionError, SessionId, SessionKind,
    SessionOptions, WriteOptions, WriterWait,
};
use sqlrep_sql::Begin;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const INSERT: &str = "INSERT INTO t (x) VALUES (1)";
const COUNT: &str = "SELECT count(*) FROM t";

/// Returns the options that drivers use.
fn options(begin: Begin) -> SessionOptions {
    SessionOptions {
        level: ReadLevel::Weak,
        idle_max: LIMIT,
        total_max: LIMIT,
        ..SessionOptions::new(begin)
    }
}

async fn lock(database: &dyn Database, busy_max: Duration) -> Result<SessionId, SessionError> {
    let wait = WriterWait::new(busy_max, "the test");
    database
        .open(OpenOptions::new(
            options(Begin::Immediate),
            SessionKind::Writer(wait),
        ))
        .await
}

async fn start_with(seed: u64, setting: &str, value: bool) -> (World, Vec<Node>) {
    let mut world = World::new(seed);
    let setting = (setting.to_owned(), value.to_string());
    world.cluster_settings.extend([setting]);
    let nodes = start_with_rows(&mut world).await;
    (world, nodes)
}

/// Runs 10 transactions on each of 10 clients. Each starts with an INSERT, so any two of them would
/// conflict on the rowid if they were optimistic.
async fn assert_concurrent_writers_succeed(nodes: &[Node]) {
    let client = |number: usize| {
        let database = nodes[number % nodes.len()].database();
        tokio::spawn(async move {
            for _ in 0..10 {
                let session = match number % 2 {
                    0 => lock(&*database, LIMIT).await,
                    _ => database.open(options(Begin::Deferred).into()).await,
                };
                let session = session.unwrap();
                for sql in [INSERT, "UPDATE t SET x = x + 1 WHERE id = 1"] {
                    database
                        .run(session, request_of(&[sql]), RunOptions::default())
                        .await
                        .unwrap();
                }
                assert!(
                    database
                        .commit(session, CommitKind::Once.into())
                        .await
                        .unwrap()
                        .wrote
                );
            }
        })
    };
    for client in Vec::from_iter((0..10).map(client)) {
        client.await.unwrap();
    }
    assert_eq!(query_integer(&nodes[0], COUNT).await, 102);
    let counter = "SELECT x FROM t WHERE id = 1";
    assert_eq!(query_integer(&nodes[1], counter).await, 110);
    assert_same_state(nodes).await;
}

fn transactions_that_begin_by_writing_never_conflict() {
    simulated(async || {
        let nodes = start_with_rows(&mut World::new(71)).await;
        assert_concurrent_writers_succeed(&nodes).await;
    });
}

fn pipelined_transactions_are_serializable() {
    simulated(async || {
        let (_world, nodes) = start_with(72, "pipelined_transactions", true).await;
        let entries = || metric(&nodes[leader(&nodes)], "proposed_entries_total");
        let before = entries();
        assert_concurrent_writers_succeed(&nodes).await;
        let entries = entries() - before;
        assert!(entries < 60.0, "100 commits should share {entries} entries");
    });
}

/// A commit that waits for the next transaction is proposed even if that transaction stays open,
/// and it doesn't depend on how that transaction ends.
fn pipelined_commit_does_not_wait_for_an_idle_transaction() {
    simulated(async || {
        let (_world, nodes) = start_with(81, "pipelined_transactions", true).await;
        let (node, database) = (&nodes[0], nodes[0].database());
        for (commits, rows) in [(false, 3), (true, 5)] {
            let first = lock(&*database, SECOND).await.unwrap();
            run(node, first, &[INSERT]).await.unwrap();
            let second = async {
                let second = lock(&*database, LIMIT).await.unwrap();
                run(node, second, &[INSERT]).await.unwrap();
                second
            };
            let first = async {
                sleep(SECOND).await;
                let since = Instant::now();
                commit(node, first).await.unwrap();
                assert!(since.elapsed() < SECOND);
            };
            let (second, ()) = tokio::join!(second, first);
            match commits {
                true => drop(commit(node, second).await.unwrap()),
                false => rollback(node, second).await.unwrap(),
            }
            assert_eq!(query_integer(node, COUNT).await, rows);
        }
        assert_same_state(&nodes).await;
    });
}

fn inline_statements_have_the_same_results() {
    sqlrep_node::mark_client_thread();
    transactions_that_begin_by_writing_never_conflict();
    transaction_never_sees_a_commit_that_is_lost();
    pipelined_transactions_are_serializable();
}

/// The busy timeout applies to transactions, standalone writes and optimistic commits, on every
/// node. It may be longer than the default wait, and zero succeeds if the writer is free.
fn busy_timeout_sets_the_wait() {
    simulated(async || {
        let nodes = start_with_rows(&mut World::new(73)).await;
        let assert_busy = |error: SessionError, since: Instant, seconds: u32| {
            let is_busy = matches!(error, SessionError::Write(WriteError::Expired { .. }));
            let waited = since.elapsed();
            assert!(is_busy && waited.as_secs() == u64::from(seconds), "{error}");
        };
        for (node, seconds) in nodes.iter().zip([0, 2, 15]) {
            let database = node.database();
            let pragma = format!("PRAGMA busy_timeout={}", seconds * 1000);
            let holder = lock(&*database, Duration::ZERO).await.unwrap();

            let since = Instant::now();
            let busy = lock(&*database, seconds * SECOND).await;
            assert_busy(busy.unwrap_err(), since, seconds);

            let since = Instant::now();
            let busy = database.execute(request_of(&[&pragma, INSERT]), WriteOptions::default());
            assert_busy(busy.await.unwrap_err().into(), since, seconds);

            let private = database
                .open(OpenOptions::new(
                    options(Begin::Deferred),
                    SessionKind::Optimistic,
                ))
                .await;
            let private = private.unwrap();
            run(node, private, &[&pragma, INSERT]).await.unwrap();
            let since = Instant::now();
            assert_busy(commit(node, private).await.unwrap_err(), since, seconds);

            rollback(node, holder).await.unwrap();
            let free = request_of(&["PRAGMA busy_timeout=0", INSERT]);
            database
                .execute(free, WriteOptions::default())
                .await
                .unwrap();
        }
        assert_eq!(query_integer(&nodes[0], COUNT).await, 5);
    });
}

fn leader_reports_who_holds_the_writer() {
    simulated(async || {
        let nodes = start_with_rows(&mut World::new(74)).await;
        let at = leader(&nodes);
        let (admin, follower) = (nodes[at].admin(), &nodes[(at + 1) % 3]);
        assert_eq!(admin.writer_holder(), None);
        let session = lock(&*follower.database(), SECOND).await.unwrap();
        let observe = async {
            sleep(3 * SECOND).await;
            let holder = admin.writer_holder().unwrap();
            assert_eq!(
                (&*holder.client, holder.held.as_secs(), holder.waiting),
                ("the test", 3, 1)
            );
            rollback(follower, session).await.unwrap();
        };
        tokio::join!(write(follower, INSERT.to_owned()), observe);
        assert_eq!(admin.writer_holder(), None);
    });
}

/// Rule 25: the entry of a commit confirms the leadership. A commit without an entry needs a round.
fn only_a_commit_without_an_entry_needs_a_confirmation_round() {
    simulated(async || {
        let nodes = start_with_rows(&mut World::new(75)).await;
        let node = &nodes[leader(&nodes)];
        for (sql, rounds) in [(INSERT, 0.0), (COUNT, 1.0)] {
            let before = metric(node, "read_index_rounds_total");
            let session = lock(&*node.database(), SECOND).await.unwrap();
            run(node, session, &[sql]).await.unwrap();
            commit(node, session).await.unwrap();
            assert_eq!(metric(node, "read_index_rounds_total") - before, rounds);
        }
    });
}

/// Rule 25: a leader that has been replaced without knowing it shows no stale rows, even to a
/// transaction that would end in a rollback.
fn replaced_leader_begins_no_transaction() {
    simulated(async || {
        let mut world = World::new(76);
        let nodes = start_with_rows(&mut world).await;
        let at = leader(&nodes);
        world.network.isolate(nodes[at].id());
        write(&nodes[(at + 1) % 3], INSERT.to_owned()).await;
        let rejected = lock(&*nodes[at].database(), SECOND).await.unwrap_err();
        assert_eq!(rejected.retry(), Retry::Safe, "{rejected}");
    });
}

/// Proposes a commit that never reaches a quorum, and runs a second transaction after it. Returns
/// the number of rows that the second transaction saw, if it got a result.
async fn count_after_a_lost_commit(world: &World, nodes: &[Node]) -> Option<i64> {
    let at = leader(nodes);
    let (node, database) = (&nodes[at], nodes[at].database());
    let first = lock(&*database, SECOND).await.unwrap();
    run(node, first, &[INSERT]).await.unwrap();
    world.network.isolate(node.id());
    let second = async {
        let second = lock(&*database, SECOND).await.unwrap();
        let seen = run(node, second, &[COUNT]).await.ok()?;
        assert!(commit(node, second).await.is_err());
        Some(integers(&seen)[0][0])
    };
    let depose = async {
        write(&nodes[(at + 1) % 3], "DELETE FROM t WHERE 0".to_owned()).await;
        world.network.heal();
    };
    let (first, seen, ()) = tokio::join!(commit(node, first), second, depose);
    assert!(first.is_err());
    assert_eq!(query_integer(node, COUNT).await, 2);
    seen
}

/// Rule 41: the next transaction gets the writer as soon as a commit is proposed, but gets no
/// result until that commit is decided.
fn transaction_never_sees_a_commit_that_is_lost() {
    simulated(async || {
        let mut world = World::new(77);
        let nodes = start_with_rows(&mut world).await;
        assert_eq!(count_after_a_lost_commit(&world, &nodes).await, None);
    });
}

fn pipelined_transaction_may_see_a_lost_commit_but_cannot_commit() {
    simulated(async || {
        let (world, nodes) = start_with(78, "pipelined_transactions", true).await;
        assert_eq!(count_after_a_lost_commit(&world, &nodes).await, Some(3));
    });
}

fn transaction_that_reads_first_stays_optimistic() {
    simulated(async || {
        let nodes = start_with_rows(&mut World::new(79)).await;
        let session = nodes[0]
            .database()
            .open(options(Begin::Deferred).into())
            .await;
        let session = session.unwrap();
        for sql in [COUNT, INSERT] {
            run(&nodes[0], session, &[sql]).await.unwrap();
        }
        write(&nodes[1], INSERT.to_owned()).await;
        let conflict = commit(&nodes[0], session).await.unwrap_err();
        assert_eq!(conflict, WriteError::Conflict.into());
    });
}

fn writers_are_optimistic_unless_they_are_set_to_wait() {
    simulated(async || {
        let (_world, nodes) = start_with(80, "writers_wait", false).await;
        let mut sessions = Vec::new();
        for node in &nodes[..2] {
            let session = lock(&*node.database(), Duration::ZERO).await.unwrap();
            assert_eq!(session.owner(), node.id());
            run(node, session, &[INSERT]).await.unwrap();
            sessions.push(session);
        }
        commit(&nodes[0], sessions[0]).await.unwrap();
        let conflict = commit(&nodes[1], sessions[1]).await.unwrap_err();
        assert_eq!(conflict, WriteError::Conflict.into());
    });
}

test_in_both_modes!(
    transactions_that_begin_by_writing_never_conflict,
    busy_timeout_sets_the_wait,
    leader_reports_who_holds_the_writer,
    only_a_commit_without_an_entry_needs_a_confirmation_round,
    replaced_leader_begins_no_transaction,
    transaction_never_sees_a_commit_that_is_lost,
);

test_in_mode!(
    pipelined, Page:
    pipelined_transactions_are_serializable,
    pipelined_commit_does_not_wait_for_an_idle_transaction,
    inline_statements_have_the_same_results,
    pipelined_transaction_may_see_a_lost_commit_but_cannot_commit,
);

test_in_mode!(
    replayed, Statement:
    transaction_that_reads_first_stays_optimistic,
    writers_are_optimistic_unless_they_are_set_to_wait,
);
