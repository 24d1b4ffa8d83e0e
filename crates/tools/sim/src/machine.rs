//! A simulated machine. Its disk and clock persist across restarts of its process.
//!
//! The process consists of a complete node and its clients, which share a runtime, and are frozen
//! and killed together. A process never exits by itself. It records in its [`Phase`] that it must
//! exit, and waits for the simulation driver to kill it. This guarantees that none of its tasks
//! keeps running.

use crate::applied::{Sampler, SamplingExecutor};
use crate::bucket::Bucket;
use crate::client::journal;
use crate::config::{KEY_AGE, SimulationConfig, UNSYNCED_BYTES_MAX};
use crate::hanging::{Hang, HangingExecutor, SharedHang};
use crate::limits::{self, LimitedExecutor};
use crate::random::Random;
use crate::scratch::ScratchDisk;
use crate::time::NodeClock;
use crate::world::{QUARANTINED, World};
use sqlrep_core::NodeId;
use sqlrep_core::memory::RuntimeTimer;
use sqlrep_disk::{Disk, Loss, SimulatedDisk};
use sqlrep_env::{Env, Lock, SimulatedEntropy, SimulatedExecutor};
use sqlrep_node::{ContinuousBackup, Net, Node, NodeError, NodeOptions, Platform, Profile};
use sqlrep_service::monitor::ProblemKind;
use sqlrep_service::{Admin, Role, Status};
use sqlrep_transport_tcp::Sockets;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The counter names for completed changes of the membership.
pub(crate) const CHANGES: [&str; 3] = ["promotions", "demotions", "removals"];

/// Interval at which a node's status is sampled.
const STATUS_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for draining the write queue when a node shuts down.
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// The Raft port of every node.
const PORT: u16 = 4002;

/// The state of a machine's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No process is running.
    Off,
    /// The process is starting or running.
    On,
    /// The process must exit, for the given reason.
    Failed(String),
    Stopped,
}

struct State {
    disk: SimulatedDisk,
    boots: u64,
    /// Whether a node has ever started on this disk.
    is_disk_in_use: bool,
    phase: Phase,
    status: Option<Status>,
    /// Whether the node has reported the present hang of its disk as a problem.
    reports_hang: bool,
    /// Whether a disk of this machine has ever failed an operation or corrupted data.
    disk_failed: bool,
    /// The generation of the database in which a bit was flipped.
    corrupt_generation: Option<u64>,
    corrupt_named_files: BTreeSet<String>,
    /// The number of the last boot in which the node reported that it was quarantined.
    quarantined_in_boot: u64,
    /// The milestones that have been reached, each with its database.
    reached: BTreeSet<(Milestone, usize)>,
}

/// What the clients of a database have achieved on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Milestone {
    /// A write and a linearizable read since the faults ended.
    Served,
    /// The final reads.
    Read,
    /// The final writes and the final read of the journal.
    JournalRead,
}

/// A copy of a data directory.
pub(crate) struct DiskCopy {
    disk: SimulatedDisk,
    corrupt_generation: Option<u64>,
}

/// A handle to one machine. Clones share the same machine.
#[derive(Clone)]
pub(crate) struct Machine {
    pub(crate) number: u64,
    world: World,
    pub(crate) shape: SimulationConfig,
    /// Extra latency of each step of a worker that writes to disk, in microseconds.
    pub(crate) slow_us: Arc<AtomicU64>,
    hang: SharedHang,
    /// The offset of the machine's wall clock from the true time.
    pub(crate) clock_error_ms: Arc<AtomicI64>,
    /// The total time for which the machine's processes have been stopped.
    pub(crate) stopped_ms: Arc<AtomicU64>,
    /// The time for which the machine has been suspended since its process started.
    pub(crate) suspended_ms: Arc<AtomicU64>,
    bucket: Bucket,
    /// The host directory for the scratch files of loads.
    scratch: PathBuf,
    commands: watch::Sender<ProcessCommand>,
    state: Arc<Lock<State>>,
}

/// A command from the simulation driver to the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessCommand {
    Nothing,
    /// Transfer leadership to another node.
    StepDown,
    /// Become a voter or a read replica.
    SetVote(bool),
    /// Be removed from the cluster, and keep running.
    Leave,
    Stop,
}

/// Returns the host name of a machine.
pub(crate) fn name(number: u64) -> String {
    format!("node{number}")
}

fn address(number: u64) -> String {
    format!("{}:{PORT}", name(number))
}

