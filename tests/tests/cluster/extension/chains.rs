//! Rule 51: Python's threads transfer money in chains while nodes fail.

use super::application::Library;
use super::history::transfer_leadership;
use super::leases::{LEASE, start_relay};
use super::mounted::{Mounted, metric};
use crate::harness::cluster::Cluster;
use crate::harness::waiting::{now, until};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

/// The processes of an application. They end when their standard input is closed.
#[derive(Default)]
pub(super) struct Bank(Vec<Child>);

impl Bank {
    pub(super) fn create(cluster: &Cluster) -> Self {
        cluster.nodes[0].execute_ok(
            "CREATE TABLE ledger (id); CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance, \
             filler); WITH RECURSIVE n(id) AS (SELECT 0 UNION ALL SELECT id + 1 FROM n WHERE id < \
             50) INSERT INTO accounts SELECT id, 0, zeroblob(1500) FROM n",
        );
        Self::default()
    }

    pub(super) fn start(&mut self, library: &Library, marker: &Path) {
        let mut command = library.preloaded("python3");
        command.args(["-c", include_str!("bank.py")]).arg(marker);
        command.arg((self.0.len() << 24).to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        self.0.push(command.spawn().unwrap());
    }

    /// Checks each transfer's outcome, and returns the errors that the application has seen.
    pub(super) fn audit(mut self, cluster: &Cluster) -> Vec<String> {
        self.0.iter_mut().for_each(|it| drop(it.stdin.take()));
        let (mut done, mut absent, mut errors) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        for process in self.0 {
            let output = process.wait_with_output().unwrap();
            assert!(output.status.success());
            let own: (Vec<u64>, Vec<u64>, Vec<String>) =
                serde_json::from_slice(&output.stdout).unwrap();
            done.extend(own.0);
            absent.extend(own.1);
            errors.extend(own.2);
        }
        cluster.check_ledger(&done, &absent);
        let wrong = "SELECT count(*) FROM accounts a WHERE balance <> (SELECT iif(a.id = 50, \
                     count(*), -total(id % 50 = a.id)) FROM ledger)";
        assert_eq!(cluster.query_all(wrong), json!([[0]]));
        assert_eq!(cluster.query_all("PRAGMA integrity_check"), json!([["ok"]]));
        errors
    }
}

/// Waits until the applications on each of `nodes` have made further commits of this `kind`.
pub(super) fn wait_for_commits(cluster: &Cluster, nodes: &[usize], kind: &str) {
    cluster.wait_until_ready();
    for node in nodes.iter().map(|at| &cluster.nodes[*at]) {
        let goal = metric(node, kind) + 20;
        until(kind, || (metric(node, kind) >= goal).then_some(()));
    }
}

pub(super) const CHAINED_COMMITS: &str = "mount_chained_commits_total";

#[test]
fn a_transfer_a_rolling_restart_and_the_death_of_a_remote_leader_cause_no_error() {
    let (mut cluster, library) = (Mounted::start(&[LEASE]), Library::new());
    let mut bank = Bank::create(&cluster);
    (0..2).for_each(|_| bank.start(&library, &cluster.marker(0)));
    for node in [1, 2, 0] {
        transfer_leadership(&cluster, node);
        wait_for_commits(&cluster, &[0], CHAINED_COMMITS);
        assert!(cluster.nodes[node].stop().success());
        cluster.spawn(node);
        wait_for_commits(&cluster, &[0], CHAINED_COMMITS);
    }
    transfer_leadership(&cluster, 1);
    cluster.nodes[1].kill();
    cluster.spawn(1);
    wait_for_commits(&cluster, &[0], CHAINED_COMMITS);
    assert_eq!(bank.audit(&cluster), [""; 0]);
}

#[test]
fn every_outcome_is_true_after_kills_and_partitions() {
    let (mut cluster, library) = (Cluster::with_flags(3, &[]), Library::new());
    let cuts = [(); 3].map(|()| Arc::<AtomicBool>::default());
    let relays = [0, 1, 2].map(|at| start_relay(cluster.nodes[at].raft.clone(), cuts[at].clone()));
    let markers = [0, 1, 2].map(|at| cluster.nodes[at].directory.with_extension("db"));
    let spawn = |cluster: &mut Cluster, at: usize| {
        let mut flags = Vec::from(["--mode=page", "--bootstrap-expect=3", LEASE].map(String::from));
        flags.push(format!("--join={}", relays.join(",")));
        flags.push(format!("--raft-adv-addr={}", relays[at]));
        flags.push(format!("--mount={}", markers[at].display()));
        cluster.nodes[at].spawn(&flags);
    };
    (0..3).for_each(|at| spawn(&mut cluster, at));
    cluster.wait_until_ready();
    let mut bank = Bank::create(&cluster);
    for marker in &markers {
        until("the marker exists", || marker.exists().then_some(()));
        bank.start(&library, marker);
    }
    for offset in [0, 1] {
        wait_for_commits(&cluster, &[0, 1, 2], CHAINED_COMMITS);
        let victim = (cluster.leader() + offset) % 3;
        cluster.nodes[victim].kill();
        spawn(&mut cluster, victim);
    }
    for offsets in [&[0][..], &[1], &[0, 1, 2]] {
        wait_for_commits(&cluster, &[0, 1, 2], CHAINED_COMMITS);
        let leader = cluster.leader();
        (offsets.iter()).for_each(|offset| cuts[(leader + offset) % 3].store(true, SeqCst));
        // The partition outlasts the lease of a hold.
        let began = now();
        until("the partition ends", || {
            (now().since(began) > Duration::from_secs(4)).then_some(())
        });
        cuts.iter().for_each(|cut| cut.store(false, SeqCst));
    }
    wait_for_commits(&cluster, &[0, 1, 2], CHAINED_COMMITS);
    bank.audit(&cluster);
}
