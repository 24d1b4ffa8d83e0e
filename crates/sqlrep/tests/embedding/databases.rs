//! Several databases in one embedded node.

use super::{INCREMENT, MODES, SCHEMA, Single, assert_fails, read_and_increment, single, sum};
use sqlrep::{Error, Node};

#[tokio::test]
async fn databases_are_separate_and_a_handle_holds_no_resource() {
    for mode in MODES {
        let Single { db, node, data } =
            single(|builder| builder.mode(mode).cluster_setting("databases", true)).await;
        assert_fails!(node.open_database("a").await, Error::Rejected(_));
        let a = node.create_database("a").await.unwrap();
        assert_fails!(node.create_database("a").await, Error::Rejected(_));
        a.execute_batch(SCHEMA).await.unwrap();
        read_and_increment(&a).await.unwrap();
        let other = node.open_database("a").await.unwrap();
        let nested = a.transaction(async |tx| {
            tx.execute(INCREMENT, ()).await?;
            assert_fails!(other.execute(INCREMENT, ()).await, Error::Misuse(_));
            db.transaction(async |tx| {
                assert_fails!(other.execute(INCREMENT, ()).await, Error::Misuse(_));
                tx.execute("UPDATE t SET n = 10", ()).await
            })
            .await
        });
        nested.await.unwrap();
        assert_eq!((sum(&a).await, sum(&db).await), (2, 10));

        node.shutdown().await.unwrap();
        assert_fails!(a.execute(INCREMENT, ()).await, Error::Stopped);
        let node = Node::builder(data.path()).start().await.unwrap();
        let a = node.open_database("a").await.unwrap();
        assert_eq!(sum(&a).await, 2);
        node.delete_database("a").await.unwrap();
        assert_fails!(a.execute(INCREMENT, ()).await, Error::Rejected(_));
        assert_fails!(read_and_increment(&a).await, Error::Rejected(_));
        assert_fails!(node.delete_database("default").await, Error::Rejected(_));
        assert_eq!(sum(&node.open_database("default").await.unwrap()).await, 10);
    }
}
