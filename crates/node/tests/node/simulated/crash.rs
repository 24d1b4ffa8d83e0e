//! Injects a fault at every disk call that a node makes: a transient error, a permanent error, a
//! full disk, or a crash with each kind of data loss. After a restart the node must work,
//! acknowledged writes must be present, and rejected writes must be absent.
//!
//! There are two scenarios. The first is the lifecycle of a single-node cluster from its first disk
//! call (identity, votes, log, checkpoint, position, restart). The second is the repair of a
//! diverged node in a three-node cluster (quarantine, snapshot installation, catching up). The log,
//! the store and snapshots have their own crash tests, which cover far more states. These tests
//! cover the combination.

use super::divergence::{agree, alter, equal};
use super::mode::test_in_mode;
use super::world::{LIMIT, World, rows, simulated, write};
use sqlrep_core::{ReadLevel, Retry};
use sqlrep_disk::{Fault, Loss, SimulatedDisk};
use sqlrep_node::Node;
use sqlrep_sql::{Request, Value};
use std::io::Write;
use std::time::Duration;

/// Number of initial rows. It exceeds the number of writes between two reset points, so that the
/// base file contains rows.
const FILLED: i64 = 100;

/// Index of the node whose disk fails.
const SICK: usize = 0;

/// Minimum number of injected faults, which detects a scenario that has become trivial by accident.
/// Both minimums are below the counts measured with one kind of fault per call.
const LIFE_STATES_MIN: u64 = 100;
const REPAIR_STATES_MIN: u64 = 100;

/// The fault to inject at one disk call.
#[derive(Clone, Copy, Debug)]
enum Strike {
    FailsOnce,
    FailsForEver,
    Full,
    Dies(Loss),
}

const STRIKES: [Strike; 6] = [
    Strike::FailsOnce,
    Strike::Dies(Loss::Nothing),
    Strike::FailsForEver,
    Strike::Dies(Loss::Everything),
    Strike::Full,
    Strike::Dies(Loss::Random { seed: 1 }),
];

/// Environment variable that tests every kind of fault at every call. By default, successive calls
/// rotate through the kinds.
const EVERY: &str = "SQLREP_TEST_EVERY_STRIKE";

fn strikes(call: u64) -> Vec<Strike> {
    match std::env::var_os(EVERY) {
        Some(_) => STRIKES.to_vec(),
        None => vec![STRIKES[usize::try_from(call).unwrap() % STRIKES.len()]],
    }
}

impl Strike {
    fn arm(self, world: &World, at: usize, call: u64) {
        let disk = &world.disks[at];
        match self {
            Self::FailsOnce => disk.inject(Fault::io(call)),
            Self::FailsForEver => disk.inject(Fault::io(call).forever()),
            Self::Full => disk.inject(Fault::full(call)),
            Self::Dies(_) => disk.crash_at(call),
        }
    }

    /// Returns whether the fault was injected. If it wasn't, asserts that the run ended before
    /// reaching `call`.
    fn fell(self, disk: &SimulatedDisk, before: u64, call: u64) -> bool {
        let (fell, made) = (disk.injected() > 0, disk.calls() - before);
        assert!(
            fell || made < call,
            "{self:?} was not injected at call {call} of {made}"
        );
        fell
    }

    fn loss(self, call: u64) -> Loss {
        match self {
            Self::Dies(Loss::Random { .. }) => Loss::Random { seed: call },
            Self::Dies(loss) => loss,
            _ => Loss::Random { seed: call },
        }
    }
}

/// Counts of the runs in which a fault was injected and of those in which none was.
#[derive(Clone, Copy, Default)]
struct Tried {
    struck: u64,
    /// Runs that ended before the call that was to fail.
    beyond: u64,
}

impl Tried {
    fn count(&mut self, fell: bool) {
        *if fell {
            &mut self.struck
        } else {
            &mut self.beyond
        } += 1;
    }

    /// Prints the counts. Fails if too few faults were injected, or if too many runs ended before
    /// their fault.
    fn tell(self, story: &str, calls: u64, struck_min: u64) {
        let Self { struck, beyond } = self;
        // The test harness would hide `eprintln!` output for a passing test.
        let mut terminal = std::io::stderr();
        writeln!(
            terminal,
            "{story}: {struck} states over {calls} calls; {beyond} runs ended before their fault"
        )
        .unwrap();
        assert!(struck >= struck_min && beyond <= struck / 10);
    }
}

