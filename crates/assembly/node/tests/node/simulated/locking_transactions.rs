//! Locking transactions. One transaction at a time holds the write lock, and other writers wait in
//! a queue.

use super::mode::{test_in_both_modes, test_in_mode};
use super::sessions::{
    assert_same_state, commit, integers, leader, open, query_integer, request_of, rollback, run,
    start_with_rows,
};
use super::world::{LIMIT, World, rows, simulated, write};
use sqlrep_core::{ReadLevel, WriteError};
use sqlrep_disk::Loss;
use sqlrep_node::Node;
use sqlrep_service::{
    CommitOptions, Database, End, RunOptions, SessionError, SessionId, SessionOptions,
    WRITER_WAIT_MAX,
};
use sqlrep_sql::{Begin, Request};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Time that is enough for a spawned request to enter the queue.
const ENQUEUE_DELAY: Duration = Duration::from_millis(100);

fn long_timeouts(begin: Begin) -> SessionOptions {
    SessionOptions {
        idle_max: LIMIT,
        total_max: LIMIT,
        ..SessionOptions::new(begin)
    }
}

async fn open_with_long_timeouts(node: &Node, begin: Begin) -> SessionId {
    node.database()
        .open(long_timeouts(begin).into())
        .await
        .unwrap()
}

/// Sends a write from a separate task, and gives it time to enter the queue.
async fn spawn_write(node: &Node, sql: &str) -> JoinHandle<Result<(), WriteError>> {
    let (database, request) = (node.database(), Request::execute(sql));
    let options = sqlrep_service::WriteOptions::default();
    let spawn_write =
        tokio::spawn(async move { database.execute(request, options).await.map(drop) });
    tokio::time::sleep(ENQUEUE_DELAY).await;
    spawn_write
}

async fn ids(node: &Node) -> Vec<i64> {
    let sql = "SELECT group_concat(id, ' ') FROM (SELECT id FROM t ORDER BY rowid)";
    let found = rows(node, sql, ReadLevel::Linearizable).await.unwrap();
    let sqlrep_sql::Value::Text(text) = &found[0][0] else {
        panic!("{found:?}");
    };
    text.split(' ').map(|id| id.parse().unwrap()).collect()
}

/// Rule 41: sessions and standalone writes share one queue and run in arrival order, whichever node
/// received them. Data that a session has read is unchanged at its COMMIT.
fn writers_run_in_arrival_order() {
    simulated(async || {
        let mut world = World::new(61);
        let nodes = start_with_rows(&mut world).await;
        let next = "INSERT INTO t SELECT max(id) + 1, sum(x) FROM t RETURNING id";
        let one = open_with_long_timeouts(&nodes[0], Begin::Immediate).await;
        let result = run(&nodes[0], one, &[next]).await.unwrap();
        assert_eq!(integers(&result), [[3]]);
        let first = spawn_write(&nodes[1], "UPDATE t SET x = x + 1 WHERE id = 3").await;
        let database: Arc<dyn Database> = nodes[2].database();
        let opening = tokio::spawn(async move {
            let opened = database.open(long_timeouts(Begin::Immediate).into()).await;
            opened.unwrap()
        });
        tokio::time::sleep(ENQUEUE_DELAY).await;
        let last = spawn_write(&nodes[0], "DELETE FROM t WHERE id = 4 AND x = 61").await;
        assert!(!first.is_finished() && !opening.is_finished() && !last.is_finished());
        assert_eq!(ids(&nodes[1]).await, [1, 2], "reads must not block");
        commit(&nodes[1], one).await.unwrap();
        first.await.unwrap().unwrap();
        let two = opening.await.unwrap();
        let result = run(&nodes[0], two, &[next]).await.unwrap();
        assert_eq!(integers(&result), [[4]]);
        assert!(!last.is_finished());
        commit(&nodes[0], two).await.unwrap();
        last.await.unwrap().unwrap();
        assert_eq!(ids(&nodes[2]).await, [1, 2, 3]);
        assert_same_state(&nodes).await;
    });
}

