//! The driver of one simulation, from the first boot to the final checks.
//!
//! ```text
//!   boot ─► faults and clients ─► heal ─► all nodes serve ─► nodes converge ─► shut down ─► checks
//! ```

use crate::bucket::Bucket;
use crate::check;
use crate::check::restores::Restores;
use crate::draw::Draw;
use crate::faults::Faults;
use crate::machine::{Asked, Machine, NODES, Phase, Shape, name};
use crate::scratch::host_directory;
use crate::world::{Act, World};
use sqlrep_disk::Loss;
use std::collections::BTreeMap;
use std::time::Duration;
use turmoil::Sim;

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

const TICK: Duration = Duration::from_millis(1);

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
    let world = World::new(seed);
    let shape = Shape::draw(seed);
    let (bucket, host) = (Bucket::new(&world), host_directory());
    let machines: Vec<Machine> = (1..=NODES)
        .map(|number| Machine::new(number, &world, &shape, &bucket, host.path()))
        .collect();
    let mut sim = network(seed);
    for machine in &machines {
        let booted = machine.clone();
        machine.set_phase(Phase::On);
        sim.host(name(machine.number), move || {
            let process = booted.clone();
            async move {
                process.run().await;
                Ok(())
            }
        });
    }
    let mut life = Life {
        faults: Faults::new(&world, &machines, &bucket),
        restores: Restores::new(&world, &bucket, host.path()),
        shape,
        world,
        machines,
        sim,
    };
    life.live();
    life.report()
}

fn network(seed: u64) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TICK)
        .simulation_duration(Duration::from_secs(3_600))
        .min_message_latency(Duration::from_millis(1))
        .max_message_latency(Duration::from_millis(3))
        .tcp_capacity(1_024)
        .enable_random_order()
        .build()
}

struct Life {
    world: World,
    machines: Vec<Machine>,
    shape: Shape,
    faults: Faults,
    restores: Restores,
    sim: Sim<'static>,
}

impl Life {
    fn live(&mut self) {
        let length = Draw::new(self.world.seed, "length").millis(8_000, 20_000);
        while self.world.now() < length {
            self.tick();
            self.faults.step(&mut self.sim);
        }
        self.faults.heal(&mut self.sim);
        self.world.begin(Act::Healed);
        let served =
            |life: &Self| life.shape.file_loads || life.machines.iter().all(Machine::served);
        if !self.until(HEALED_MAX, served) {
            return self.not_served();
        }
        let calm = self.world.now() + CALM;
        self.until(HEALED_MAX, |life| life.world.now() >= calm);
        self.world.begin(Act::Quiet);
        let read = |life: &Self| life.shape.file_loads || life.machines.iter().all(Machine::read);
        if !self.until(QUIET_MAX, read) {
            self.world
                .problem("a node did not complete the final reads in time");
        }
        let journal_read = |life: &Self| life.machines.iter().all(Machine::journal_read);
        if !self.until(HEALED_MAX, journal_read) {
            self.world.problem(
                "a node did not complete the final queued write, durable write and journal \
                     read in time",
            );
        }
        if !self.until(QUIET_MAX, Self::settled) {
            self.world
                .problem("the nodes did not converge to the same index and checksum");
        }
        if self.shape.backup.is_some() {
            self.await_backup();
        }
        self.stop();
        self.restores.check();
        check::all(&self.world, &self.machines);
    }

    fn tick(&mut self) {
        let stepped = self.sim.step();
        self.world.set_now(self.sim.elapsed());
        if let Err(error) = stepped {
            self.world
                .problem(format_args!("the simulation failed: {error}"));
        }
        self.restores.step();
    }

    /// Waits until a restore yields the cluster's final state.
    fn await_backup(&mut self) {
        let is_complete = |life: &Self| {
            let status = life.machines[0].status();
            status.is_some_and(|status| life.restores.has_restored(status.sqlite.checksum))
        };
        if self.until(BACKUP_MAX, is_complete) {
            self.restores.count_repair();
        } else {
            self.world.problem(format_args!(
                "the backup did not reach the final state within {BACKUP_MAX:?}"
            ));
        }
    }

    /// Advances time until `done` returns true. Returns false if that takes longer than `limit`.
    fn until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.world.now() + limit;
        while !done(self) {
            if self.world.now() > deadline {
                return false;
            }
            self.tick();
            self.faults.tend(&mut self.sim);
        }
        true
    }

    fn not_served(&self) {
        for machine in self.machines.iter().filter(|machine| !machine.served()) {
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
    fn settled(&self) -> bool {
        let shown = |machine: &Machine| {
            let status = machine.status()?;
            Some((status.log.applied?, status.sqlite.checksum))
        };
        let first = self.machines.first().and_then(shown);
        first.is_some() && self.machines.iter().all(|machine| shown(machine) == first)
    }

    /// Shuts down every node gracefully.
    fn stop(&mut self) {
        for machine in self.machines.clone() {
            machine.ask(Asked::Stop);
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
            self.sim.crash(name(machine.number));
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
