//! Optimistic transactions, which block no other writer and whose COMMIT can fail with a conflict.
//! All write transactions in statement mode are optimistic.

use super::mode::test_in_both_modes;
use super::sessions::{
    assert_same_state, commit, leader, query_integer, rollback, run, start_with_rows,
};
use super::world::{LIMIT, World, simulated, write};
use sqlrep_core::WriteError;
use sqlrep_node::Node;
use sqlrep_service::{
    CommitKind, CommitName, End, FoundCommit, OpenOptions, SessionError, SessionId, SessionKind,
    SessionOptions,
};
use sqlrep_sql::{Begin, Outcome, Value};

async fn open(node: &Node, begin: Begin) -> SessionId {
    let opened = node
        .database()
        .open(OpenOptions::new(
            SessionOptions::new(begin),
            SessionKind::Optimistic,
        ))
        .await;
    opened.unwrap()
}

/// Rule 41: if a result that the transaction read has changed, its COMMIT fails with a conflict on
/// every node and has no effect. A retry of the transaction succeeds.
fn a_concurrent_write_and_a_phantom_are_conflicts() {
    simulated(async || {
        let mut world = World::new(42);
        let nodes = start_with_rows(&mut world).await;
        for (read, concurrent) in [
            (
                "SELECT x FROM t WHERE id = 1",
                "UPDATE t SET x = x + 1 WHERE id = 1",
            ),
            (
                "SELECT count(*) FROM t WHERE x > 5",
                "INSERT INTO t (x) VALUES (6)",
            ),
        ] {
            let session = open(&nodes[1], Begin::Immediate).await;
            let written = [read, "INSERT INTO t VALUES (99, 0)"];
            run(&nodes[1], session, &written).await.unwrap();
            write(&nodes[2], concurrent.to_owned()).await;
            let rejected = commit(&nodes[1], session).await.unwrap_err();
            assert_eq!(rejected, SessionError::Write(WriteError::Conflict));
            let ended = run(&nodes[1], session, &["SELECT 1"]).await.unwrap_err();
            assert_eq!(
                ended,
                SessionError::Ended(End::Rejected(WriteError::Conflict))
            );
            assert_eq!(rollback(&nodes[1], session).await, Ok(()));
            assert_eq!(
                query_integer(&nodes[0], "SELECT count(*) FROM t WHERE id = 99").await,
                0
            );
        }
        let session = open(&nodes[1], Begin::Immediate).await;
        let written = ["SELECT x FROM t", "INSERT INTO t VALUES (99, 0)"];
        run(&nodes[1], session, &written).await.unwrap();
        assert!(commit(&nodes[1], session).await.unwrap().wrote);
        assert_same_state(&nodes).await;
    });
}

/// Of two sessions that each read what the other writes (write skew), only one commits.
fn write_skew_is_prevented() {
    simulated(async || {
        let mut world = World::new(43);
        let nodes = start_with_rows(&mut world).await;
        let one = open(&nodes[0], Begin::Deferred).await;
        let two = open(&nodes[1], Begin::Deferred).await;
        let sum = "SELECT sum(x) FROM t";
        run(&nodes[0], one, &[sum, "UPDATE t SET x = 0 WHERE id = 1"])
            .await
            .unwrap();
        run(&nodes[1], two, &[sum, "UPDATE t SET x = 0 WHERE id = 2"])
            .await
            .unwrap();
        assert!(commit(&nodes[0], one).await.is_ok());
        let rejected = commit(&nodes[1], two).await.unwrap_err();
        assert_eq!(rejected, SessionError::Write(WriteError::Conflict));
        assert_eq!(query_integer(&nodes[2], sum).await, 20);
    });
}

/// Rule 41: other clients can write while transactions are open. Each transaction's changes are
/// applied on top of those writes at COMMIT, with the random values that it originally generated.
fn open_transactions_do_not_block_writers() {
    simulated(async || {
        let mut world = World::new(45);
        let nodes = start_with_rows(&mut world).await;
        let add = "UPDATE t SET x = x + 1 WHERE id = 1";
        let mut sessions = Vec::new();
        for node in &nodes {
            let session = open(node, Begin::Immediate).await;
            assert_eq!(session.owner(), node.id());
            let generated = "INSERT INTO t (id, x) VALUES (abs(random()), 1000) RETURNING id";
            let reply = run(node, session, &[add, generated]).await.unwrap();
            let [_, Outcome::Rows(rows)] = &reply.outcomes[..] else {
                panic!("{reply:?}");
            };
            sessions.push((session, rows.values[0][0].clone()));
        }
        let began = tokio::time::Instant::now();
        write(&nodes[0], add.to_owned()).await;
        assert!(began.elapsed() < LIMIT / 10, "{:?}", began.elapsed());
        for (node, (session, id)) in nodes.iter().zip(sessions) {
            assert!(commit(node, session).await.unwrap().wrote);
            let Value::Integer(id) = id else {
                panic!("{id:?}");
            };
            let generated = format!("SELECT count(*) FROM t WHERE id = {id}");
            assert_eq!(query_integer(node, &generated).await, 1);
        }
        let sum = "SELECT x FROM t WHERE id = 1";
        assert_eq!(query_integer(&nodes[2], sum).await, 14);
        assert_same_state(&nodes).await;
    });
}

