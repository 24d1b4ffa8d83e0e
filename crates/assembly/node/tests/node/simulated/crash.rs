//! Injects a fault at every disk call that a node makes: a transient error, a permanent error, a
//! full disk, or a crash with each kind of data loss. After a restart the node must work,
//! acknowledged writes must be present, and rejected writes must be absent.
//!
//! There are two scenarios. The first is the lifecycle of a single-node cluster from its first disk
//! call (identity, votes, log, checkpoint, position, restart). The second is the repair of a
//! diverged node in a three-node cluster (quarantine, snapshot installation, catching up). The log,
//! the store and snapshots have their own crash tests, which cover far more states. These tests
//! cover the combination. They try a fixed sample of the calls, except in the suite `sweeps`.

use super::divergence::{alter_database, assert_rows_intact, wait_until_converged};
use super::mode::test_in_mode;
use super::world::{LIMIT, World, rows, simulated, write};
use crate::sweeps_all;
use sqlrep_core::{ReadLevel, Retry};
use sqlrep_disk::{Fault, Loss, SimulatedDisk};
use sqlrep_node::Node;
use sqlrep_sql::{Request, Value};
use std::io::Write;
use std::time::Duration;

/// Number of initial rows. It exceeds the number of writes between two reset points, so that the
/// base file contains rows.
const ROWS: i64 = 100;

/// Index of the node whose disk fails.
const DAMAGED: usize = 0;

/// Minimum number of injected faults, which detects a scenario that has become trivial by accident.
/// Both minimums are below the counts measured with one kind of fault per call.
const LIFECYCLE_STATES_MIN: u64 = 100;
const REPAIR_STATES_MIN: u64 = 100;

/// The fault to inject at one disk call.
#[derive(Clone, Copy, Debug)]
enum Injection {
    FailsOnce,
    FailsPermanently,
    Full,
    Crashes(Loss),
}

const INJECTIONS: [Injection; 6] = [
    Injection::FailsOnce,
    Injection::Crashes(Loss::Nothing),
    Injection::FailsPermanently,
    Injection::Crashes(Loss::Everything),
    Injection::Full,
    Injection::Crashes(Loss::Random { seed: 1 }),
];

/// Environment variable that tests every kind of fault at every call. By default, successive calls
/// rotate through the kinds.
const FULL_VARIABLE: &str = "SQLREP_TEST_FULL";

/// Returns the distance between two calls that get a fault. The distance of the sample has no
/// factor in common with the number of kinds, so that it includes each kind.
fn stride() -> u8 {
    if sweeps_all() { 1 } else { 7 }
}

fn injections(call: u64) -> Vec<Injection> {
    match std::env::var_os(FULL_VARIABLE) {
        Some(_) => INJECTIONS.to_vec(),
        None => vec![INJECTIONS[usize::try_from(call).unwrap() % INJECTIONS.len()]],
    }
}

impl Injection {
    fn arm(self, world: &World, at: usize, call: u64) {
        let disk = &world.disks[at];
        match self {
            Self::FailsOnce => disk.inject(Fault::io(call)),
            Self::FailsPermanently => disk.inject(Fault::io(call).forever()),
            Self::Full => disk.inject(Fault::full(call)),
            Self::Crashes(_) => disk.crash_at(call),
        }
    }

    /// Returns whether the fault was injected. If it wasn't, asserts that the run ended before
    /// reaching `call`.
    fn was_injected(self, disk: &SimulatedDisk, before: u64, call: u64) -> bool {
        let (was_injected, made) = (disk.injected() > 0, disk.calls() - before);
        assert!(
            was_injected || made < call,
            "{self:?} was not injected at call {call} of {made}"
        );
        was_injected
    }

    fn loss(self, call: u64) -> Loss {
        match self {
            Self::Crashes(Loss::Random { .. }) => Loss::Random { seed: call },
            Self::Crashes(loss) => loss,
            _ => Loss::Random { seed: call },
        }
    }
}

/// Counts of the runs in which a fault was injected and of those in which none was.
#[derive(Clone, Copy, Default)]
struct Coverage {
    injected: u64,
    /// Runs that ended before the call that was to fail.
    missed: u64,
}

