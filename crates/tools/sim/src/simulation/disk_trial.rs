//! Pauses and then hangs one disk of an otherwise healthy cluster, and checks the cluster *during*
//! each fault (safety rule 52: stalled disks).

use super::{HEALED_MAX, Simulation};
use crate::client::journal::LARGE_FILE_BYTES;
use crate::config::UNSYNCED_BYTES_MAX;
use crate::hanging::Hang;
use crate::machine::{Machine, name};
use crate::random::Random;
use crate::world::Stage;
use std::time::Duration;

const PAUSES: &str = "pauses of a leader's disk without an election";
const HUNG_LEADERS: &str = "hung disks of a leader";
const HUNG_FOLLOWERS: &str = "hung disks of a follower";

pub(crate) const COUNTERS: [&str; 3] = [PAUSES, HUNG_LEADERS, HUNG_FOLLOWERS];

/// Time within which writes must continue without the node whose disk hangs.
const RESUMED_MAX: Duration = Duration::from_secs(10);

/// Time for which a load that a failover has interrupted delays all other loads.
const INTERRUPTED_LOAD: Duration = Duration::from_secs(21);

/// Time for which the cluster must be steady before a fault.
const STEADY: Duration = Duration::from_secs(2);

/// The most unsynced bytes on a leader: the limit, and the entries that were admitted below it.
const BACKLOG_MAX: usize = 4 * UNSYNCED_BYTES_MAX;

/// The same with loads. One load runs at a time, and both parts of a file are admitted together.
const BACKLOG_WITH_LOAD_MAX: usize = BACKLOG_MAX + LARGE_FILE_BYTES;

/// Number of entries that a node may lag behind and still count as healthy.
const LAG_MAX: u64 = 50;

/// Number of entries that show progress. It exceeds a new leader's first entry and those in flight.
const PROGRESS: u64 = 5;

fn applied(machine: &Machine) -> u64 {
    let applied = machine.read_status(|status| status.log.applied);
    applied.flatten().map_or(0, |entry| entry.index.0)
}

fn unsynced_bytes(machine: &Machine) -> f64 {
    let bytes = machine.read_status(|status| status.metrics["log_unsynced_bytes"]);
    bytes.unwrap_or(0.0)
}

impl Simulation {
    pub(super) fn run_disk_trial(&mut self) {
        let random = Random::new(self.world.seed, "disk trial");
        self.world.begin(Stage::DiskTrial);
        if let Some(leader) = self.await_steady_leader() {
            let hang = *random.pick(&Hang::ALL);
            self.pause_disk(&leader, hang, random.millis(2_000, 3_500));
        }
        if let Some(leader) = self.await_steady_leader() {
            let machine = match random.chance(70) {
                true => leader,
                false => random.pick(&self.machines).clone(),
            };
            self.hang_disk(&machine, *random.pick(&Hang::ALL));
            if !self.until(HEALED_MAX, |it| it.common_term().is_some()) {
                self.world
                    .problem("the cluster did not recover after a disk had returned");
            }
        }
    }

    fn newest_applied(&self) -> u64 {
        self.machines.iter().map(applied).max().unwrap_or(0)
    }

    /// Waits until all nodes follow one leader for a while, and writes succeed. Returns `None` if
    /// that never happens, or if the cluster has too few voters to spare one.
    fn await_steady_leader(&mut self) -> Option<Machine> {
        let deadline = self.world.now() + HEALED_MAX;
        while self.world.now() < deadline {
            let term = self.common_term();
            let before = self.newest_applied();
            let is_steady = !self.until(STEADY, |it| it.common_term() != term) && term.is_some();
            // A load that a fault has interrupted can keep all clients waiting.
            if is_steady && self.newest_applied() >= before + PROGRESS {
                let leads = |it: &&Machine| it.led_term() == term;
                let leader = self.machines.iter().find(leads)?;
                let members = leader.status()?.members;
                let voters = members.iter().filter(|member| member.voter).count();
                return (voters >= 3).then(|| leader.clone());
            }
        }
        None
    }