/// Rule 41: a session survives both a leadership transfer and a leader crash. The node that is the
/// leader at the time proposes its COMMIT.
fn session_survives_a_leader_change_before_commit() {
    simulated(async || {
        let mut world = World::new(47);
        let mut nodes = start_with_rows(&mut world).await;
        let first = leader(&nodes);
        let owner = (first + 1) % 3;
        let session = open(&nodes[owner], Begin::Immediate).await;
        run(&nodes[first], session, &["INSERT INTO t VALUES (3, 30)"])
            .await
            .unwrap();
        let next = nodes[(first + 2) % 3].id();
        let moved = nodes[first].admin().step_down(Some(next), LIMIT).await;
        assert_eq!(moved, Ok(()));
        run(&nodes[owner], session, &["INSERT INTO t VALUES (4, 40)"])
            .await
            .unwrap();
        assert!(commit(&nodes[owner], session).await.unwrap().wrote);

        let mut options = SessionOptions::new(Begin::Immediate);
        options.idle_max = LIMIT;
        let opened = nodes[owner]
            .database()
            .open(OpenOptions::new(options, SessionKind::Optimistic))
            .await;
        let session = opened.unwrap();
        run(&nodes[owner], session, &["INSERT INTO t VALUES (5, 50)"])
            .await
            .unwrap();
        drop(nodes.remove((first + 2) % 3));
        let owner = if (first + 2) % 3 < owner {
            owner - 1
        } else {
            owner
        };
        assert!(commit(&nodes[owner], session).await.unwrap().wrote);
        assert_eq!(
            query_integer(&nodes[owner], "SELECT sum(id) FROM t").await,
            15
        );
    });
}

/// A call that would exceed a transaction limit is rejected as a whole, and leaves the transaction
/// unchanged.
fn call_that_exceeds_a_transaction_limit_is_rejected() {
    simulated(async || {
        let mut world = World::with_size(51, 1);
        let limits = [("statements_max", 1_024), ("request_bytes_max", 8 << 20)];
        let limits = limits.map(|(name, value)| (name.to_owned(), value.to_string()));
        world.cluster_settings.extend(limits);
        let nodes = start_with_rows(&mut world).await;
        let session = open(&nodes[0], Begin::Deferred).await;
        let many = vec!["UPDATE t SET x = x + 1 WHERE id = 1"; 1_000];
        run(&nodes[0], session, &many).await.unwrap();
        let rejected = run(&nodes[0], session, &many[..25]).await.unwrap_err();
        assert!(
            matches!(rejected, SessionError::TooLong { limit: 1_024, .. }),
            "{rejected}"
        );
        let long = format!("SELECT '{}'", "x".repeat(9 << 20));
        let rejected = run(&nodes[0], session, &[&long]).await.unwrap_err();
        assert!(
            matches!(rejected, SessionError::TooLong { .. }),
            "{rejected}"
        );
        commit(&nodes[0], session).await.unwrap();
        assert_eq!(
            query_integer(&nodes[0], "SELECT x FROM t WHERE id = 1").await,
            1_010
        );
    });
}

