//! Faults that target backups, loads and the change feed. They have their own schedule, alongside
//! the other faults.
//!
//! A *rewind* replaces the data directories of all nodes with earlier copies, which were taken
//! together while all nodes were down. Rewinding a single node would revoke its votes and
//! acknowledgements, which Raft does not tolerate.
//!
//! A rewind or a partitioned leader endangers a backup only if the cluster makes progress
//! meanwhile. The other faults therefore usually pause for a rewind and for the first such
//! partition.

use super::{Action, Faults};
use crate::config::SimulationConfig;
use crate::hosts::Hosts;
use crate::machine::{DiskCopy, Phase, name};
use crate::random::Random;
use crate::world::{SavedWorld, World};
use sqlrep_disk::Loss;
use sqlrep_service::Role;
use std::time::Duration;

const OUTAGE: &str = "store outage";
const UNRELIABLE: &str = "unreliable store";
const SLOW: &str = "slow store";
const DEPOSED: &str = "partitioned leader that reaches the store";
const DAMAGE: &str = "damaged backup";
const REWIND: &str = "rewind";
const FAILOVER: &str = "failover during a load";
const STRANDED: &str = "leader isolated beyond the log's retention";

/// The kinds of faults, by their names in the report.
pub(crate) const KINDS: [&str; 8] = [
    OUTAGE, UNRELIABLE, SLOW, DEPOSED, DAMAGE, REWIND, FAILOVER, STRANDED,
];

/// Minimum time between two failovers during loads, so that the cluster still makes progress.
const FAILOVER_PAUSE: Duration = Duration::from_secs(2);

/// Time that suffices for an election and for many entries after it.
const STRANDED_FOR: Duration = Duration::from_secs(5);

enum Rewind {
    /// The directories will be copied at this time, or once the cluster has formed if that is
    /// later.
    CopyAt(Duration),
    RestoreAt(Duration, Vec<DiskCopy>, SavedWorld),
}

pub(super) struct Schedule {
    random: Random,
    /// The kinds of faults that are injected repeatedly.
    kinds: Vec<&'static str>,
    next: Duration,
    rewind: Option<Rewind>,
    damage_at: Option<Duration>,
    /// The earliest time for a failover during a load.
    failover_at: Option<Duration>,
    /// The earliest time for isolating the leader until it needs a snapshot.
    strand_at: Option<Duration>,
    /// No other fault is injected before this time.
    pub(super) exclusive_until: Duration,
    has_deposed: bool,
}

impl Schedule {
    pub(super) fn new(world: &World, shape: &SimulationConfig) -> Self {
        let random = Random::new(world.seed, "feature faults");
        let has_backup = shape.backup.is_some();
        let mut kinds = vec![OUTAGE, UNRELIABLE, SLOW, DEPOSED];
        kinds.retain(|_| has_backup && random.chance(50));
        world.note(format_args!("store faults: {kinds:?}"));
        let damage_percent = if shape.databases > 1 { 60 } else { 20 };
        let when = |percent| random.chance(percent).then(|| random.millis(1_000, 6_000));
        Self {
            kinds,
            next: random.millis(0, 3_000),
            rewind: when(if has_backup { 35 } else { 0 }).map(Rewind::CopyAt),
            damage_at: when(if has_backup { damage_percent } else { 0 }),
            failover_at: when(if shape.file_loads { 80 } else { 25 }),
            strand_at: (shape.feed.filter(|feed| feed.strands_leader))
                .map(|_| random.millis(1_000, 5_000)),
            exclusive_until: Duration::ZERO,
            has_deposed: false,
            random,
        }
    }

    pub(super) const fn has_rewind(&self) -> bool {
        self.rewind.is_some()
    }
}

impl Faults {
    /// Injects the faults of this module that are due.
    pub(super) fn step_features(&mut self, sim: &mut Hosts) {
        let load_began = self.world.take_load_announcement();
        if !self.world.formed() {
            return;
        }
        let now = self.world.now();
        let is_due = |time: Option<Duration>| time.is_some_and(|time| now >= time);
        let is_exclusive = now < self.features.exclusive_until;
        self.features.rewind = match self.features.rewind.take() {
            Some(Rewind::CopyAt(time)) if now >= time && !is_exclusive => {
                Some(self.copy_directories(sim))
            }
            Some(Rewind::RestoreAt(time, disks, world)) if now >= time => {
                self.rewind(sim, disks, world);
                None
            }
            waiting => waiting,
        };
        if now < self.features.exclusive_until {
            return;
        }
        if is_due(self.features.strand_at)
            && self.features.rewind.is_none()
            && let Some(leader) = self.leader()
        {
            return self.strand(sim, leader);
        }
        if now >= self.features.next && !self.features.kinds.is_empty() {
            let kind = *self.features.random.pick(&self.features.kinds);
            let duration = self.inject_store_fault(sim, kind);
            self.features.next = now + duration + self.features.random.millis(200, 3_000);
        }
        if is_due(self.features.damage_at)
            && let Some(what) = self.bucket.damage()
        {
            self.features.damage_at = None;
            self.report(DAMAGE, &what);
        }
        if load_began && is_due(self.features.failover_at) {
            self.fail_over_during_load();
        }
    }

