//! Fault injection: chooses from the seed which faults occur and when.
//!
//! Each seed usually enables only some kinds of faults, so that each kind is also tested on an
//! otherwise healthy cluster. Every fault ends by itself, and [`Faults::heal`] ends all faults at
//! once.

pub(crate) mod features;
pub(crate) mod hangs;
mod members;
pub(crate) mod stalls;

use crate::bucket::Bucket;
use crate::check::feed::DAMAGED_LOG;
use crate::hosts::Hosts;
use crate::machine::{Machine, Phase, ProcessCommand, name};
use crate::random::Random;
use crate::world::World;
use sqlrep_disk::{Fault, Loss, Operation};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The kinds of faults, by their names in the report.
pub(crate) const KINDS: [&str; 19] = [
    "partition",
    "isolation",
    "one-way partition",
    "paused network",
    "slow network",
    "kill",
    "power loss",
    "power loss on all nodes",
    "crash during disk I/O",
    "failing disk",
    "full disk",
    "slow disk",
    "unevenly full disks",
    "failover on slow disks",
    "clock jump",
    "restart",
    "bit rot",
    "lost disk",
    "paused node",
];

/// An action that is scheduled for a later time.
enum Action {
    Boot(u64),
    Repair,
    RestoreLatency,
    RestoreDiskSpeed(u64),
    ResumeDisk(u64),
    RestoreFreeSpace(u64),
    Kill(u64, Loss),
    IsolateLeader(u64),
}

/// The fault injector of a simulation.
pub(crate) struct Faults {
    world: World,
    random: Random,
    machines: Vec<Machine>,
    kinds: Vec<&'static str>,
    /// The scheduled actions, ordered by time and then by sequence number.
    scheduled: BTreeMap<(Duration, u64), Action>,
    sequence: u64,
    /// Whether faults may be injected while the cluster is still bootstrapping.
    early: bool,
    next: Duration,
    /// Maximum pause between two faults.
    pause_ms: u64,
    /// The only machine whose database may be corrupted and whose disk may be lost.
    corruptible_node: u64,
    disk_lost: bool,
    bucket: Bucket,
    features: features::Schedule,
    members: members::Schedule,
    stalls: stalls::Schedule,
    hangs: hangs::Schedule,
}

impl Faults {
    pub(crate) fn new(world: &World, machines: &[Machine], bucket: &Bucket) -> Self {
        let random = Random::new(world.seed, "faults");
        let share = *random.pick(&[15, 30, 60, 100]);
        let full_disks = machines.iter().all(|machine| machine.shape.full_disks);
        let known: Vec<&str> = KINDS
            .into_iter()
            .filter(|kind| full_disks || !kind.contains("full disk"))
            .collect();
        let mut kinds = vec![*random.pick(&known)];
        kinds.extend(known.iter().filter(|_| random.chance(share)));
        let early = random.chance(20);
        let next = random.millis(0, 2_000);
        let pause_ms = *random.pick(&[600, 1_500, 4_000]);
        let corruptible_node = 1 + random.below(machines[0].shape.nodes);
        world.note(format_args!("faults: {kinds:?}, up to {pause_ms} ms apart"));
        let features = features::Schedule::new(world, &machines[0].shape);
        Self {
            world: world.clone(),
            random,
            machines: machines.to_vec(),
            kinds,
            scheduled: BTreeMap::new(),
            sequence: 0,
            early,
            next,
            pause_ms,
            corruptible_node,
            disk_lost: false,
            bucket: bucket.clone(),
            members: members::Schedule::new(world, features.has_rewind()),
            stalls: stalls::Schedule::new(world),
            hangs: hangs::Schedule::new(world, &machines[0].shape),
            features,
        }
    }

    fn nodes(&self) -> u64 {
        self.machines[0].shape.nodes
    }

    /// Partitions `node` from its peers.
    fn isolate(&self, sim: &Hosts, node: u64) {
        for other in (1..=self.nodes()).filter(|other| *other != node) {
            sim.partition(name(node), name(other));
        }
    }

    fn machine(&self, number: u64) -> &Machine {
        let index = usize::try_from(number - 1).expect("a machine number fits in usize");
        &self.machines[index]
    }

