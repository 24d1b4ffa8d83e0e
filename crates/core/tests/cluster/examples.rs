//! Runs the examples and checks their results.

#[allow(dead_code, reason = "the example's main function is not called here")]
#[path = "../../examples/counter.rs"]
mod counter;

#[tokio::test(start_paused = true)]
async fn three_members_count_to_three() {
    let counted = Box::pin(counter::count()).await;
    assert!(matches!(counted, Ok(3)), "{counted:?}");
}