/// The outcomes of the writes, by row ID.
#[derive(Default)]
struct Written {
    acknowledged: Vec<i64>,
    refused: Vec<i64>,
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
                Err(_) => self.refused.push(id),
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
        for id in &self.refused {
            assert!(!found.contains(id), "rejected row {id} is present: {found:?}");
        }
    }
}

/// Starts a node and waits until it is ready. Returns `None` if a fault prevents that.
async fn started(world: &mut World, at: usize) -> Option<Node> {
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
async fn life(world: &mut World, written: &mut Written) {
    let Some(node) = started(world, 0).await else {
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
    let Some(node) = started(world, 0).await else {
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
async fn works(world: &mut World, written: &mut Written) {
    let node = started(world, 0)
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
fn calls_of_a_life() -> u64 {
    let mut calls = 0;
    simulated(async || {
        let mut world = World::of(21, 1);
        life(&mut world, &mut Written::default()).await;
        calls = world.disks[0].calls();
    });
    calls
}

fn a_node_survives_trouble_at_any_call_of_its_life() {
    let (calls, mut tried) = (calls_of_a_life(), Tried::default());
    for call in 1..=calls {
        for strike in strikes(call) {
            simulated(async || {
                let (mut world, mut written) = (World::of(21, 1), Written::default());
                strike.arm(&world, 0, call);
                life(&mut world, &mut written).await;
                tried.count(strike.fell(&world.disks[0], 0, call));
                world.power_loss(0, strike.loss(call));
                works(&mut world, &mut written).await;
            });
        }
    }
    tried.tell("faults during a node's lifecycle", calls, LIFE_STATES_MIN);
}

/// Starts a node with a diverged database alongside two healthy nodes, and injects a fault at one
/// disk call of its repair. Then restarts the node on the surviving disk contents, and checks that
/// all nodes converge.
///
/// Returns the number of disk calls, and whether the fault was injected.
async fn repaired(disks: &[SimulatedDisk], call: u64, strike: Strike) -> (u64, bool) {
    let mut world = World::begin(31);
    world.disks = disks.iter().map(|disk| disk.crash(Loss::Nothing)).collect();
    let mut nodes = vec![
        world.start_one(1).await.unwrap(),
        world.start_one(2).await.unwrap(),
    ];
    for node in &nodes {
        Box::pin(node.ready(LIMIT)).await.unwrap();
    }
    let before = world.disks[SICK].calls();
    strike.arm(&world, SICK, call);
    let sick = started(&mut world, SICK).await;
    for id in [-1, -2] {
        write(&nodes[0], format!("REPLACE INTO t VALUES ({id}, 'new')")).await;
    }
    if let Some(sick) = &sick {
        let done = async {
            while sick.status().metrics["state_repairs_total"] < 1.0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            biased;
            _ = sick.failed() => {}
            _ = tokio::time::timeout(LIMIT, done) => {}
        }
    }
    let calls = world.disks[SICK].calls() - before;
    let fell = strike.fell(&world.disks[SICK], before, call);
    drop(sick);
    world.power_loss(SICK, strike.loss(call));
    nodes.insert(SICK, world.start_one(SICK).await.unwrap());
    for id in [-3, -4] {
        write(&nodes[1], format!("REPLACE INTO t VALUES ({id}, 'new')")).await;
    }
    equal(&nodes).await;
    agree(&nodes, FILLED).await;
    (calls, fell)
}

fn a_node_survives_trouble_at_any_call_of_its_repair() {
    let mut disks = Vec::new();
    simulated(async || {
        let mut world = World::begin(31);
        world.filled(FILLED).await;
        alter(&world.disks[SICK]);
        disks = world.disks;
    });
    let mut calls = 0;
    simulated(async || calls = repaired(&disks, u64::MAX, Strike::FailsOnce).await.0);
    let mut tried = Tried::default();
    for call in 1..=calls {
        for strike in strikes(call) {
            simulated(async || tried.count(repaired(&disks, call, strike).await.1));
        }
    }
    tried.tell("faults during a node's repair", calls, REPAIR_STATES_MIN);
}

test_in_mode!(
    page, Page:
    a_node_survives_trouble_at_any_call_of_its_life,
    a_node_survives_trouble_at_any_call_of_its_repair,
);

test_in_mode!(
    statement, Statement:
    a_node_survives_trouble_at_any_call_of_its_life,
    #[ignore = "slow, and both modes share the repair code; run by `cargo xtask e2e`"]
    a_node_survives_trouble_at_any_call_of_its_repair,
);