    /// Returns a random running machine, if there is one.
    fn any_node(&self) -> Option<u64> {
        let runs = |machine: &&Machine| machine.phase() == Phase::On;
        let running: Vec<u64> = self
            .machines
            .iter()
            .filter(runs)
            .map(|one| one.number)
            .collect();
        (!running.is_empty()).then(|| *self.random.pick(&running))
    }

    fn schedule(&mut self, after: Duration, what: Action) {
        self.sequence += 1;
        self.scheduled
            .insert((self.world.now() + after, self.sequence), what);
    }

    /// Schedules a machine to boot after a random delay.
    fn boot_later(&mut self, node: u64) {
        let pause = *self.random.pick(&[20, 300, 3_000, 10_000]);
        let pause = self.random.millis(10, pause);
        self.schedule(pause, Action::Boot(node));
    }

    /// Runs the actions that are due, and injects the next fault if it is due.
    pub(crate) fn step(&mut self, sim: &mut Hosts) {
        self.reap(sim);
        self.run_due_actions(sim);
        let next = self.next.max(self.features.exclusive_until);
        if self.world.now() >= next && (self.early || self.world.formed()) {
            let kind = *self.random.pick(&self.kinds);
            self.inject_fault(sim, kind);
            self.next = self.world.now() + self.random.millis(50, self.pause_ms);
        }
        self.step_features(sim);
        self.step_members(sim);
        self.step_stalls(sim);
        self.step_hangs();
    }

    /// Runs the scheduled actions that are due.
    pub(crate) fn run_due_actions(&mut self, sim: &mut Hosts) {
        self.bucket.deliver(self.world.now());
        while let Some(first) = self.scheduled.first_entry() {
            if first.key().0 > self.world.now() {
                return;
            }
            let what = first.remove();
            self.run_action(sim, what);
        }
    }

    fn run_action(&mut self, sim: &mut Hosts, what: Action) {
        match what {
            Action::Boot(node) => {
                if self.machine(node).phase() == Phase::Off {
                    sim.boot(node);
                    self.machine(node).set_phase(Phase::On);
                }
            }
            Action::IsolateLeader(node) => self.isolate_leader(sim, node),
            Action::Repair => self.repair(sim),
            Action::RestoreLatency => {
                sim.set_max_message_latency(Duration::from_millis(3));
                self.world.note("network latency is back to normal");
            }
            Action::RestoreDiskSpeed(node) => {
                self.machine(node).slow_us.store(0, Ordering::Relaxed);
                self.world
                    .note(format_args!("{}'s disk is fast again", name(node)));
            }
            Action::ResumeDisk(node) => self.machine(node).set_hang(None),
            Action::RestoreFreeSpace(node) => {
                self.machine(node).disk().set_free_bytes(None);
                self.world
                    .note(format_args!("{}'s disk has free space again", name(node)));
            }
            Action::Kill(node, loss) => self.kill(sim, node, loss),
        }
    }

    fn repair(&self, sim: &mut Hosts) {
        for (one, other) in pairs(self.nodes()) {
            sim.release(name(one), name(other));
            sim.repair(name(one), name(other));
        }
        self.world.note("all network partitions are healed");
    }

    /// Kills the processes that have failed or stopped, and those whose disk has crashed.
    pub(crate) fn reap(&mut self, sim: &mut Hosts) {
        for node in 1..=self.nodes() {
            let machine = self.machine(node).clone();
            let dead = machine.phase() != Phase::Off && machine.disk().is_dead();
            match machine.phase() {
                _ if dead => {
                    self.world
                        .note(format_args!("{} crashed during disk I/O", name(node)));
                    self.world.count("crashes triggered by disk I/O");
                    let loss = self.loss();
                    self.kill(sim, node, loss);
                }
                Phase::Failed(why) => {
                    self.world
                        .note(format_args!("{} exited: {why}", name(node)));
                    self.world.count("processes that exited after a failure");
                    let loss = self.loss();
                    self.kill(sim, node, loss);
                }
                Phase::Stopped => self.kill(sim, node, Loss::Nothing),
                Phase::On | Phase::Off => {}
            }
        }
    }

    fn loss(&self) -> Loss {
        match self.random.below(4) {
            0 => Loss::Nothing,
            1 => Loss::Everything,
            _ => Loss::Random {
                seed: self.random.any(),
            },
        }
    }