/// Rule 41: write skew is impossible, because the second session waits and then sees the changes of
/// the first.
fn transaction_sees_the_writes_of_the_previous_transaction() {
    simulated(async || {
        let mut world = World::new(62);
        let nodes = start_with_rows(&mut world).await;
        let sum = "SELECT sum(x) FROM t";
        let one = open(&nodes[0], Begin::Immediate).await;
        let database: Arc<dyn Database> = nodes[1].database();
        let other = tokio::spawn(async move {
            let two = database
                .open(long_timeouts(Begin::Immediate).into())
                .await
                .unwrap();
            let reply = database
                .run(two, request_of(&[sum]), RunOptions::default())
                .await
                .unwrap();
            database
                .commit(two, CommitOptions::default())
                .await
                .unwrap();
            integers(&reply)
        });
        run(&nodes[0], one, &[sum, "UPDATE t SET x = 0 WHERE id = 1"])
            .await
            .unwrap();
        commit(&nodes[0], one).await.unwrap();
        assert_eq!(other.await.unwrap(), [[20]]);
    });
}

/// Drivers enable foreign keys before every transaction, including transactions that only read.
fn foreign_keys_pragma_takes_no_write_lock_and_applies_to_later_writes() {
    simulated(async || {
        let mut world = World::new(66);
        let nodes = start_with_rows(&mut world).await;
        let child = "CREATE TABLE child (t REFERENCES t)";
        write(&nodes[0], child.to_owned()).await;
        let one = open_with_long_timeouts(&nodes[0], Begin::Deferred).await;
        let on = "PRAGMA foreign_keys=ON";
        run(&nodes[0], one, &[on]).await.unwrap();
        let sum = run(&nodes[0], one, &["SELECT sum(x) FROM t"]).await;
        assert_eq!(integers(&sum.unwrap()), [[30]]);
        let began = tokio::time::Instant::now();
        let other = open(&nodes[0], Begin::Immediate).await;
        rollback(&nodes[0], other).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(1));
        let orphan = "INSERT INTO child VALUES (7)";
        let rejected = run(&nodes[0], one, &[orphan]).await.unwrap();
        assert!(
            matches!(&rejected.outcomes[..], [sqlrep_sql::Outcome::Failed(error)] if error.code == 787),
            "{rejected:?}"
        );
        commit(&nodes[0], one).await.unwrap();
    });
}

fn a_deferred_transaction_may_begin_with_a_temporary_table() {
    simulated(async || {
        let mut world = World::new(67);
        let nodes = start_with_rows(&mut world).await;
        let one = open(&nodes[0], Begin::Deferred).await;
        let made = "CREATE TEMP TABLE own AS SELECT id FROM t";
        let made = run(&nodes[0], one, &[made]).await.unwrap();
        let failed = |one: &sqlrep_sql::Outcome| matches!(one, sqlrep_sql::Outcome::Failed(_));
        assert!(!made.outcomes.iter().any(failed), "{made:?}");
        let count = run(&nodes[0], one, &["SELECT count(*) FROM own"]).await;
        assert_eq!(integers(&count.unwrap()), [[2]]);
        commit(&nodes[0], one).await.unwrap();
    });
}

/// Rule 41: an idle client blocks other writers only until its idle timeout. A client that drops
/// its session releases the write lock immediately.
fn queue_advances_when_a_session_times_out_or_is_dropped() {
    simulated(async || {
        let mut world = World::new(63);
        let nodes = start_with_rows(&mut world).await;
        let session = open(&nodes[1], Begin::Immediate).await;
        run(&nodes[1], session, &["DELETE FROM t"]).await.unwrap();
        let queued = spawn_write(&nodes[2], "INSERT INTO t VALUES (3, 30)").await;
        let began = tokio::time::Instant::now();
        queued.await.unwrap().unwrap();
        let idle = began.elapsed();
        let idle_max = SessionOptions::new(Begin::Immediate).idle_max;
        assert!(idle <= idle_max && idle > idle_max / 2, "{idle:?}");
        let ended = commit(&nodes[0], session).await.unwrap_err();
        assert_eq!(ended, SessionError::Ended(End::Idle));
        for node in &nodes {
            let mut dropped = node.begin(long_timeouts(Begin::Immediate)).await.unwrap();
            dropped.run(request_of(&["DELETE FROM t"])).await.unwrap();
            drop(dropped);
            let began = tokio::time::Instant::now();
            write(node, "UPDATE t SET x = 1 WHERE id = 1".to_owned()).await;
            assert!(began.elapsed() < Duration::from_secs(1));
        }
        assert_eq!(ids(&nodes[0]).await, [1, 2, 3]);
        assert_same_state(&nodes).await;
    });
}

