//! A member whose log has gone backwards, as after the restore of a disk snapshot.

use super::lab::Lab;
use super::*;

#[tokio::test(start_paused = true)]
async fn only_a_member_that_lost_acknowledged_entries_is_outdated() {
    let mut lab = Lab::form((3, 0), 1, |_, _| {}).await;
    lab.kill(3).await;
    lab.node(1).push("missed").await.unwrap();
    lab.boot(3).await;
    until("the leader knows that the member has caught up", || {
        assert!(!lab.node(3).member.status().is_outdated);
        let leader = lab.node(1).member.status();
        leader.members[&node(3)].matched == leader.last
    })
    .await;
    tokio::time::sleep(SECOND).await;
    lab.kill(3).await;
    // The leader's openraft asserts in debug builds that this doesn't happen.
    sqlrep_core::memory::expect_task_panic("follower log reversion");
    lab.traits.get_mut(&3).unwrap().log = FaultyLog::default();
    lab.boot(3).await;
    until("it is outdated", || lab.node(3).member.status().is_outdated).await;
}