impl Machine {
    pub(crate) fn new(
        number: u64,
        world: &World,
        shape: &SimulationConfig,
        bucket: &Bucket,
        host: &Path,
    ) -> Self {
        let disk = SimulatedDisk::new(world.seed * 10 + number);
        Self {
            number,
            world: world.clone(),
            shape: shape.clone(),
            slow_us: Arc::default(),
            hang: SharedHang::default(),
            clock_error_ms: Arc::default(),
            stopped_ms: Arc::default(),
            suspended_ms: Arc::default(),
            bucket: bucket.clone(),
            scratch: host.join(name(number)),
            commands: watch::channel(ProcessCommand::Nothing).0,
            state: Arc::new(Lock::new(State {
                disk,
                boots: 0,
                phase: Phase::Off,
                status: None,
                reports_hang: false,
                is_disk_in_use: false,
                disk_failed: false,
                corrupt_generation: None,
                corrupt_named_files: BTreeSet::new(),
                quarantined_in_boot: 0,
                reached: BTreeSet::new(),
            })),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.state.lock().phase.clone()
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.state.lock().phase = phase;
    }

    pub(crate) fn disk(&self) -> SimulatedDisk {
        self.state.lock().disk.clone()
    }

    /// Crashes the disk with the given data loss, leaving the state that the next process will
    /// find.
    pub(crate) fn lose(&self, loss: Loss) {
        self.disk_failed();
        let mut state = self.state.lock();
        state.disk = state.disk.crash(loss);
        state.phase = Phase::Off;
        state.status = None;
        drop(state);
        self.commands.send_replace(ProcessCommand::Nothing);
    }

    /// Replaces the disk with an empty one. The machine must be off.
    pub(crate) fn replace_disk(&self) {
        let seed = self.world.seed * 10 + self.number;
        let mut state = self.state.lock();
        (state.disk, state.is_disk_in_use) = (SimulatedDisk::new(!seed), false);
    }

    /// Copies the data directory of a machine that is off.
    pub(crate) fn copy_disk(&self) -> DiskCopy {
        let mut state = self.state.lock();
        let disk = state.disk.crash(Loss::Nothing);
        state.disk = state.disk.crash(Loss::Nothing);
        let corrupt_generation = state.corrupt_generation;
        DiskCopy {
            disk,
            corrupt_generation,
        }
    }

    /// Replaces the data directory with an earlier copy. The machine must be off.
    pub(crate) fn rewind(&self, copy: DiskCopy) {
        let mut state = self.state.lock();
        (state.disk, state.corrupt_generation) = (copy.disk, copy.corrupt_generation);
    }

    /// Makes the disk hang, also for later processes, or lets it continue.
    pub(crate) fn set_hang(&self, hang: Option<Hang>) {
        if std::mem::replace(&mut *self.hang.lock(), hang) != hang {
            self.note(format_args!("has a disk that hangs: {hang:?}"));
        }
        self.state.lock().reports_hang = false;
    }

    pub(crate) fn is_hanging(&self) -> bool {
        self.hang.lock().is_some()
    }

    pub(crate) fn reports_hang(&self) -> bool {
        self.state.lock().reports_hang
    }

    pub(crate) fn send_command(&self, what: ProcessCommand) {
        self.commands.send_replace(what);
    }

    pub(crate) fn status(&self) -> Option<Status> {
        self.state.lock().status.clone()
    }

    /// Returns a part of the last status, without the cost of a copy.
    pub(crate) fn read_status<T>(&self, read: impl FnOnce(&Status) -> T) -> Option<T> {
        self.state.lock().status.as_ref().map(read)
    }

    /// Returns the term in which the node believed that it leads, at its last status.
    pub(crate) fn led_term(&self) -> Option<u64> {
        let state = self.state.lock();
        let status = state.status.as_ref()?;
        (status.role == Role::Leader).then_some(status.term.0)
    }

    pub(crate) fn stopped_time(&self) -> Duration {
        Duration::from_millis(self.stopped_ms.load(Ordering::Relaxed))
    }

    /// Returns whether the clients of all databases have reached `milestone` on this node.
    pub(crate) fn has_reached(&self, milestone: Milestone) -> bool {
        let reached = &self.state.lock().reached;
        (0..self.shape.databases).all(|database| reached.contains(&(milestone, database)))
    }

    pub(crate) fn reach(&self, milestone: Milestone, world: &World) {
        self.state
            .lock()
            .reached
            .insert((milestone, world.database));
    }

    /// Returns the rate of the clock for leases in percent. Two machines differ by up to 10%.
    pub(crate) fn clock_rate(&self) -> u32 {
        *Random::new(self.world.seed, &format!("clock {}", self.number)).pick(&[95, 105])
    }

    fn env(&self, boot: u64, sampler: Arc<Sampler>) -> Env {
        let timer = RuntimeTimer::begin();
        let (slow, sync_us) = (self.slow_us.clone(), self.shape.sync_us);
        let (turns, has_long_entries) = (AtomicU64::new(0), self.shape.databases > 1);
        let is_long = move |every| {
            has_long_entries && turns.fetch_add(1, Ordering::Relaxed).is_multiple_of(every)
        };
        let cost = move |worker| match worker {
            "apply" if is_long(43) => Duration::from_millis(150),
            "lookahead" if is_long(7) => Duration::from_millis(70),
            "log-writer" | "checkpoint" => {
                Duration::from_micros(sync_us + slow.load(Ordering::Relaxed))
            }
            _ => Duration::from_micros(50),
        };
        let seed = Random::new(self.world.seed, &format!("node {} {boot}", self.number)).any();
        Env {
            clock: Arc::new(NodeClock::new(
                timer.clone(),
                self.world.now(),
                self.clock_error_ms.clone(),
                self.suspended_ms.clone(),
                self.clock_rate(),
            )),
            entropy: Arc::new(SimulatedEntropy::new(seed)),
            executor: Arc::new(LimitedExecutor {
                inner: SamplingExecutor {
                    inner: HangingExecutor {
                        inner: SimulatedExecutor::new(timer, cost),
                        hang: self.hang.clone(),
                    },
                    sampler,
                },
                world: self.world.clone(),
            }),
        }
    }

    pub(crate) fn options(
        &self,
        boot: u64,
        disk: SimulatedDisk,
        sampler: Arc<Sampler>,
        sockets: Arc<dyn Sockets>,
    ) -> NodeOptions {
        let mut options = NodeOptions::new(name(self.number));
        options.mode = Some(self.shape.mode);
        options.node_id = NodeId::new(self.number);
        options.raft_address = format!("0.0.0.0:{PORT}");
        options.raft_advertised = Some(address(self.number));
        options.join = (1..=self.shape.nodes).map(address).collect();
        options.bootstrap_expect = u32::try_from(self.shape.nodes).ok();
        options.profile = self.shape.profile;
        if self.shape.is_mixed {
            let random = Random::new(self.world.seed, &format!("profile {}", self.number));
            options.profile = *random.pick(&[Profile::Standard, Profile::Fast, Profile::Wide]);
            options.leader_priority = *random.pick(&[-1, 0, 1]);
        }
        options.rules_max = self.shape.rules_max;
        options.checkpoint = self.shape.checkpoint;
        options.log_segment_bytes = self.shape.log_segment_bytes;
        options.log_retention_entries = self.shape.log_retention_entries;
        if self.shape.has_hanging_disks {
            options.unsynced_bytes_max = UNSYNCED_BYTES_MAX;
        }
        options.key_limits = self.shape.key_limits;
        options.key_age = KEY_AGE;
        let page_bytes = self.shape.page_bytes.to_string();
        options.cluster_settings = [
            ("page_bytes", page_bytes),
            ("pipelined_transactions", self.shape.pipelined.to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into();
        if self.shape.databases > 1 {
            (options.cluster_settings).insert("databases".to_owned(), "true".to_owned());
        }
        if let Some(limit) = self.shape.statements_max {
            let settings = &mut options.cluster_settings;
            settings.insert("statements_max".to_owned(), limit.to_string());
        }
        if let Some(feed) = self.shape.feed {
            feed.configure(&mut options);
        }
        options.backup = self.shape.backup.clone().map(|backup| ContinuousBackup {
            store: self.bucket.connect(self.number),
            interval: backup.interval,
            levels: backup.levels,
            prove: backup.verify,
        });
        let scratch = self.scratch.join(boot.to_string());
        let disk = ScratchDisk::new(&self.world, disk, &scratch);
        options.scratch_directory = Some(scratch);
        options.platform = Some(Platform {
            disk: Arc::new(disk) as Arc<dyn Disk>,
            network: Net::Sockets(sockets),
            env: self.env(boot, sampler),
        });
        options
    }

    /// Runs the machine's process from boot until the driver kills it.
    pub(crate) async fn run(self, sockets: Arc<dyn Sockets>) {
        self.suspended_ms.store(0, Ordering::Relaxed);
        let (boot, disk) = {
            let mut state = self.state.lock();
            state.boots += 1;
            state.phase = Phase::On;
            (state.boots, state.disk.clone())
        };
        self.note(format_args!("started, boot {boot}"));
        let sampler = Sampler::new(&self.world, self.number);
        match Box::pin(Node::start(self.options(
            boot,
            disk,
            sampler.clone(),
            sockets,
        )))
        .await
        {
            Ok(node) => {
                self.state.lock().is_disk_in_use = true;
                sampler.attach(&node.admin());
                self.serve(node, boot, &sampler).await;
            }
            Err(error) => self.handle_start_failure(&error),
        }
        std::future::pending::<()>().await;
    }

    fn note(&self, what: impl std::fmt::Display) {
        self.world
            .note(format_args!("{} {what}", name(self.number)));
    }

    /// Handles a startup failure, which is acceptable only after a disk fault, or if a new disk has
    /// no room for the node's first files.
    fn handle_start_failure(&self, error: &NodeError) {
        let why = format!("failed to start: {error}");
        if self.state.lock().is_disk_in_use || !why.contains("the disk is full") {
            return self.fail(why);
        }
        self.note(&why);
        self.set_phase(Phase::Failed(why));
    }

    /// Returns whether a disk of this machine has ever failed an operation or corrupted data.
    fn disk_failed(&self) -> bool {
        let mut state = self.state.lock();
        state.disk_failed |= state.disk.injected() > 0;
        state.disk_failed
    }

    /// Silently flips a bit in the database file. Returns false if the file does not exist yet.
    pub(crate) fn rot(&self, random: &Random) -> bool {
        let disk = self.disk();
        let serve = disk.list_all().into_iter().filter_map(|path| {
            let generation = path.strip_prefix("db/")?.strip_suffix("/main.db")?;
            Some((generation.parse::<u64>().ok()?, path))
        });
        let Some((generation, path)) = serve.max() else {
            return false;
        };
        if !self.flip_bit(&path, random) {
            return false;
        }
        let mut state = self.state.lock();
        state.disk_failed = true;
        state.corrupt_generation = Some(generation);
        true
    }

    /// Like [`rot_below`](Self::rot_below), for the files of the named databases.
    pub(crate) fn rot_named_file(&self, random: &Random) -> Option<String> {
        let path = self.rot_below("db/tenants/", random)?;
        let mut state = self.state.lock();
        state.disk_failed = true;
        state.corrupt_named_files.insert(path.clone());
        Some(path)
    }

    /// Returns whether the disk still has a named database's file that has rotted.
    pub(crate) fn has_corrupt_named_file(&self) -> bool {
        let paths = self.disk().list_all();
        paths
            .iter()
            .any(|path| self.state.lock().corrupt_named_files.contains(path))
    }

    /// Silently flips a bit in a file of `directory`, and returns that file's path.
    pub(crate) fn rot_below(&self, directory: &str, random: &Random) -> Option<String> {
        let mut paths = self.disk().list_all();
        paths.retain(|path| path.starts_with(directory));
        let path = (!paths.is_empty()).then(|| random.pick(&paths))?;
        self.flip_bit(path, random).then(|| path.clone())
    }

    /// Returns false if the file is empty.
    fn flip_bit(&self, path: &str, random: &Random) -> bool {
        let disk = self.disk();
        let bytes = disk.read_file(path).map_or(0, |bytes| bytes.len() as u64);
        if bytes > 0 {
            disk.flip(path, random.below(bytes), 1 << random.below(8));
        }
        bytes > 0
    }

    /// Returns the generation of the database that is known to be corrupt.
    pub(crate) fn corrupt_generation(&self) -> Option<u64> {
        self.state.lock().corrupt_generation
    }

    /// Marks the process as failed, which is acceptable only after a disk fault. A corrupt page
    /// that is not repaired from another node in time counts as such a fault.
    fn fail(&self, why: String) {
        self.note(&why);
        if self.disk().injected() == 0 && !self.disk_failed() {
            self.world.problem(format_args!(
                "{} exited without a disk fault: {why}",
                name(self.number)
            ));
        }
        self.set_phase(Phase::Failed(why));
    }

    /// Records that the node is quarantined, which is acceptable only after a disk fault. The node
    /// then repairs itself.
    pub(crate) fn record_quarantine(&self) {
        let mut state = self.state.lock();
        if state.quarantined_in_boot == state.boots {
            return;
        }
        state.quarantined_in_boot = state.boots;
        drop(state);
        self.world.count(QUARANTINED);
        if !self.disk_failed() {
            self.world.problem(format_args!(
                "{} is quarantined without a disk fault",
                name(self.number)
            ));
        }
    }

    async fn serve(&self, node: Node, boot: u64, sampler: &Sampler) {
        let mut tasks = JoinSet::new();
        let api = journal::api(&self.world, self, &node, boot);
        crate::workload::spawn(&mut tasks, (&self.world, self, boot), &node, &api);
        let mut commands = self.commands.subscribe();
        loop {
            tokio::select! {
                biased;
                failure = node.failed() => return self.fail(format!("{failure:?}")),
                entered = join_error(&node) => {
                    self.world.problem(format_args!("{} failed to join the cluster: {entered}", name(self.number)));
                    return;
                }
                () = wait_for_command(&mut commands) => {}
                () = tokio::time::sleep(STATUS_INTERVAL) => {
                    sampler.sample();
                    self.sample_status(&node.status());
                    self.sample_problems(&node);
                }
            }
            let command = *commands.borrow_and_update();
            match command {
                ProcessCommand::Nothing => {}
                ProcessCommand::StepDown => {
                    self.step_down(&node).await;
                    self.commands.send_replace(ProcessCommand::Nothing);
                }
                ProcessCommand::SetVote(_) | ProcessCommand::Leave => {
                    // The change can take long, and must not delay the next command.
                    let (admin, id, world) = (node.admin(), node.id(), self.world.clone());
                    tasks.spawn(change_membership(admin, id, command, world));
                    self.commands.send_replace(ProcessCommand::Nothing);
                }
                ProcessCommand::Stop => break,
            }
        }
        self.sample_status(&node.status());
        tasks.shutdown().await;
        api.end_queue(DRAIN_MAX).await;
        node.stop().await;
        self.note("stopped");
        self.set_phase(Phase::Stopped);
    }

    async fn step_down(&self, node: &Node) {
        let stepped = node.admin().step_down(None, Duration::from_secs(1)).await;
        self.note(format_args!("stepped down: {stepped:?}"));
    }

    fn sample_status(&self, status: &Status) {
        if status.role == Role::Leader {
            self.world.leads(self.number, status.term.0);
        }
        let mismatches = status.metrics.get("checksum_mismatches_total");
        if mismatches.is_none_or(|count| *count > 0.0) {
            self.world.problem(format_args!(
                "{} reported a checksum mismatch with its leader",
                name(self.number)
            ));
        }
        let previous = self.state.lock().status.replace(status.clone());
        if let Some(previous) = previous {
            limits::count_aging(&self.world, &previous, status);
        }
    }

    fn sample_problems(&self, node: &Node) {
        if self.hang.lock().is_none() {
            return;
        }
        let admin = node.admin();
        let monitor = admin.monitor().expect("every node has a monitor");
        let mut problems = monitor.own_problems().into_iter();
        self.state.lock().reports_hang =
            problems.any(|it| it.kind == ProblemKind::DiskStalled.name());
    }
}

async fn change_membership(admin: Arc<dyn Admin>, id: NodeId, what: ProcessCommand, world: World) {
    let wait = Duration::from_secs(3);
    let (counter, changed) = match what {
        ProcessCommand::SetVote(true) => (CHANGES[0], admin.set_vote(id, true, wait).await),
        ProcessCommand::SetVote(false) => (CHANGES[1], admin.set_vote(id, false, wait).await),
        _ => (CHANGES[2], admin.remove(id, wait).await),
    };
    world.note(format_args!("node {id} {what:?}: {changed:?}"));
    if changed.is_ok() {
        world.count(counter);
    }
}

async fn wait_for_command(commands: &mut watch::Receiver<ProcessCommand>) {
    if *commands.borrow() == ProcessCommand::Nothing {
        // The sender lives as long as the machine.
        commands.changed().await.ok();
    }
}

/// Completes only if the node fails to join the cluster.
async fn join_error(node: &Node) -> NodeError {
    match node.entered().await {
        Err(error) => error,
        Ok(()) => std::future::pending().await,
    }
}
