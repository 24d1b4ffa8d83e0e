//! Interactive transactions on complete nodes, with simulated disks, network and time.

use super::mode::{mode, test_in_both_modes, test_in_mode};
use super::world::{LIMIT, World, rows, simulated, write};
use sqlrep_core::{ReadError, ReadLevel, WriteError};
use sqlrep_disk::Loss;
use sqlrep_node::{Mode, Node, SESSIONS_MAX};
use sqlrep_service::{
    CommitOptions, Committed, Database, End, Role, RunOptions, SessionError, SessionId,
    SessionOptions,
};
use sqlrep_sql::{Begin, Outcome, Reply, Request, Statement, Value};
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

pub(crate) type SessionResult<T> = Result<T, SessionError>;

pub(crate) fn request_of(texts: &[&str]) -> Request {
    Request {
        statements: texts.iter().map(|&sql| Statement::text(sql)).collect(),
        ..Request::default()
    }
}

pub(crate) async fn open(node: &Node, begin: Begin) -> SessionId {
    let opened = Box::pin(node.database().open(SessionOptions::new(begin).into())).await;
    opened.unwrap()
}

pub(crate) async fn run(node: &Node, session: SessionId, sql: &[&str]) -> SessionResult<Reply> {
    Box::pin(
        node.database()
            .run(session, request_of(sql), RunOptions::default()),
    )
    .await
}

pub(crate) async fn commit(node: &Node, session: SessionId) -> SessionResult<Committed> {
    Box::pin(node.database().commit(session, CommitOptions::default())).await
}

pub(crate) async fn rollback(node: &Node, session: SessionId) -> SessionResult<()> {
    Box::pin(node.database().rollback(session)).await
}

pub(crate) fn integers(reply: &Reply) -> Vec<Vec<i64>> {
    let [Outcome::Rows(rows)] = &reply.outcomes[..] else {
        panic!("{reply:?}");
    };
    let integer = |value: &Value| match value {
        Value::Integer(integer) => *integer,
        other => panic!("{other:?}"),
    };
    let row = |row: &Vec<Value>| row.iter().map(integer).collect();
    rows.values.iter().map(row).collect()
}

pub(crate) async fn query_integer(node: &Node, sql: &str) -> i64 {
    let found = rows(node, sql, ReadLevel::Linearizable).await.unwrap();
    match found[0][0] {
        Value::Integer(count) => count,
        ref other => panic!("{other:?}"),
    }
}

pub(crate) fn leader(nodes: &[Node]) -> usize {
    let leads = |node: &Node| node.status().role == Role::Leader;
    nodes
        .iter()
        .position(leads)
        .expect("the cluster should have a leader")
}

thread_local! {
    /// The setting `writers_wait` of the clusters that the current test starts.
    static WRITERS_WAIT: Cell<bool> = const { Cell::new(true) };
}

/// Returns whether a writable session is opened on the leader, where it may lock the writer.
fn sessions_lock() -> bool {
    mode() == Mode::Page || WRITERS_WAIT.get()
}

/// Returns the index of the node that owns a writable session opened through node `at`.
pub(crate) fn session_owner(nodes: &[Node], at: usize) -> usize {
    if sessions_lock() { leader(nodes) } else { at }
}

pub(crate) async fn start_with_rows(world: &mut World) -> Vec<Node> {
    if !WRITERS_WAIT.get() {
        let setting = ("writers_wait".to_owned(), "false".to_owned());
        world.cluster_settings.extend([setting]);
    }
    let nodes = world.ready().await;
    write(
        &nodes[0],
        "CREATE TABLE t (id INTEGER PRIMARY KEY, x)".to_owned(),
    )
    .await;
    write(
        &nodes[0],
        "INSERT INTO t VALUES (1, 10), (2, 20)".to_owned(),
    )
    .await;
    nodes
}

/// Asserts that all nodes have the same checksum at the same log index.
pub(crate) async fn assert_same_state(nodes: &[Node]) {
    let at = nodes[0].status().log.applied;
    for node in nodes {
        let count = rows(node, "SELECT count(*) FROM t", ReadLevel::Linearizable).await;
        assert!(count.is_some());
    }
    let states = nodes.iter().map(|node| {
        let status = node.status();
        (status.log.applied, status.sqlite.checksum)
    });
    let states: Vec<_> = states.collect();
    assert!(states.iter().all(|one| *one == states[0]), "{states:?}");
    assert!(states[0].0 >= at);
}