    /// Kills a process. In half of the cases, its peers do not see its connections close.
    fn kill(&mut self, sim: &mut Hosts, node: u64, loss: Loss) {
        let machine = self.machine(node).clone();
        if machine.phase() == Phase::Off {
            return;
        }
        let silent = self.random.chance(50);
        let others = || (1..=self.nodes()).filter(move |other| *other != node);
        if silent {
            others().for_each(|other| sim.partition_oneway(name(node), name(other)));
        }
        sim.crash(node);
        machine.lose(loss);
        if silent {
            others().for_each(|other| sim.repair_oneway(name(node), name(other)));
        }
        let lost = machine.disk().lost();
        self.world
            .note(format_args!("{} is down, {loss:?} lost {lost}", name(node)));
        if lost > 0 {
            self.world.count("crashes that lost unsynced writes");
        }
        self.boot_later(node);
    }

    fn inject_fault(&mut self, sim: &mut Hosts, kind: &'static str) {
        let Some(node) = self.any_node() else {
            return;
        };
        match kind {
            "bit rot" => return self.rot(),
            "lost disk" => return self.lose_disk(sim),
            _ => {}
        }
        let other = 1 + (node + self.random.below(self.nodes() - 1)) % self.nodes();
        self.world.note(format_args!("{kind} {node} {other}"));
        self.world.count(kind);
        let duration = *self.random.pick(&[200, 1_000, 5_000]);
        let duration = self.random.millis(50, duration);
        match kind {
            "partition" => {
                sim.partition(name(node), name(other));
                self.schedule(duration, Action::Repair);
            }
            "isolation" => {
                self.isolate(sim, node);
                self.schedule(duration, Action::Repair);
            }
            "one-way partition" => {
                sim.partition_oneway(name(node), name(other));
                self.schedule(duration, Action::Repair);
            }
            "paused network" => {
                sim.hold(name(node), name(other));
                self.schedule(duration, Action::Repair);
            }
            "paused node" => {
                // The node's clients keep running, as applications do while their node is frozen.
                let others = (1..=self.nodes()).filter(|other| *other != node);
                others.for_each(|other| sim.hold(name(node), name(other)));
                self.schedule(duration, Action::Repair);
            }
            "slow network" => {
                sim.set_max_message_latency(self.random.millis(20, 400));
                self.schedule(duration, Action::RestoreLatency);
            }
            "unevenly full disks" => self.fill_all_disks(),
            "failover on slow disks" => self.fail_over_on_slow_disks(sim),
            _ => self.inject_machine_fault(sim, kind, node, duration),
        }
    }

    /// Leaves each disk another amount of space, so that the same writes fill them in turn.
    fn fill_all_disks(&mut self) {
        for node in 1..=self.nodes() {
            let free = *self.random.pick(&[0, 16 << 10, 128 << 10, 1 << 20]);
            self.machine(node).disk().set_free_bytes(Some(free));
            self.schedule(
                self.random.millis(1_000, 6_000),
                Action::RestoreFreeSpace(node),
            );
        }
    }

    /// Slows all disks for longer than the election takes.
    fn fail_over_on_slow_disks(&mut self, sim: &mut Hosts) {
        for node in 1..=self.nodes() {
            let slow_us = *self.random.pick(&[150_000, 300_000, 600_000]);
            self.machine(node).slow_us.store(slow_us, Ordering::Relaxed);
            self.schedule(
                self.random.millis(4_000, 7_000),
                Action::RestoreDiskSpeed(node),
            );
        }
        match self.leader() {
            Some(leader) if self.random.chance(50) => self.restart(leader),
            Some(leader) => self.kill(sim, leader, Loss::Nothing),
            None => {}
        }
    }

    fn inject_machine_fault(&mut self, sim: &mut Hosts, kind: &str, node: u64, duration: Duration) {
        let machine = self.machine(node).clone();
        match kind {
            "kill" => self.kill(sim, node, Loss::Nothing),
            "power loss" => {
                let loss = self.loss();
                self.kill(sim, node, loss);
            }
            "power loss on all nodes" => {
                for node in 1..=self.nodes() {
                    let loss = self.loss();
                    self.kill(sim, node, loss);
                }
            }
            "crash during disk I/O" => {
                let reach = *self.random.pick(&[5, 50, 500]);
                machine.disk().crash_at(1 + self.random.below(reach));
            }
            "failing disk" => machine.disk().inject(self.disk_fault()),
            "full disk" => {
                let free = *self.random.pick(&[0, 1 << 10, 64 << 10]);
                machine.disk().set_free_bytes(Some(free));
                self.schedule(duration, Action::RestoreFreeSpace(node));
            }
            "slow disk" => {
                let slow_us = *self.random.pick(&[20_000, 100_000, 400_000]);
                machine.slow_us.store(slow_us, Ordering::Relaxed);
                self.schedule(duration, Action::RestoreDiskSpeed(node));
            }
            "clock jump" => {
                let by_ms =
                    i64::try_from(self.random.below(7_200_000)).expect("the offset fits in i64");
                machine
                    .clock_error_ms
                    .store(by_ms - 3_600_000, Ordering::Relaxed);
            }
            _ => self.restart(node),
        }
    }

