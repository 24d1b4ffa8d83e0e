//! The size limit of a database, and the sessions of other databases.

use super::{Handle, assert_equal, catalog, fill, insert, open, start, sum, try_write, write};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::request_of;
use crate::simulated::world::{World, simulated};
use sqlrep_service::{CommitOptions, RunOptions, SessionError, SessionOptions};
use sqlrep_sql::Begin;

const GROW: &str = "INSERT INTO t VALUES (1000, randomblob(200000))";
const FULL: &str = "the size limit of this database is 400000 bytes";

async fn assert_full(database: &Handle) {
    let reply = format!("{:?}", try_write(database, GROW).await.unwrap().reply);
    assert!(
        reply.contains("code: 13") && reply.contains(FULL),
        "{reply}"
    );
}

fn a_database_cannot_grow_beyond_its_limit_but_can_reuse_its_space() {
    simulated(async || {
        let mut world = World::new(5);
        let mut nodes = start(&mut world, &["a", "other"]).await;
        let early = open(&nodes[1], "a").await;
        fill(&nodes[0], "a", 3).await;
        catalog(&nodes[0]).limit("a", 400_000).await.unwrap();
        catalog(&nodes[0]).fork("a", "fork").await.unwrap();
        assert_full(&early).await;
        for begin in [Begin::Immediate, Begin::Deferred] {
            let session = early.open(SessionOptions::new(begin).into()).await.unwrap();
            early
                .run(session, request_of(&[GROW]), RunOptions::default())
                .await
                .unwrap();
            let error = early
                .commit(session, CommitOptions::default())
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains(FULL), "{error}");
        }
        // Pages that are rolled back don't count, however many were spilled.
        let undone = "BEGIN; SAVEPOINT s; INSERT INTO t VALUES (1000, randomblob(40000000)); \
                      ROLLBACK TO s; RELEASE s; \
                      INSERT INTO t VALUES (1, randomblob(9000)); COMMIT";
        write(&nodes[0], "a", undone).await;
        fill(&nodes[0], "other", 9).await;
        drop((early, nodes));
        nodes = world.ready().await;
        assert_full(&open(&nodes[2], "fork").await).await;
        assert_eq!(sum(&nodes, "a").await, 4);
        catalog(&nodes[0]).limit("a", 1).await.unwrap();
        write(&nodes[0], "a", "DELETE FROM t").await;
        write(&nodes[0], "a", GROW).await;
        catalog(&nodes[0]).limit("a", 0).await.unwrap();
        fill(&nodes[0], "a", 9).await;
        assert_eq!(sum(&nodes, "a").await, 1009);
        assert_equal(&nodes).await;
    });
}

fn a_session_is_unknown_in_every_other_database() {
    simulated(async || {
        let nodes = start(&mut World::new(6), &["default", "a", "b"]).await;
        for (own, other) in [("a", "b"), ("a", "default"), ("default", "a")] {
            let database = open(&nodes[0], own).await;
            let session = database
                .open(SessionOptions::new(Begin::Immediate).into())
                .await
                .unwrap();
            for node in &nodes {
                let (other, write) = (open(node, other).await, request_of(&["DELETE FROM t"]));
                assert_eq!(
                    other
                        .run(session, write.clone(), RunOptions::default())
                        .await,
                    Err(SessionError::NotFound)
                );
                assert_eq!(
                    other.commit(session, CommitOptions::default()).await,
                    Err(SessionError::NotFound)
                );
                open(node, own)
                    .await
                    .run(session, write, RunOptions::default())
                    .await
                    .unwrap();
            }
            database
                .commit(session, CommitOptions::default())
                .await
                .unwrap();
            insert(&nodes[0], own, 1).await;
        }
    });
}

test_in_both_modes!(
    a_database_cannot_grow_beyond_its_limit_but_can_reuse_its_space,
    a_session_is_unknown_in_every_other_database
);