    /// Returns the term, if all nodes have a leader in it, are in service and keep up.
    fn common_term(&self) -> Option<u64> {
        let newest = self.newest_applied();
        let term = |machine: &Machine| {
            let keeps_up = applied(machine) + LAG_MAX >= newest;
            machine.read_status(|status| {
                let is_in_service = status.leader.is_some() && status.out_of_service.is_none();
                (is_in_service && keeps_up).then_some(status.term.0)
            })?
        };
        let first = term(&self.machines[0])?;
        let is_common = self.machines.iter().all(|it| term(it) == Some(first));
        is_common.then_some(first)
    }

    fn pause_disk(&mut self, leader: &Machine, hang: Hang, time: Duration) {
        let term = leader
            .led_term()
            .expect("the machine was just found to lead");
        leader.set_hang(Some(hang));
        self.watch_backlog(leader, time, |_| false);
        leader.set_hang(None);
        self.wait(Duration::from_secs(1));
        let may_move = self.shape.is_mixed
            || self.shape.has_singletons(self.world.seed)
            || self.world.has_quarantined();
        if !self.world.has_leader_after(term) {
            self.world.count(PAUSES);
        } else if !may_move {
            self.world.problem(format_args!(
                "a pause of {time:?} on the leader's disk caused an election"
            ));
        }
    }

    fn hang_disk(&mut self, hung: &Machine, hang: Hang) {
        let node = name(hung.number);
        let deadline = self.world.now() + RESUMED_MAX;
        self.world.count(match hung.led_term() {
            Some(_) => HUNG_LEADERS,
            None => HUNG_FOLLOWERS,
        });
        hung.set_hang(Some(hang));
        let has_yielded = |_: &Self| hung.reports_hang() && hung.led_term().is_none();
        if !self.watch_backlog(hung, RESUMED_MAX, has_yielded) {
            self.report_unless_damaged(&format!("{node} leads on, or reports no hung disk"));
            return hung.set_hang(None);
        }
        let wanted = self.newest_applied() + PROGRESS;
        let mut left = deadline.saturating_sub(self.world.now());
        // These seeds have only clients that load files, so all of them may have to wait.
        if self.shape.file_loads {
            left += INTERRUPTED_LOAD;
        }
        if !self.until(left, |it| it.newest_applied() >= wanted) {
            self.report_unless_damaged(&format!("writes did not resume without {node}"));
        }
        let backlog = unsynced_bytes(hung);
        self.wait(STEADY);
        if unsynced_bytes(hung) > backlog {
            self.world
                .problem(format_args!("{node} keeps accepting entries"));
        }
        hung.set_hang(None);
    }

    /// Like [`until`](Self::until), and checks the memory of `machine` for as long as it leads.
    fn watch_backlog(
        &mut self,
        machine: &Machine,
        limit: Duration,
        done: impl Fn(&Self) -> bool,
    ) -> bool {
        let deadline = self.world.now() + limit;
        let backlog_max = match self.shape.file_loads {
            true => BACKLOG_WITH_LOAD_MAX,
            false => BACKLOG_MAX,
        };
        let is_swamped =
            || machine.led_term().is_some() && unsynced_bytes(machine) > backlog_max as f64;
        self.until(limit, |it| done(it) || is_swamped());
        if is_swamped() {
            let node = name(machine.number);
            let bytes = unsynced_bytes(machine);
            self.world.problem(format_args!(
                "{node} holds {bytes} bytes of unsynced entries"
            ));
        }
        self.until(deadline.saturating_sub(self.world.now()), done)
    }

    /// Earlier bit rot can take a second node out of service, which leaves no healthy majority.
    fn report_unless_damaged(&self, what: &str) {
        if !self.world.has_quarantined() {
            self.world
                .problem(format_args!("after {RESUMED_MAX:?} of a hang, {what}"));
        }
    }
}