impl Coverage {
    fn count(&mut self, was_injected: bool) {
        *if was_injected {
            &mut self.injected
        } else {
            &mut self.missed
        } += 1;
    }

    /// Prints the counts. Fails if too few faults were injected, or if too many runs ended before
    /// their fault.
    fn report(self, scenario: &str, calls: u64, injected_min: u64) {
        let Self { injected, missed } = self;
        // The test harness would hide `eprintln!` output for a passing test.
        let mut terminal = std::io::stderr();
        writeln!(
            terminal,
            "{scenario}: {injected} states over {calls} calls; {missed} runs ended before their fault"
        )
        .unwrap();
        assert!(injected >= injected_min / u64::from(stride()) && missed <= injected / 10);
    }
}

/// The outcomes of the writes, by row ID.
#[derive(Default)]
struct Written {
    acknowledged: Vec<i64>,
    rejected: Vec<i64>,
    next: i64,
}

impl Written {
    /// Inserts the next row. Returns `false` if the node has failed or the write timed out.
    async fn insert(&mut self, node: &Node) -> bool {
        let id = self.next;
        self.next += 1;
        let request = Request::execute(format!("INSERT INTO t VALUES ({id}, 'row')"));
        tokio::select! {
            biased;
            outcome = Box::pin(node.execute(request)) => match outcome {
                Ok(_) => self.acknowledged.push(id),
                Err(error) if error.retry() == Retry::Ambiguous => {}
                Err(_) => self.rejected.push(id),
            },
            _ = node.failed() => return false,
            () = tokio::time::sleep(LIMIT) => return false,
        }
        true
    }

    /// Asserts that every acknowledged row is present and every rejected row is absent.
    async fn check(&self, node: &Node) {
        let found = rows(
            node,
            "SELECT id FROM t ORDER BY id",
            ReadLevel::Linearizable,
        )
        .await;
        let found: Vec<i64> = found
            .unwrap()
            .into_iter()
            .map(|row| match row[0] {
                Value::Integer(id) => id,
                ref other => panic!("{other:?}"),
            })
            .collect();
        for id in &self.acknowledged {
            assert!(
                found.contains(id),
                "acknowledged row {id} is missing: {found:?}"
            );
        }
        for id in &self.rejected {
            assert!(
                !found.contains(id),
                "rejected row {id} is present: {found:?}"
            );
        }
    }
}

/// Starts a node and waits until it is ready. Returns `None` if a fault prevents that.
async fn try_start(world: &mut World, at: usize) -> Option<Node> {
    let node = world.start_one(at).await.ok()?;
    tokio::select! {
        biased;
        ready = Box::pin(node.ready(LIMIT)) => ready.ok(),
        _ = node.failed() => None,
    }?;
    Some(node)
}

/// Starts a new node, writes, restarts it and writes again. Returns at the first failure, with the
/// progress recorded in `written`.
async fn run_lifecycle(world: &mut World, written: &mut Written) {
    let Some(node) = try_start(world, 0).await else {
        return;
    };
    let create = Request::execute("CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, text)");
    tokio::select! {
        biased;
        created = Box::pin(node.execute(create)) => if created.is_err() { return },
        _ = node.failed() => return,
        () = tokio::time::sleep(LIMIT) => return,
    }
    for _ in 0..4 {
        if !written.insert(&node).await {
            return;
        }
    }
    if tokio::time::timeout(LIMIT, Box::pin(node.stop()))
        .await
        .is_err()
    {
        return;
    }
    let Some(node) = try_start(world, 0).await else {
        return;
    };
    for _ in 0..2 {
        if !written.insert(&node).await {
            return;
        }
    }
}

/// Restarts the node on the surviving disk contents, checks its rows, and checks that it accepts a
/// write.
async fn assert_recovers(world: &mut World, written: &mut Written) {
    let node = try_start(world, 0)
        .await
        .expect("the node should start once the disk works again");
    let create = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, text)";
    write(&node, create.to_owned()).await;
    written.check(&node).await;
    assert!(written.insert(&node).await);
    written.check(&node).await;
    Box::pin(node.stop()).await;
}