    /// With a probability of 80%, ends the other faults and suppresses new ones for `duration`.
    fn pause_other_faults(&mut self, sim: &mut Hosts, duration: Duration) {
        if self.features.random.chance(80) {
            self.heal(sim);
            self.features.exclusive_until = self.world.now() + duration;
        }
    }

    fn report(&self, kind: &'static str, detail: &str) {
        self.world.note(format_args!("{kind}: {detail}"));
        self.world.count(kind);
    }

    /// Returns the running node that last reported being leader of the highest term.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders = self.machines.iter().filter_map(|machine| {
            let status = machine.status()?;
            (status.role == Role::Leader).then_some((status.term.0, machine.number))
        });
        leaders.max().map(|(_, node)| node)
    }

    /// Injects a fault of the object store and returns its duration.
    fn inject_store_fault(&mut self, sim: &mut Hosts, kind: &'static str) -> Duration {
        let random = &self.features.random;
        let duration = random.millis(200, 3_000);
        match kind {
            OUTAGE => {
                let (one, all) = (1 + random.below(self.nodes()), random.chance(50));
                for node in (1..=self.nodes()).filter(|node| all || *node == one) {
                    self.bucket.start_outage(node, duration);
                }
            }
            UNRELIABLE => self.bucket.make_unreliable(duration),
            SLOW => self.bucket.slow_down(duration),
            _ => return self.depose_leader(sim),
        }
        self.report(kind, &format!("{duration:?}"));
        duration
    }

    /// Isolates the leader from its peers. Usually the leader also loses access to the store for a
    /// while, so that it reopens the backup after its successor has written to it.
    fn depose_leader(&mut self, sim: &mut Hosts) -> Duration {
        let Some(leader) = self.leader() else {
            return Duration::ZERO;
        };
        let random = &self.features.random;
        // The outage begins first, so that the leader has an upload to retry.
        let (delay, outage) = (random.millis(0, 500), random.millis(1_500, 3_000));
        let duration = outage + random.millis(2_000, 3_500);
        if !std::mem::replace(&mut self.features.has_deposed, true) {
            self.pause_other_faults(sim, duration);
        }
        if self.features.random.chance(80) {
            self.bucket.start_outage(leader, outage);
        }
        self.schedule(delay, Action::IsolateLeader(leader));
        self.schedule(duration, Action::Repair);
        duration
    }

    /// Partitions `node` from its peers if it is still the leader.
    pub(super) fn isolate_leader(&self, sim: &mut Hosts, node: u64) {
        if self.leader() == Some(node) {
            self.isolate(sim, node);
            self.report(DEPOSED, &name(node));
        }
    }

    /// Isolates the leader while the others continue, so that it must later fetch their events.
    fn strand(&mut self, sim: &mut Hosts, leader: u64) {
        self.features.strand_at = None;
        self.pause_other_faults(sim, STRANDED_FOR);
        self.isolate(sim, leader);
        self.schedule(STRANDED_FOR, Action::Repair);
        self.report(STRANDED, &name(leader));
    }

    /// Kills the leader at about the time when the load that has just begun commits.
    fn fail_over_during_load(&mut self) {
        let all_run = self.machines.iter().all(|one| one.phase() == Phase::On);
        let Some(leader) = self.leader().filter(|_| all_run) else {
            return;
        };
        let delay = self.features.random.millis(2, 40);
        self.features.failover_at = Some(self.world.now() + FAILOVER_PAUSE);
        self.report(FAILOVER, &format!("{} in {delay:?}", name(leader)));
        self.schedule(delay, Action::Kill(leader, Loss::Nothing));
        self.schedule(delay + Duration::from_millis(500), Action::Boot(leader));
    }

    /// Kills all nodes and boots them again shortly afterwards.
    fn reboot_all(&mut self, sim: &mut Hosts) {
        for node in 1..=self.nodes() {
            let loss = self.loss();
            self.kill(sim, node, loss);
            self.schedule(self.features.random.millis(10, 100), Action::Boot(node));
        }
    }

    fn copy_directories(&mut self, sim: &mut Hosts) -> Rewind {
        let duration = self.features.random.millis(1_000, 3_000);
        self.pause_other_faults(sim, duration);
        self.reboot_all(sim);
        self.world.note("all data directories are copied");
        let disks = self.machines.iter().map(|one| one.copy_disk()).collect();
        Rewind::RestoreAt(self.world.now() + duration, disks, self.world.save())
    }

    fn rewind(&mut self, sim: &mut Hosts, disks: Vec<DiskCopy>, world: SavedWorld) {
        let outage = self.features.random.millis(2_000, 5_000);
        self.pause_other_faults(sim, outage);
        self.reboot_all(sim);
        for (machine, disk) in self.machines.iter().zip(disks) {
            machine.rewind(disk);
        }
        self.world.rewind(world);
        // Deliver all late uploads, because in reality restoring the directories takes longer than
        // any upload stays in flight.
        self.bucket.deliver(Duration::MAX);
        self.report(REWIND, "all data directories are replaced by their copies");
        // During an outage, the log may grow past the index that the backup has reached.
        if self.features.random.chance(70) {
            (1..=self.nodes()).for_each(|node| self.bucket.start_outage(node, outage));
        }
    }
}