/// Rule 41: a follower's clients that disconnect while queued, or just as they are granted the
/// write lock, block no other writer.
///
/// Cancellations reach the leader only every half second, so the leader may open a session for a
/// client that is already gone. Unless that session is rolled back, it holds the write lock until
/// its idle timeout.
fn session_opened_for_a_disconnected_client_is_rolled_back() {
    simulated(async || {
        let mut world = World::new(66);
        let nodes = start_with_rows(&mut world).await;
        let leader = leader(&nodes);
        let follower = &nodes[(leader + 1) % 3];
        let held = open_with_long_timeouts(&nodes[leader], Begin::Immediate).await;
        let open = |_| {
            let database: Arc<dyn Database> = follower.database();
            tokio::spawn(async move { database.open(long_timeouts(Begin::Immediate).into()).await })
        };
        let opening: Vec<_> = (0..3).map(open).collect();
        tokio::time::sleep(ENQUEUE_DELAY).await;
        for client in opening {
            assert!(!client.is_finished(), "the client should still be queued");
            client.abort();
        }
        rollback(&nodes[leader], held).await.unwrap();
        let began = tokio::time::Instant::now();
        let insert = "INSERT INTO t VALUES (3, 30)".to_owned();
        write(&nodes[leader], insert).await;
        assert!(began.elapsed() < Duration::from_secs(1));
        assert_eq!(ids(&nodes[leader]).await, [1, 2, 3]);
    });
}

/// Rule 41: a deferred session reads one version of the database. It can start writing only if that
/// version is still the newest. Otherwise it can continue to read.
fn reader_can_start_writing_only_on_the_newest_version() {
    simulated(async || {
        let mut world = World::new(64);
        let nodes = start_with_rows(&mut world).await;
        let (count, insert) = ("SELECT count(*) FROM t", "INSERT INTO t (x) VALUES (1)");
        for node in &nodes {
            let before = query_integer(node, count).await;
            let session = open(node, Begin::Deferred).await;
            run(node, session, &[count]).await.unwrap();
            write(node, insert.to_owned()).await;
            let rejected = run(node, session, &[insert]).await.unwrap_err();
            assert_eq!(rejected, SessionError::Outdated);
            let result = run(node, session, &[count]).await.unwrap();
            assert_eq!(
                integers(&result),
                [[before]],
                "the session should still read its original version"
            );
            assert!(!commit(node, session).await.unwrap().wrote);

            let session = open(node, Begin::Deferred).await;
            run(node, session, &[count]).await.unwrap();
            let sql = [
                "SAVEPOINT a",
                insert,
                "ROLLBACK TO a",
                "RELEASE a",
                insert,
                count,
            ];
            let reply = run(node, session, &sql).await.unwrap();
            let result = reply.outcomes.last().cloned().into_iter().collect();
            let result = integers(&sqlrep_sql::Reply { outcomes: result });
            assert_eq!(result, [[before + 2]]);
            assert!(commit(node, session).await.unwrap().wrote);
        }
        assert_same_state(&nodes).await;
    });
}

/// Rule 41: a client that times out waiting for the write lock gets an error, and no transaction is
/// started. A deferred session that times out stays open as a reader.
fn wait_for_the_write_lock_times_out() {
    simulated(async || {
        let mut world = World::new(65);
        let nodes = start_with_rows(&mut world).await;
        let deferred = open_with_long_timeouts(&nodes[0], Begin::Deferred).await;
        let holder = open_with_long_timeouts(&nodes[1], Begin::Immediate).await;
        let assert_expired = |error: &SessionError| {
            let is_expired = matches!(error, SessionError::Write(WriteError::Expired { waited }) if *waited == WRITER_WAIT_MAX);
            assert!(is_expired, "{error}");
        };
        for node in &nodes {
            let rejected = node
                .database()
                .open(long_timeouts(Begin::Immediate).into())
                .await;
            assert_expired(&rejected.unwrap_err());
        }
        let insert = "INSERT INTO t VALUES (3, 3)";
        assert_expired(&run(&nodes[2], deferred, &[insert]).await.unwrap_err());
        rollback(&nodes[0], holder).await.unwrap();
        run(&nodes[2], deferred, &[insert]).await.unwrap();
        commit(&nodes[2], deferred).await.unwrap();
        assert_eq!(ids(&nodes[1]).await, [1, 2, 3]);
    });
}

