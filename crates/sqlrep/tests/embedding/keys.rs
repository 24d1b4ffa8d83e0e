//! The application's idempotency keys.

use crate::{INCREMENT, MODES, Single, assert_fails, single, sum};
use sqlrep::{Error, Node};

const ADD: &str = "UPDATE t SET n = n + ?";

#[tokio::test]
async fn a_repetition_returns_the_first_result_on_any_node_and_after_a_restart() {
    for mode in MODES {
        let Single { db, node, data } = single(|builder| builder.mode(mode)).await;
        assert_eq!(db.execute_once("add", ADD, [5]).await, Ok(1));
        let duplicate = "INSERT INTO t VALUES (5)";
        assert_fails!(
            db.execute_once("fails", duplicate, ()).await,
            Error::Sql { .. }
        );
        db.execute(INCREMENT, ()).await.unwrap();
        node.shutdown().await.unwrap();

        let leader = Node::builder(data.path()).start().await.unwrap();
        let other = tempfile::tempdir().unwrap();
        let follower = Node::builder(other.path()).mode(mode);
        let follower = follower
            .join([leader.raft_address()])
            .start()
            .await
            .unwrap();
        for db in [follower.database(), leader.database()] {
            assert_eq!(db.execute_once("add", ADD, [5]).await, Ok(1));
            assert_fails!(
                db.execute_once("fails", duplicate, ()).await,
                Error::Sql { .. }
            );
            assert_fails!(db.execute_once("add", ADD, [6]).await, Error::Rejected(_));
            assert_eq!(sum(&db).await, 6);
        }
    }
}

#[tokio::test]
async fn what_a_key_cannot_protect_is_not_executed() {
    let Single {
        db, node: _node, ..
    } = &single(|builder| builder).await;
    for (key, sql) in [
        ("", INCREMENT),
        ("a", "UPDATE t SET n = 1 RETURNING n"),
        ("a", "DROP TABLE t"),
        ("a", "DELETE FROM t; DELETE FROM t"),
    ] {
        assert_fails!(db.execute_once(key, sql, ()).await, Error::Misuse(_));
    }
    assert_eq!(sum(db).await, 0);
}
