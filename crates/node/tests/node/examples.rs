//! Runs the examples on real files and sockets, and checks their results.

#[path = "../../examples/three.rs"]
#[allow(dead_code, reason = "the tests don't call the example's `main`")]
mod three;

#[path = "../../examples/transaction.rs"]
#[allow(dead_code, reason = "the tests don't call the example's `main`")]
mod transaction;

#[tokio::test(flavor = "multi_thread")]
async fn transaction_is_retried_after_a_conflict() {
    let directory = tempfile::tempdir().unwrap();
    let result = Box::pin(transaction::transaction(directory.path()))
        .await
        .unwrap();
    assert_eq!(result, (1, 60));
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_in_one_process() {
    let directory = tempfile::tempdir().unwrap();
    let result = Box::pin(three::three(directory.path())).await.unwrap();
    assert_eq!(result, (4, 4));
}