/// Rule 41: a leadership transfer doesn't wait for sessions. It ends every session that holds the
/// write lock or could acquire it, and discards their changes.
fn leadership_transfer_ends_writable_sessions() {
    simulated(async || {
        let mut world = World::new(66);
        let nodes = start_with_rows(&mut world).await;
        let at = leader(&nodes);
        let holder = open_with_long_timeouts(&nodes[at], Begin::Immediate).await;
        let reader = open_with_long_timeouts(&nodes[(at + 1) % 3], Begin::Deferred).await;
        let read_only = open_with_long_timeouts(&nodes[at], Begin::Read).await;
        let delete = ["DELETE FROM t"];
        run(&nodes[0], holder, &delete).await.unwrap();
        run(&nodes[0], reader, &["SELECT 1"]).await.unwrap();
        let to = nodes[(at + 2) % 3].id();
        let moved = nodes[at].admin().step_down(Some(to), LIMIT).await;
        assert_eq!(moved, Ok(()));
        for (session, node) in [(holder, &nodes[0]), (reader, &nodes[1])] {
            let ended = run(node, session, &delete).await.unwrap_err();
            assert_eq!(ended, SessionError::Ended(End::LeaderChanged));
            let ended = commit(node, session).await.unwrap_err();
            assert_eq!(ended, SessionError::Ended(End::LeaderChanged));
            assert_eq!(rollback(node, session).await, Ok(()));
        }
        run(&nodes[at], read_only, &["SELECT 1"]).await.unwrap();
        let again = open(&nodes[at], Begin::Immediate).await;
        assert_eq!(again.owner(), to);
        assert_eq!(ids(&nodes[0]).await, [1, 2]);
    });
}

/// Rule 41: if the leader crashes with a session open, no node has the session's changes, and a
/// COMMIT of the session never reports success.
fn leader_crash_discards_an_open_session() {
    simulated(async || {
        let mut world = World::new(67);
        let mut nodes = start_with_rows(&mut world).await;
        let at = leader(&nodes);
        let session = open_with_long_timeouts(&nodes[at], Begin::Immediate).await;
        run(&nodes[at], session, &["DELETE FROM t"]).await.unwrap();
        drop(nodes.remove(at));
        world.power_loss(at, Loss::Everything);
        write(&nodes[0], "INSERT INTO t VALUES (3, 30)".to_owned()).await;
        let rejected = commit(&nodes[0], session).await.unwrap_err();
        assert!(
            matches!(rejected, SessionError::Unreachable(_)),
            "{rejected}"
        );
        nodes.insert(at, world.start_one(at).await.unwrap());
        for node in &nodes {
            Box::pin(node.ready(LIMIT)).await.unwrap();
        }
        let gone = commit(&nodes[(at + 1) % 3], session).await.unwrap_err();
        assert_eq!(gone, SessionError::NotFound);
        assert_eq!(ids(&nodes[0]).await, [1, 2, 3]);
        assert_same_state(&nodes).await;
    });
}

/// Rule 41: when a partitioned leader proposes a COMMIT that never reaches a majority, it reports
/// the outcome as unknown.
fn the_outcome_of_a_lost_commit_is_unknown() {
    simulated(async || {
        let mut world = World::new(68);
        let nodes = start_with_rows(&mut world).await;
        let at = leader(&nodes);
        let session = open_with_long_timeouts(&nodes[at], Begin::Immediate).await;
        run(&nodes[at], session, &["DELETE FROM t"]).await.unwrap();
        world.network.isolate(nodes[at].id());
        let lost = commit(&nodes[at], session).await.unwrap_err();
        let unknown = matches!(lost, SessionError::Write(WriteError::Unknown { .. }));
        assert!(unknown, "{lost}");
        let ended = run(&nodes[at], session, &["SELECT 1"]).await.unwrap_err();
        assert!(
            matches!(ended, SessionError::Ended(End::Unknown(_))),
            "{ended}"
        );
        world.network.heal();
        assert_eq!(ids(&nodes[at]).await, [1, 2]);
        assert_same_state(&nodes).await;
    });
}