/// Rule 41: a session opened on any node can be used through every node, and commits as one
/// transaction. The committed rows contain the random values and timestamps that the session saw.
fn session_of_any_node_is_usable_through_every_node() {
    simulated(async || {
        let mut world = World::new(41);
        let nodes = start_with_rows(&mut world).await;
        for (at, owner) in nodes.iter().enumerate() {
            let session = open(owner, Begin::Deferred).await;
            let session_owner = &nodes[session_owner(&nodes, at)];
            assert_eq!(session.owner(), session_owner.id());
            let mut generated = Vec::new();
            for node in &nodes {
                let sql =
                    "INSERT INTO t (x) VALUES (random() % 1000 + unixepoch()) RETURNING id, x";
                let reply = run(node, session, &[sql]).await.unwrap();
                generated.extend(integers(&reply));
            }
            assert_eq!(
                query_integer(owner, "SELECT count(*) FROM t").await,
                2 + 3 * at as i64
            );
            let done = commit(&nodes[(at + 1) % 3], session).await.unwrap();
            assert!(done.wrote);
            assert_eq!(
                session_owner.status().log.applied.map(|id| id.index),
                Some(done.at)
            );
            for [id, x] in generated.iter().map(|row| [row[0], row[1]]) {
                let sql = format!("SELECT count(*) FROM t WHERE id = {id} AND x = {x}");
                assert_eq!(query_integer(owner, &sql).await, 1);
            }
            let again = commit(&nodes[at], session).await.unwrap_err();
            assert_eq!(again, SessionError::Ended(End::Committed(Some(done.at))));
        }
        assert_same_state(&nodes).await;
    });
}

fn rollback_savepoints_and_a_dropped_session() {
    simulated(async || {
        let mut world = World::with_size(44, 1);
        let nodes = start_with_rows(&mut world).await;
        let node = &nodes[0];
        let session = open(node, Begin::Deferred).await;
        run(node, session, &["DELETE FROM t"]).await.unwrap();
        assert_eq!(rollback(node, session).await, Ok(()));
        assert_eq!(
            rollback(node, session).await,
            Ok(()),
            "a repeated rollback should succeed"
        );
        let ended = run(node, session, &["DELETE FROM t"]).await.unwrap_err();
        assert_eq!(ended, SessionError::Ended(End::RolledBack));

        let session = open(node, Begin::Deferred).await;
        run(node, session, &["SAVEPOINT a", "DELETE FROM t"])
            .await
            .unwrap();
        let still_open = commit(node, session).await.unwrap_err();
        assert!(matches!(still_open, SessionError::Open(_)), "{still_open}");
        run(
            node,
            session,
            &["ROLLBACK TO a", "RELEASE a", "UPDATE t SET x = 5"],
        )
        .await
        .unwrap();
        commit(node, session).await.unwrap();
        assert_eq!(query_integer(node, "SELECT sum(x) FROM t").await, 10);

        let mut dropped = node
            .begin(SessionOptions::new(Begin::Immediate))
            .await
            .unwrap();
        dropped.run(request_of(&["DELETE FROM t"])).await.unwrap();
        drop(dropped);
        while metric(node, "sessions_open") > 0.0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(query_integer(node, "SELECT count(*) FROM t").await, 2);
        assert!(metric(node, "sessions_ended_rolled_back_total") > 1.5);
    });
}

pub(crate) fn metric(node: &Node, name: &str) -> f64 {
    node.status().metrics[name]
}

/// Rule 41: after the server rolls a session back, every statement sent to that session fails with
/// the reason for the rollback. None of them runs in autocommit mode.
fn timed_out_session_rejects_statements_instead_of_autocommitting() {
    simulated(async || {
        let mut world = World::new(45);
        let nodes = start_with_rows(&mut world).await;
        let node = &nodes[1];
        let mut options = SessionOptions::new(Begin::Immediate);
        options.idle_max = Duration::from_secs(2);
        options.total_max = Duration::from_secs(5);
        for (pause, expected) in [(2_100, End::Idle), (1_900, End::Total)] {
            let session = node.database().open(options.clone().into()).await.unwrap();
            let insert = "INSERT INTO t (x) VALUES (1)";
            run(node, session, &[insert]).await.unwrap();
            let end = loop {
                tokio::time::sleep(Duration::from_millis(pause)).await;
                match run(node, session, &[insert]).await {
                    Ok(_) => {}
                    Err(SessionError::Ended(end)) => break end,
                    Err(other) => panic!("{other}"),
                }
            };
            assert_eq!(end, expected);
            for through in &nodes {
                let late = run(through, session, &[insert]).await.unwrap_err();
                assert_eq!(late, SessionError::Ended(end.clone()));
                let late = commit(through, session).await.unwrap_err();
                assert_eq!(late, SessionError::Ended(end.clone()));
            }
            assert_eq!(rollback(node, session).await, Ok(()));
            assert_eq!(query_integer(node, "SELECT count(*) FROM t").await, 2);
        }
        // An ended session is forgotten after ten minutes.
        let session = open(node, Begin::Deferred).await;
        rollback(node, session).await.unwrap();
        tokio::time::sleep(Duration::from_secs(601)).await;
        let never = run(node, session, &["SELECT 1"]).await.unwrap_err();
        assert_eq!(never, SessionError::NotFound);
    });
}