/// The node reuses connections, but only the ID of a session gives access to its TEMP objects.
fn temp_objects_are_kept_for_one_session_that_names_their_creator() {
    simulated(async || {
        let mut world = World::with_size(52, 1);
        let nodes = start_with_rows(&mut world).await;
        let (node, database) = (&nodes[0], nodes[0].database());
        let resume = async |earlier| {
            let kind = SessionKind::Temporary(earlier);
            let options = OpenOptions::new(SessionOptions::new(Begin::Deferred), kind);
            database.open(options).await
        };
        let finds_table = async |session| {
            let reply = run(node, session, &["SELECT * FROM own"]).await.unwrap();
            matches!(reply.outcomes[..], [Outcome::Rows(_)])
        };
        let create = ["CREATE TEMP TABLE own AS SELECT 1"];
        let (kept, plain) = (
            resume(None).await.unwrap(),
            open(node, Begin::Deferred).await,
        );
        for session in [kept, plain] {
            run(node, session, &create).await.unwrap();
            commit(node, session).await.unwrap();
        }
        assert_eq!(resume(Some(plain)).await, Err(SessionError::NotFound));
        for other in [
            resume(None).await.unwrap(),
            open(node, Begin::Deferred).await,
        ] {
            assert!(!finds_table(other).await);
            commit(node, other).await.unwrap();
        }

        let next = resume(Some(kept)).await.unwrap();
        assert!(finds_table(next).await);
        commit(node, next).await.unwrap();
        assert_eq!(resume(Some(kept)).await, Err(SessionError::NotFound));

        // The replay would lack the TEMP table.
        let writer = resume(Some(next)).await.unwrap();
        run(node, writer, &["DELETE FROM t"]).await.unwrap();
        assert_eq!(commit(node, writer).await, Err(WriteError::Conflict.into()));
        assert_eq!(resume(Some(writer)).await, Err(SessionError::NotFound));
    });
}

/// A COMMIT that failed with a conflict is in the log under its key, just like a successful COMMIT.
fn a_conflict_is_not_reported_as_committed_after_the_session_is_lost() {
    simulated(async || {
        let mut world = World::new(46);
        let mut nodes = start_with_rows(&mut world).await;
        let session = open(&nodes[2], Begin::Immediate).await;
        let statements = ["SELECT x FROM t", "DELETE FROM t"];
        run(&nodes[2], session, &statements).await.unwrap();
        write(&nodes[0], "UPDATE t SET x = x + 1".to_owned()).await;
        let conflict = nodes[2]
            .database()
            .commit(session, CommitKind::Once.into())
            .await;
        assert_eq!(conflict, Err(WriteError::Conflict.into()));
        nodes.remove(2).stop().await;
        // If the connection to the stopped node is still closing, the call's outcome is unknown at
        // first, but it resolves to the same result.
        let repeated = nodes[0]
            .database()
            .commit(session, CommitKind::Once.into())
            .await;
        assert_eq!(
            repeated,
            Err(SessionError::Ended(End::Rejected(WriteError::Conflict)))
        );
    });
}

fn only_one_session_commits_under_a_name() {
    simulated(async || {
        let mut world = World::new(47);
        let nodes = start_with_rows(&mut world).await;
        let name = |attempt| CommitName { name: 7, attempt };
        let session = open(&nodes[0], Begin::Immediate).await;
        run(&nodes[0], session, &["SELECT x FROM t", "DELETE FROM t"])
            .await
            .unwrap();
        write(&nodes[0], "UPDATE t SET x = 0".to_owned()).await;
        let conflict = nodes[0]
            .database()
            .commit(session, CommitKind::Named(name(0)).into())
            .await;
        assert_eq!(conflict, Err(WriteError::Conflict.into()));
        let found = nodes[1].database().find_commit(7).await;
        assert_eq!(found, Ok(FoundCommit::Absent(name(1))));

        let mut results = Vec::new();
        for node in &nodes {
            let session = super::sessions::open(node, Begin::Immediate).await;
            run(node, session, &["UPDATE t SET x = x + 1"])
                .await
                .unwrap();
            results.push(
                node.database()
                    .commit(session, CommitKind::Named(name(1)).into())
                    .await,
            );
        }
        let at = results[0].as_ref().unwrap().at;
        let duplicate = Err(SessionError::Ended(End::Committed(Some(at))));
        assert_eq!(results[1..], [duplicate.clone(), duplicate]);
        let found = nodes[2].database().find_commit(7).await;
        assert_eq!(found, Ok(FoundCommit::Committed(at)));
        assert_eq!(query_integer(&nodes[0], "SELECT max(x) FROM t").await, 1);
    });
}

test_in_both_modes!(
    a_concurrent_write_and_a_phantom_are_conflicts,
    write_skew_is_prevented,
    open_transactions_do_not_block_writers,
    session_survives_a_leader_change_before_commit,
    call_that_exceeds_a_transaction_limit_is_rejected,
    a_conflict_is_not_reported_as_committed_after_the_session_is_lost,
    only_one_session_commits_under_a_name,
    temp_objects_are_kept_for_one_session_that_names_their_creator,
);