/// Rule 25: a session that holds the write lock but changes nothing, or rolls back, leaves no trace
/// in the log or the database.
fn a_rollback_leaves_no_trace() {
    simulated(async || {
        let mut world = World::with_size(69, 1);
        let nodes = start_with_rows(&mut world).await;
        let node = &nodes[0];
        let before = (node.status().log.applied, node.status().sqlite.checksum);
        for end in ["ROLLBACK", "COMMIT"] {
            let session = open(node, Begin::Immediate).await;
            let generated = "INSERT INTO t VALUES (9, random())";
            let sql = match end {
                "ROLLBACK" => ["CREATE TABLE u (x)", "DELETE FROM t", generated],
                _ => ["SELECT 1", "SELECT * FROM t", "DELETE FROM t WHERE id > 99"],
            };
            run(node, session, &sql).await.unwrap();
            match end {
                "ROLLBACK" => rollback(node, session).await.unwrap(),
                _ => drop(commit(node, session).await.unwrap()),
            }
        }
        let after = (node.status().log.applied, node.status().sqlite.checksum);
        assert_eq!(after.1, before.1);
        write(node, "CREATE TABLE u (y)".to_owned()).await;
        let session = open(node, Begin::Immediate).await;
        let ended = run(node, session, &["INSERT OR ROLLBACK INTO t VALUES (1, 1)"]).await;
        assert!(
            ended.is_ok(),
            "the error should be a statement outcome: {ended:?}"
        );
        let ended = commit(node, session).await.unwrap_err();
        assert_eq!(ended, SessionError::Ended(End::Statement));
        write(node, "INSERT INTO u VALUES (1)".to_owned()).await;
        assert_eq!(ids(node).await, [1, 2]);
    });
}

/// Rule 36: a transaction that changes too many pages is rejected at COMMIT with an error that
/// names the setting. It has no effect, and the next writer proceeds.
fn transaction_over_the_page_limit_is_rejected() {
    simulated(async || {
        let mut world = World::with_size(70, 1);
        let limit = ("transaction_pages_max".to_owned(), "16".to_owned());
        world.cluster_settings.extend([limit]);
        let nodes = start_with_rows(&mut world).await;
        let node = &nodes[0];
        let session = open_with_long_timeouts(node, Begin::Immediate).await;
        let insert = "INSERT INTO t (x) VALUES (zeroblob(20000))";
        for _ in 0..10 {
            run(node, session, &[insert]).await.unwrap();
        }
        let rejected = commit(node, session).await.unwrap_err();
        assert!(
            rejected.to_string().contains("transaction_pages_max"),
            "{rejected}"
        );
        rollback(node, session).await.unwrap();
        write(node, "INSERT INTO t VALUES (3, 30)".to_owned()).await;
        assert_eq!(ids(node).await, [1, 2, 3]);
    });
}

test_in_both_modes!(
    writers_run_in_arrival_order,
    transaction_sees_the_writes_of_the_previous_transaction,
    foreign_keys_pragma_takes_no_write_lock_and_applies_to_later_writes,
    a_deferred_transaction_may_begin_with_a_temporary_table,
    queue_advances_when_a_session_times_out_or_is_dropped,
    session_opened_for_a_disconnected_client_is_rolled_back,
    wait_for_the_write_lock_times_out,
    leader_crash_discards_an_open_session,
    the_outcome_of_a_lost_commit_is_unknown,
    a_rollback_leaves_no_trace,
    transaction_over_the_page_limit_is_rejected,
);

// In statement mode, a deferred transaction that reads first is optimistic.
test_in_mode!(
    reads_first, Page:
    reader_can_start_writing_only_on_the_newest_version,
    leadership_transfer_ends_writable_sessions,
);