/// Rule 41: on any node, a read-only session reads one version of the database, never waits for
/// writers, and can't write.
fn read_only_session_reads_one_version() {
    simulated(async || {
        let mut world = World::new(46);
        let nodes = start_with_rows(&mut world).await;
        for node in &nodes {
            let before = query_integer(node, "SELECT count(*) FROM t").await;
            let session = open(node, Begin::Read).await;
            write(&nodes[0], "INSERT INTO t (x) VALUES (1)".to_owned()).await;
            let rejected = run(node, session, &["SELECT 1", "DELETE FROM t"])
                .await
                .unwrap_err();
            assert_eq!(rejected, SessionError::ReadOnly);
            let reply = run(node, session, &["SELECT count(*) FROM t"])
                .await
                .unwrap();
            assert_eq!(integers(&reply), [[before]]);
            assert_eq!(
                query_integer(node, "SELECT count(*) FROM t").await,
                before + 1
            );
            assert!(!commit(node, session).await.unwrap().wrote);
        }
    });
}

/// Rule 41: the leader loses power at various points during a COMMIT. The reported outcome
/// (committed, rejected or unknown) is accurate, and the transaction is never applied twice.
fn leader_crash_during_commit_reports_an_accurate_outcome() {
    // A locking transaction exists only on the leader, and is lost if the leader dies before
    // it is replicated. The steps are longer so that some of the crashes come after the commit.
    let step = match sessions_lock() {
        false => Duration::from_micros(60),
        true => Duration::from_micros(500),
    };
    let mut outcomes = Vec::new();
    for round in 0..12_u32 {
        outcomes.push(simulated(async || {
            let mut world = World::new(480 + u64::from(round));
            let mut nodes = start_with_rows(&mut world).await;
            let at = leader(&nodes);
            let owner = if round % 2 == 0 { at } else { (at + 1) % 3 };
            let session = open(&nodes[owner], Begin::Deferred).await;
            let insert = "INSERT INTO t (x) VALUES (random()) RETURNING id";
            run(&nodes[owner], session, &[insert]).await.unwrap();
            let database: Arc<dyn Database> = nodes[owner].database();
            let committing =
                tokio::spawn(
                    async move { database.commit(session, CommitOptions::default()).await },
                );
            tokio::time::sleep(step * round).await;
            drop(nodes.remove(at));
            world.power_loss(at, Loss::Everything);
            let outcome = committing.await.unwrap();
            nodes.insert(at, world.start_one(at).await.unwrap());
            for node in &nodes {
                Box::pin(node.ready(LIMIT)).await.unwrap();
            }
            let found = query_integer(&nodes[at], "SELECT count(*) FROM t").await - 2;
            let label = match &outcome {
                Ok(done) => {
                    assert!(done.wrote && found == 1, "{done:?} {found}");
                    "committed"
                }
                Err(SessionError::Write(WriteError::Unknown { .. })) => {
                    assert!(found <= 1);
                    "unknown"
                }
                Err(error) => {
                    assert_eq!(found, 0, "{error}");
                    "rejected"
                }
            };
            assert_same_state(&nodes).await;
            label
        }));
    }
    outcomes.sort_unstable();
    outcomes.dedup();
    assert!(
        outcomes.contains(&"committed") && outcomes.len() > 1,
        "{outcomes:?}"
    );
}