    /// Flips a bit in a database file or the change log. Only one machine is ever affected,
    /// because a corrupt majority cannot be distinguished from a correct one.
    fn rot(&self) {
        let machine = self.machine(self.corruptible_node);
        if machine.shape.feed.is_some()
            && self.random.chance(50)
            && let Some(path) = machine.rot_below("changes/", &self.random)
        {
            self.world.note(format_args!(
                "bit rot in {path} on {}",
                name(machine.number)
            ));
            return self.world.count(DAMAGED_LOG);
        }
        if machine.shape.databases > 1
            && self.random.chance(70)
            && let Some(path) = machine.rot_named_file(&self.random)
        {
            let node = name(machine.number);
            self.world.note(format_args!("bit rot in {path} on {node}"));
            return self.world.count("bit rot");
        }
        if machine.rot(&self.random) {
            self.world
                .note(format_args!("bit rot on {}", name(self.corruptible_node)));
            self.world.count("bit rot");
        }
    }

    /// Replaces a disk with an empty one. This happens at most once and only after the cluster has
    /// formed, because losing two of three disks loses the quorum.
    fn lose_disk(&mut self, sim: &mut Hosts) {
        if self.disk_lost || !self.world.formed() {
            return;
        }
        self.disk_lost = true;
        self.kill(sim, self.corruptible_node, Loss::Nothing);
        self.machine(self.corruptible_node).replace_disk();
        self.world.note(format_args!(
            "{} has an empty disk",
            name(self.corruptible_node)
        ));
        self.world.count("lost disk");
    }

    /// Shuts a node down gracefully, or only transfers its leadership. Like an operator, it kills a
    /// node that does not shut down in time.
    fn restart(&mut self, node: u64) {
        if self.random.chance(30) {
            return self.machine(node).send_command(ProcessCommand::StepDown);
        }
        self.machine(node).send_command(ProcessCommand::Stop);
        self.schedule(Duration::from_secs(8), Action::Kill(node, Loss::Nothing));
    }

    fn disk_fault(&self) -> Fault {
        let operation = *self.random.pick(&[
            Operation::Read,
            Operation::Write,
            Operation::Sync,
            Operation::Sync,
            Operation::SyncDir,
            Operation::Open,
            Operation::Rename,
            Operation::Remove,
        ]);
        let nth = 1 + self.random.below(20);
        let fault = Fault::io(nth).only(operation);
        if self.random.chance(40) {
            fault.forever()
        } else {
            fault
        }
    }

    /// Ends all faults and boots the machines that are down.
    pub(crate) fn heal(&mut self, sim: &mut Hosts) {
        self.replace_removed_node(sim);
        self.scheduled.clear();
        self.bucket.heal();
        sim.end_stalls();
        self.repair(sim);
        sim.set_max_message_latency(Duration::from_millis(3));
        for node in 1..=self.nodes() {
            let machine = self.machine(node).clone();
            machine.disk().heal();
            machine.set_hang(None);
            machine.slow_us.store(0, Ordering::Relaxed);
            machine.clock_error_ms.store(0, Ordering::Relaxed);
            if machine.phase() == Phase::Off {
                self.schedule(Duration::ZERO, Action::Boot(node));
            }
        }
    }

    /// Like [`step`](Self::step), but injects no new faults. Processes that exit are still
    /// restarted.
    pub(crate) fn step_without_faults(&mut self, sim: &mut Hosts) {
        self.reap(sim);
        self.run_due_actions(sim);
    }
}

fn pairs(nodes: u64) -> impl Iterator<Item = (u64, u64)> {
    (1..=nodes).flat_map(move |one| (one + 1..=nodes).map(move |other| (one, other)))
}
