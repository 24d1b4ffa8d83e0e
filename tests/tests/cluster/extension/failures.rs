//! The leader, the application's node or the application is killed at each step of a transaction.

use super::application::Library;
use super::mounted::Mounted;
use super::stepped::Stepped;
use crate::waiting::until;
use rustix::process::Signal;
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Victim {
    Leader,
    /// The application's node, which is a follower.
    LocalNode,
    /// The application's node, which is the leader.
    LocalLeader,
    Application,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Reading,
    Written,
    /// The commit is in the leader's log, and the slow disks delay its quorum.
    Proposed,
    Acknowledged,
}

fn last_index(cluster: &Mounted, node: usize) -> Option<u64> {
    cluster.nodes[node].status()["store"]["raft"]["last_log_index"].as_u64()
}

/// Rule 46: an application that survives sees no error, and its transaction takes effect exactly
/// once. The transaction of a killed application takes effect only if it had reached its COMMIT.
fn check_kills(victims: &[Victim], steps: &[Step]) {
    let (mut cluster, library) = (Mounted::start(&["--sync-floor=40ms"]), Library::new());
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id)");
    let (mut done, mut absent) = (BTreeSet::new(), BTreeSet::new());
    let cases = victims
        .iter()
        .flat_map(|victim| steps.iter().map(|step| (*victim, *step)));
    for (id, (victim, fatal)) in (1..).zip(cases) {
        let (leader, follower) = cluster.leader_and_follower();
        let local = if victim == Victim::LocalLeader {
            leader
        } else {
            follower
        };
        let mut application = Stepped::start(&library, &cluster.marker(local));
        let insert = format!("INSERT INTO ledger VALUES ({id})");
        application.run("BEGIN");
        let (before, mut is_acknowledged) = (last_index(&cluster, leader), false);
        for (step, sql) in [
            (Step::Reading, "SELECT count(*) FROM ledger"),
            (Step::Written, &insert),
            (Step::Proposed, "COMMIT"),
            (Step::Acknowledged, "SELECT count(*) FROM ledger"),
        ] {
            application.send(sql);
            let result = match step {
                Step::Proposed if step == fatal => {
                    until("the commit is proposed", || {
                        (last_index(&cluster, leader) > before).then_some(())
                    });
                    kill(&mut cluster, &application, victim, (leader, local));
                    application.result()
                }
                _ => {
                    let result = application.result();
                    if step == fatal {
                        kill(&mut cluster, &application, victim, (leader, local));
                    }
                    result
                }
            };
            is_acknowledged |= step == Step::Proposed && result == Some(0);
            if victim == Victim::Application && step == fatal {
                break;
            }
            assert_eq!(
                result,
                Some(0),
                "{sql}, with {victim:?} killed at {fatal:?}"
            );
        }
        if is_acknowledged {
            done.insert(id);
        } else if fatal != Step::Proposed {
            absent.insert(id);
        }
        cluster.wait_until_ready();
        // This write also shows that the writer is free again.
        cluster.nodes[local].execute_ok("DELETE FROM ledger WHERE id = 0");
    }
    cluster.check_ledger(&done, &absent);
}

/// Kills the victim. A node is started again at once, as a supervisor would do.
fn kill(
    cluster: &mut Mounted,
    application: &Stepped,
    victim: Victim,
    (leader, local): (usize, usize),
) {
    let node = match victim {
        Victim::Application => return application.signal(Signal::KILL),
        Victim::Leader => leader,
        Victim::LocalNode | Victim::LocalLeader => local,
    };
    cluster.nodes[node].kill();
    cluster.spawn(node);
}

const VICTIMS: [Victim; 4] = [
    Victim::Leader,
    Victim::LocalNode,
    Victim::LocalLeader,
    Victim::Application,
];

#[test]
fn commit_survives_a_kill_while_it_is_in_flight() {
    check_kills(&VICTIMS, &[Step::Proposed]);
}

#[test]
#[ignore = "many failovers; run by `cargo xtask e2e`"]
fn transaction_survives_a_kill_at_every_other_step() {
    check_kills(
        &VICTIMS,
        &[Step::Reading, Step::Written, Step::Acknowledged],
    );
}
