//! The machines of a simulation, each with a *kernel* and a process.
//!
//! turmoil can't stop a host without ending it. Its hosts therefore run only the sockets, and each
//! process has a runtime of its own. A frozen process runs no task and no timer, while its kernel
//! accepts connections and receives data.

use crate::kernel::Kernel;
use crate::machine::{Machine, name};
use crate::random::Random;
use crate::valves::Valves;
use crate::world::World;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::task::LocalSet;
use turmoil::Sim;

const TICK: Duration = Duration::from_millis(1);

pub(crate) fn network(seed: u64) -> Sim<'static> {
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

/// The way in which a process stands still.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Freeze {
    /// As after SIGSTOP, its timers are overdue when it continues.
    Stopped,
    /// Only the wall clock and the clock for leases show that time has passed.
    Suspended,
}

struct Process {
    runtime: Runtime,
    main: LocalSet,
    frozen: Option<(Freeze, Duration)>,
    /// The time that the runtime has missed while it was stopped.
    overdue: Duration,
}

#[allow(unexpected_cfgs, reason = "`cargo xtask sim` sets `tokio_unstable`")]
fn runtime(random: &Random) -> Runtime {
    let (mut builder, _seed) = (Builder::new_current_thread(), random.any().to_le_bytes());
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&_seed));
    let runtime = builder.enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O needs no resources")
}

impl Process {
    fn step(&mut self, machine: &Machine, now: Duration) {
        self.frozen.take_if(|(_, until)| *until <= now);
        match self.frozen {
            Some((Freeze::Stopped, _)) => {
                self.overdue += TICK;
                machine.stopped_ms.fetch_add(1, Ordering::Relaxed);
            }
            Some((Freeze::Suspended, _)) => {
                machine.suspended_ms.fetch_add(1, Ordering::Relaxed);
            }
            None => self.main.block_on(&self.runtime, async {
                if !self.overdue.is_zero() {
                    tokio::time::advance(std::mem::take(&mut self.overdue)).await;
                }
                tokio::time::sleep(TICK).await;
            }),
        }
    }
}

struct SimulatedHost {
    machine: Machine,
    /// Changes when the kernel has booted.
    kernel: watch::Receiver<Option<Handle>>,
    process: Option<Process>,
}

/// It dereferences to the network between the kernels.
pub(crate) struct Hosts {
    hosts: BTreeMap<u64, SimulatedHost>,
    sim: Sim<'static>,
    world: World,
    random: Random,
    pub(crate) valves: Arc<Valves>,
}

impl Deref for Hosts {
    type Target = Sim<'static>;

    fn deref(&self) -> &Self::Target {
        &self.sim
    }
}

impl Hosts {
    pub(crate) fn new(world: &World, machines: &[Machine]) -> Self {
        let mut sim = network(world.seed);
        let host = |machine: &Machine| {
            let (booted, kernel) = watch::channel(None);
            sim.host(name(machine.number), move || {
                let booted = booted.clone();
                async move {
                    booted.send_replace(Some(Handle::current()));
                    std::future::pending().await
                }
            });
            let (machine, process) = (machine.clone(), None);
            (
                machine.number,
                SimulatedHost {
                    machine,
                    kernel,
                    process,
                },
            )
        };
        Self {
            hosts: machines.iter().map(host).collect(),
            sim,
            world: world.clone(),
            random: Random::new(world.seed, "processes"),
            valves: Arc::new(Valves::new(world)),
        }
    }

    /// Advances the network, the kernels and the processes by one tick.
    pub(crate) fn step(&mut self) {
        if let Err(error) = self.sim.step() {
            self.world
                .problem(format_args!("the simulation failed: {error}"));
        }
        for host in self.hosts.values_mut() {
            if host.kernel.has_changed().is_ok_and(|has_booted| has_booted)
                && let Some(kernel) = host.kernel.borrow_and_update().clone()
            {
                let (main, kernel) = (LocalSet::new(), Kernel::new(kernel, self.valves.clone()));
                main.spawn_local(host.machine.clone().run(Arc::new(kernel)));
                host.process = Some(Process {
                    runtime: runtime(&self.random),
                    main,
                    frozen: None,
                    overdue: Duration::ZERO,
                });
            }
            if let Some(process) = &mut host.process {
                process.step(&host.machine, self.world.now());
            }
        }
        self.world.set_now(self.sim.elapsed());
    }

    fn process(&mut self, node: u64) -> &mut Option<Process> {
        &mut self
            .hosts
            .get_mut(&node)
            .expect("every machine has a host")
            .process
    }

    pub(crate) fn crash(&mut self, node: u64) {
        *self.process(node) = None;
        self.sim.crash(name(node));
    }

    pub(crate) fn boot(&mut self, node: u64) {
        self.sim.bounce(name(node));
    }

    /// Freezes the process of `node` and its clients for `time`, instead of any earlier freeze.
    pub(crate) fn freeze(&mut self, node: u64, freeze: Freeze, time: Duration) {
        let until = self.world.now() + time;
        if let Some(process) = self.process(node) {
            process.frozen = Some((freeze, until));
        }
    }

    /// Lets all processes and all held data continue.
    pub(crate) fn end_stalls(&mut self) {
        self.valves.open_all();
        for process in self.hosts.values_mut().flat_map(|host| &mut host.process) {
            process.frozen = None;
        }
    }
}
