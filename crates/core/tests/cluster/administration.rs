//! Changes of the membership and the leadership that meet a failed node.

use super::lab::{Lab, MS};
use super::*;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn demotion_that_a_crash_interrupts_keeps_the_member() {
    for demoted in [2, 3] {
        let mut lab = Lab::form((3, 0), 1, |_, _| {}).await;
        lab.network.set_latency(10 * MS);
        let (leader, last) = (lab.node(1).member.clone(), lab.node(1).member.status().last);
        let is_joint = async {
            while lab.node(2).member.status().last == last {
                sleep(MS).await;
            }
        };
        tokio::select! {
            done = leader.set_vote(node(demoted), false, 10 * SECOND) => panic!("{done:?}"),
            () = is_joint => {}
        }
        lab.kill(1).await;
        lab.boot(1).await;
        let retry = lab
            .node(2)
            .member
            .set_vote(node(demoted), false, 30 * SECOND);
        retry.await.unwrap();
        lab.node(demoted).send("after").await.unwrap();
        assert_eq!(lab.agreed(2).await, ["first", "after"]);
        assert_eq!(lab.node(demoted).member.role(), sqlrep_core::Role::Learner);
    }
}
