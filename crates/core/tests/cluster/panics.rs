//! A panic in a long-lived task fails the member, and a panic in a request fails only that request.

use super::lab::Lab;
use super::*;
use std::sync::atomic::Ordering;
use tokio::time::timeout;

/// After a write, the proposer checks for space, and one of openraft's tasks reads the entry.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_task_panics_fails_and_is_replaced() {
    for call in 0..2 {
        let lab = Lab::form((3, 0), 1, |_, _| ()).await;
        lab.traits[&1].log.panics[call].store(true, Ordering::Relaxed);
        let failed = timeout(SECOND, lab.node(1).member.failed());
        let (_, failed) = tokio::join!(lab.node(1).push("any outcome"), failed);
        let failure = failed.unwrap().to_string();
        assert!(failure.ends_with("panicked: on purpose"), "{failure}");
        assert_ne!(lab.node(2).send("next").await.unwrap().by, node(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_that_panics_fails_alone() {
    let lab = Lab::form((3, 0), 1, |_, _| ()).await;
    let call = |request: &'static str| {
        lab.node(2)
            .member
            .call_peer(node(1), request.into(), SECOND)
    };
    assert!(call("panic").await.is_err());
    call("hello").await.unwrap();
    assert!(
        timeout(10 * SECOND, lab.node(1).member.failed())
            .await
            .is_err()
    );
    lab.node(1).push("next").await.unwrap();
}
