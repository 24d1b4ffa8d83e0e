//! Tests that the `echo` example behaves as documented.

#[path = "../../examples/echo.rs"]
#[allow(
    dead_code,
    reason = "the test doesn't call the example's main function"
)]
mod echo;

use echo::{round_trip, serve, start};
use sqlrep_core::{Lane, Transport};

#[tokio::test]
async fn example_echoes_within_a_cluster_and_rejects_another_cluster() {
    let (near, far) = (start(1, 7).await.unwrap(), start(2, 7).await.unwrap());
    let address = far.local_addr().to_string();
    let serving = tokio::spawn(serve(far.clone()));
    for lane in Lane::ALL {
        let response = round_trip(&near, &address, lane, "hello").await.unwrap();
        assert_eq!(response, "hello");
    }
    let outsider = start(3, 8).await.unwrap();
    let rejected = round_trip(&outsider, &address, Lane::Client, "hello").await;
    let rejection = rejected.unwrap_err().to_string();
    assert!(rejection.contains("node 3 belongs to cluster 0000000000000008"));
    far.close();
    serving.await.unwrap();
}