fn number_of_open_sessions_is_limited() {
    simulated(async || {
        let mut world = World::with_size(49, 1);
        let nodes = start_with_rows(&mut world).await;
        let mut open = Vec::new();
        for number in 0..SESSIONS_MAX {
            // Only one session can hold the write lock.
            let second = match sessions_lock() {
                false => Begin::Immediate,
                true => Begin::Deferred,
            };
            let begin = [Begin::Deferred, second, Begin::Read][number % 3];
            open.push(self::open(&nodes[0], begin).await);
        }
        let begin = || nodes[0].database();
        let full = begin()
            .open(SessionOptions::new(Begin::Deferred).into())
            .await
            .unwrap_err();
        assert_eq!(
            full,
            SessionError::Full {
                limit: SESSIONS_MAX
            }
        );
        rollback(&nodes[0], open.pop().unwrap()).await.unwrap();
        assert!(
            begin()
                .open(SessionOptions::new(Begin::Deferred).into())
                .await
                .is_ok()
        );
        assert_eq!(metric(&nodes[0], "sessions_open"), SESSIONS_MAX as f64);
        // Idle sessions time out, which frees their slots.
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(metric(&nodes[0], "sessions_open"), 0.0);
    });
}

/// Rule 20: a stopping node rolls back its open sessions instead of waiting for them, and a write
/// that was queued after a session completes on another node.
fn stopping_node_rolls_back_its_sessions_and_reports_why() {
    simulated(async || {
        let mut world = World::new(50);
        let nodes = start_with_rows(&mut world).await;
        let session = open(&nodes[1], Begin::Immediate).await;
        let at = session_owner(&nodes, 1);
        let (stopping, other) = (&nodes[at], &nodes[(at + 1) % 3]);
        run(stopping, session, &["DELETE FROM t"]).await.unwrap();
        let queued_write = write(other, "INSERT INTO t VALUES (7, 7)".to_owned());
        let ((), ()) = tokio::join!(queued_write, Box::pin(stopping.retire()));
        let ended = run(stopping, session, &["DELETE FROM t"])
            .await
            .unwrap_err();
        assert_eq!(ended, SessionError::Ended(End::NodeStopped));
        let rejected = stopping
            .database()
            .open(SessionOptions::new(Begin::Read).into())
            .await;
        assert!(rejected.is_err());
        assert_eq!(query_integer(other, "SELECT count(*) FROM t").await, 3);
        let unknown_session = SessionId::new(other.id(), 1);
        assert_eq!(
            run(other, unknown_session, &["SELECT 1"]).await,
            Err(SessionError::NotFound)
        );
    });
}

/// Without a leader, a session whose read level requires a leader fails to open, while a session at
/// level `none` reads the local state.
fn read_level_determines_whether_a_session_needs_a_leader() {
    simulated(async || {
        let mut world = World::new(52);
        let mut nodes = start_with_rows(&mut world).await;
        let last = nodes.remove(2);
        drop(nodes);
        let mut options = SessionOptions::new(Begin::Read);
        options.bound.wait_max = Some(Duration::from_secs(3));
        let rejected = last
            .database()
            .open(options.clone().into())
            .await
            .unwrap_err();
        let is_read_error = matches!(
            rejected,
            SessionError::Read(ReadError::NotLeader { .. } | ReadError::Timeout { .. })
        );
        assert!(is_read_error, "{rejected}");
        options.level = ReadLevel::None;
        let session = last.database().open(options.into()).await.unwrap();
        let reply = run(&last, session, &["SELECT count(*) FROM t"])
            .await
            .unwrap();
        assert_eq!(integers(&reply), [[2]]);
    });
}

test_in_both_modes!(
    session_of_any_node_is_usable_through_every_node,
    rollback_savepoints_and_a_dropped_session,
    timed_out_session_rejects_statements_instead_of_autocommitting,
    read_only_session_reads_one_version,
    leader_crash_during_commit_reports_an_accurate_outcome,
    number_of_open_sessions_is_limited,
    stopping_node_rolls_back_its_sessions_and_reports_why,
    read_level_determines_whether_a_session_needs_a_leader,
);

/// In a cluster that an earlier release formed, all sessions in statement mode are optimistic.
fn sessions_work_without_waiting_writers() {
    WRITERS_WAIT.set(false);
    session_of_any_node_is_usable_through_every_node();
    rollback_savepoints_and_a_dropped_session();
    timed_out_session_rejects_statements_instead_of_autocommitting();
    leader_crash_during_commit_reports_an_accurate_outcome();
    number_of_open_sessions_is_limited();
    stopping_node_rolls_back_its_sessions_and_reports_why();
}

test_in_mode!(upgraded, Statement: sessions_work_without_waiting_writers);
