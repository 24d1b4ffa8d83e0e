//! The driver of one simulation, from the first boot to the final checks.
//!
//! ```text
//!   boot ─► faults and clients ─► heal ─► all nodes serve ─► one disk hangs (some seeds)
//!     ─► nodes converge ─► shut down ─► checks
//! ```

pub(crate) mod disk_trial;

use crate::bucket::Bucket;
use crate::check;
use crate::check::restores::Restores;
use crate::config::SimulationConfig;
use crate::faults::Faults;
use crate::hosts::Hosts;
use crate::machine::{Machine, Milestone, Phase, ProcessCommand, name};
use crate::random::Random;
use crate::scratch::host_directory;
use crate::world::{Stage, World};
use sqlrep_disk::Loss;
use sqlrep_node::Mode;
use sqlrep_service::Role;
use std::collections::BTreeMap;
use std::time::Duration;

/// Simulated time within which every node must serve requests again after the faults end.
const HEALED_MAX: Duration = Duration::from_secs(60);

/// Time for which clients keep running after all nodes have recovered.
const CALM: Duration = Duration::from_secs(1);

/// Timeout for the final reads, and for all nodes to reach the same index after writes stop.
const QUIET_MAX: Duration = Duration::from_secs(10);

/// Timeout for the backup to contain the final state. Repairing a damaged backup may take a minute.
const BACKUP_MAX: Duration = Duration::from_secs(60);

/// Timeout for the graceful shutdown of a node.
const STOP_MAX: Duration = Duration::from_secs(20);

pub(crate) const FIVE_NODES: &str = "clusters of five nodes";

/// The result of a simulation.
pub struct Report {
    /// The violated guarantees. Empty if the simulation passed.
    pub problems: Vec<String>,
    /// The events, one per line. The same seed produces the same trace.
    pub trace: Vec<String>,
    /// The event counters, by name.
    pub counts: BTreeMap<&'static str, u64>,
    /// Number of acknowledged calls.
    pub acknowledged: usize,
    /// The duration of the simulation, in simulated time.
    pub lasted: Duration,
}

/// Runs the simulation of `seed`.
#[must_use]
pub fn run(seed: u64) -> Report {
    sqlrep_core::memory::exit_at_task_panics();
    sqlrep_core::memory::expect_task_panic(crate::EXPECTED_PANIC);
    let world = World::new(seed);
    let shape = SimulationConfig::generate(seed);
    if shape.databases > 1 && shape.mode == Mode::Statement {
        world.expect_lookahead();
    }
    let (bucket, host) = (Bucket::new(&world), host_directory());
    let machines: Vec<Machine> = (1..=shape.nodes)
        .map(|number| Machine::new(number, &world, &shape, &bucket, host.path()))
        .collect();
    if shape.nodes == 5 {
        world.count(FIVE_NODES);
    }
    machines.iter().for_each(|it| it.set_phase(Phase::On));
    let sim = Hosts::new(&world, &machines);
    let mut simulation = Simulation {
        faults: Faults::new(&world, &machines, &bucket),
        restores: (world.databases(shape.databases))
            .map(|world| Restores::new(&world, &bucket, host.path()))
            .collect(),
        shape,
        world,
        machines,
        sim,
    };
    simulation.run();
    if simulation.shape.backup.is_some() {
        crate::succession::run(&simulation.world);
    }
    crate::initial_data::append_to(simulation.report(), seed)
}

struct Simulation {
    world: World,
    machines: Vec<Machine>,
    shape: SimulationConfig,
    faults: Faults,
    restores: Vec<Restores>,
    sim: Hosts,
}

impl Simulation {
    fn run(&mut self) {
        let length = Random::new(self.world.seed, "length").millis(8_000, 20_000);
        while self.world.now() < length {
            self.tick();
            self.faults.step(&mut self.sim);
        }
        self.faults.heal(&mut self.sim);
        self.world.begin(Stage::Healed);
        let served = |simulation: &Self| {
            simulation.shape.file_loads || simulation.has_reached(Milestone::Served)
        };
        if !self.until(HEALED_MAX, served) {
            return self.report_unrecovered_nodes();
        }
        self.wait(CALM);
        if self.shape.has_hanging_disks {
            self.run_disk_trial();
        }
        self.world.begin(Stage::Quiet);
        let read = |simulation: &Self| {
            simulation.shape.file_loads || simulation.has_reached(Milestone::Read)
        };
        if !self.until(QUIET_MAX, read) {
            self.world
                .problem("a node did not complete the final reads in time");
        }
        let journal_read = |simulation: &Self| simulation.has_reached(Milestone::JournalRead);
        if !self.until(HEALED_MAX, journal_read) {
            self.world.problem(
                "a node did not complete the final queued write, durable write and journal \
                     read in time",
            );
        }
        if self.shape.has_steady_writer(self.world.seed) {
            self.await_steady_writer();
        }
        if !self.until(QUIET_MAX, Self::has_converged) {
            self.world
                .problem("the nodes did not converge to the same index and checksum");
        }
        if self.shape.feed.is_some() {
            self.await_consumers();
        }
        if self.shape.backup.is_some() {
            self.await_backup();
        }
        self.stop();
        self.restores.iter_mut().for_each(Restores::check);
        check::all(&self.world, &self.machines);
    }

