//! The leader, the application's node or the application is killed at each step of a transaction.

use super::application::Library;
use super::mounted::Mounted;
use super::stepped::Stepped;
use crate::harness::trap::{Hold, MARK};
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
    /// The commit is in the leader's log, and has no quorum yet.
    Proposed,
    Acknowledged,
}

/// Rule 46: an application that survives sees no error, and its transaction takes effect exactly
/// once. The transaction of a killed application takes effect only if it had reached its COMMIT.
fn check_kills(victims: &[Victim], steps: &[Step]) {
    let (mut cluster, library) = (Mounted::start_with_traps(), Library::new());
    cluster.nodes[0].execute_ok("CREATE TABLE ledger (id, note)");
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
        let insert = format!("INSERT INTO ledger VALUES ({id}, '{MARK}')");
        application.run("BEGIN");
        let mut is_acknowledged = false;
        for (step, sql) in [
            (Step::Reading, "SELECT count(*) FROM ledger"),
            (Step::Written, &insert),
            (Step::Proposed, "COMMIT"),
            (Step::Acknowledged, "SELECT count(*) FROM ledger"),
        ] {
            let result = match step {
                Step::Proposed if step == fatal => {
                    let hold = Hold::start(&cluster, leader, (leader + 2) % 3);
                    application.send(sql);
                    hold.wait(&cluster, || false);
                    kill(&mut cluster, &application, victim, (leader, local));
                    hold.release(&mut cluster);
                    application.result()
                }
                _ => {
                    application.send(sql);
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
#[cfg_attr(not(target_env = "gnu"), ignore = "traps need glibc")]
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