/// Returns the number of disk calls in a lifecycle without faults.
fn lifecycle_call_count() -> u64 {
    let mut calls = 0;
    simulated(async || {
        let mut world = World::with_size(21, 1);
        run_lifecycle(&mut world, &mut Written::default()).await;
        calls = world.disks[0].calls();
    });
    calls
}

fn node_survives_a_fault_at_any_disk_call_of_its_lifecycle() {
    let (calls, mut coverage) = (lifecycle_call_count(), Coverage::default());
    for call in (1..=calls).step_by(stride().into()) {
        for injection in injections(call) {
            simulated(async || {
                let (mut world, mut written) = (World::with_size(21, 1), Written::default());
                injection.arm(&world, 0, call);
                run_lifecycle(&mut world, &mut written).await;
                coverage.count(injection.was_injected(&world.disks[0], 0, call));
                world.power_loss(0, injection.loss(call));
                assert_recovers(&mut world, &mut written).await;
            });
        }
    }
    coverage.report(
        "faults during a node's lifecycle",
        calls,
        LIFECYCLE_STATES_MIN,
    );
}

/// Starts a node with a diverged database alongside two healthy nodes, and injects a fault at one
/// disk call of its repair. Then restarts the node on the surviving disk contents, and checks that
/// all nodes converge.
///
/// Returns the number of disk calls, and whether the fault was injected.
async fn run_repair(disks: &[SimulatedDisk], call: u64, injection: Injection) -> (u64, bool) {
    let mut world = World::new(31);
    world.disks = disks.iter().map(|disk| disk.crash(Loss::Nothing)).collect();
    let mut nodes = vec![
        world.start_one(1).await.unwrap(),
        world.start_one(2).await.unwrap(),
    ];
    for node in &nodes {
        Box::pin(node.ready(LIMIT)).await.unwrap();
    }
    let before = world.disks[DAMAGED].calls();
    injection.arm(&world, DAMAGED, call);
    let damaged = try_start(&mut world, DAMAGED).await;
    for id in [-1, -2] {
        write(&nodes[0], format!("REPLACE INTO t VALUES ({id}, 'new')")).await;
    }
    if let Some(damaged) = &damaged {
        let done = async {
            while damaged.status().metrics["state_repairs_total"] < 1.0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            biased;
            _ = damaged.failed() => {}
            _ = tokio::time::timeout(LIMIT, done) => {}
        }
    }
    let calls = world.disks[DAMAGED].calls() - before;
    let was_injected = injection.was_injected(&world.disks[DAMAGED], before, call);
    drop(damaged);
    world.power_loss(DAMAGED, injection.loss(call));
    nodes.insert(DAMAGED, world.start_one(DAMAGED).await.unwrap());
    for id in [-3, -4] {
        write(&nodes[1], format!("REPLACE INTO t VALUES ({id}, 'new')")).await;
    }
    wait_until_converged(&nodes).await;
    assert_rows_intact(&nodes, ROWS).await;
    // Simulated workers end with the runtime, and a job that is still queued would leak its node.
    drop(nodes);
    tokio::time::sleep(Duration::from_secs(1)).await;
    (calls, was_injected)
}

fn node_survives_a_fault_at_any_disk_call_of_its_repair() {
    let mut disks = Vec::new();
    simulated(async || {
        let mut world = World::new(31);
        world.populate(ROWS).await;
        alter_database(&world.disks[DAMAGED]);
        disks = world.disks;
    });
    let mut calls = 0;
    simulated(async || calls = run_repair(&disks, u64::MAX, Injection::FailsOnce).await.0);
    let mut coverage = Coverage::default();
    for call in (1..=calls).step_by(stride().into()) {
        for injection in injections(call) {
            simulated(async || coverage.count(run_repair(&disks, call, injection).await.1));
        }
    }
    coverage.report("faults during a node's repair", calls, REPAIR_STATES_MIN);
}

test_in_mode!(
    page, Page:
    node_survives_a_fault_at_any_disk_call_of_its_lifecycle,
    node_survives_a_fault_at_any_disk_call_of_its_repair,
);

test_in_mode!(
    statement, Statement:
    node_survives_a_fault_at_any_disk_call_of_its_lifecycle,
    #[ignore = "slow, and both modes share the repair code; run by `cargo xtask e2e`"]
    node_survives_a_fault_at_any_disk_call_of_its_repair,
);