    fn has_reached(&self, milestone: Milestone) -> bool {
        self.machines.iter().all(|it| it.has_reached(milestone))
    }

    fn unfinished_consumers(&self) -> Vec<String> {
        let worlds = self.world.databases(self.shape.databases);
        worlds
            .flat_map(|world| world.feed().unfinished(self.shape.nodes))
            .collect()
    }

    fn tick(&mut self) {
        self.sim.step();
        self.restores.iter_mut().for_each(Restores::step);
    }

    /// Starts a singleton on a follower, and waits until the leadership has followed it.
    fn await_steady_writer(&mut self) {
        let follows = |it: &&Machine| it.status().is_some_and(|it| it.role == Role::Follower);
        let follower = self.machines.iter().find(follows);
        self.world.set_steady_writer(follower.map(|it| it.number));
        if !self.until(HEALED_MAX, |it| it.world.steady_writer().is_none()) {
            self.world
                .problem("the leadership did not follow the only writer");
        }
    }

    /// Waits until every consumer has reproduced the final state, and every node has served its
    /// whole backlog.
    fn await_consumers(&mut self) {
        for world in self.world.databases(self.shape.databases) {
            world.feed().begin_audit(self.world.now());
        }
        let is_done = |simulation: &Self| simulation.unfinished_consumers().is_empty();
        if !self.until(HEALED_MAX, is_done) {
            let unfinished = self.unfinished_consumers();
            self.world.problem(format_args!(
                "the change feed was not read to its end within {HEALED_MAX:?}: {unfinished:?}"
            ));
        }
    }

    /// Waits until a restore yields the final state of each database.
    fn await_backup(&mut self) {
        let is_complete =
            |simulation: &Self| simulation.restores.iter().all(|it| it.has_restored(1));
        if self.until(BACKUP_MAX, is_complete) {
            self.restores.iter().for_each(Restores::count_repair);
        } else {
            self.world.problem(format_args!(
                "the backup did not reach the final state within {BACKUP_MAX:?}"
            ));
        }
    }

    fn wait(&mut self, time: Duration) {
        self.until(time, |_| false);
    }

    /// Advances time until `done` returns true. Returns false if that takes longer than `limit`.
    fn until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.world.now() + limit;
        while !done(self) {
            if self.world.now() > deadline {
                return false;
            }
            self.tick();
            self.faults.step_without_faults(&mut self.sim);
        }
        true
    }

    fn report_unrecovered_nodes(&self) {
        for machine in self
            .machines
            .iter()
            .filter(|machine| !machine.has_reached(Milestone::Served))
        {
            let log = machine
                .status()
                .map(|status| (status.role, status.term, status.log));
            self.world.problem(format_args!(
                "{} did not serve a write and a linearizable read within {HEALED_MAX:?} after \
                 the faults ended; {:?} {log:?}",
                name(machine.number),
                machine.phase()
            ));
        }
    }

    /// Returns whether all nodes report the same applied index and checksum.
    fn has_converged(&self) -> bool {
        let applied_state = |machine: &Machine| {
            let status = machine.status()?;
            Some((status.log.applied?, status.sqlite.checksum))
        };
        let first = self.machines.first().and_then(applied_state);
        first.is_some()
            && self
                .machines
                .iter()
                .all(|machine| applied_state(machine) == first)
    }

    /// Shuts down every node gracefully.
    fn stop(&mut self) {
        for machine in self.machines.clone() {
            machine.send_command(ProcessCommand::Stop);
            let deadline = self.world.now() + STOP_MAX;
            while machine.phase() != Phase::Stopped && self.world.now() < deadline {
                self.tick();
            }
            if machine.phase() != Phase::Stopped {
                self.world.problem(format_args!(
                    "{} did not shut down in time",
                    name(machine.number)
                ));
            }
            self.sim.crash(machine.number);
            machine.lose(Loss::Everything);
        }
    }

    fn report(self) -> Report {
        let calls = self.world.history.read();
        Report {
            problems: self.world.problems(),
            trace: self.world.trace(),
            counts: self.world.counts(),
            acknowledged: calls.iter().filter(|call| call.done()).count(),
            lasted: self.world.now(),
        }
    }
}
