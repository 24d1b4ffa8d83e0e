//! Races writes and changes of the catalog with power losses, partitions, checkpoints,
//! snapshots and an unreliable backup.

use super::backups::{back_up, restore_all};
use super::{assert_equal, at_level, catalog, open, start, write};
use crate::simulated::memory_store::{MemoryStore, default_backup};
use crate::simulated::mode::test_in_both_modes;
use crate::simulated::sessions::{integers, request_of};
use crate::simulated::world::{LIMIT, World, simulated};
use futures_util::future::join_all;
use sqlrep_core::{IdempotencyKey, ReadLevel, Retry, WriteError};
use sqlrep_disk::Loss;
use sqlrep_env::{Entropy, SimulatedEntropy};
use sqlrep_node::Node;
use sqlrep_service::{Admin, CommitKind, RunOptions, SessionOptions, WriteOptions};
use sqlrep_sql::{Begin, Request};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

const NAMES: [&str; 5] = ["default", "a", "b", "c", "d"];

/// A run has at least this many faults, and more than this many acknowledged writes.
const FAULTS: usize = 8;
const WRITES: usize = 100;

thread_local! {
    static TURNS: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default)]
struct Ledger {
    /// The acknowledged writes by their numbers, with the name to which each was sent.
    acknowledged: BTreeMap<i64, &'static str>,
    rejected: BTreeSet<i64>,
}

struct Race {
    random: SimulatedEntropy,
    admins: RefCell<Vec<Arc<dyn Admin>>>,
    /// Notified when a node starts again after a power loss.
    restarts: [Notify; 3],
    ledger: RefCell<Ledger>,
    backup: Arc<MemoryStore>,
    next: Cell<i64>,
    is_over: Cell<bool>,
}

impl Race {
    fn below(&self, limit: usize) -> usize {
        usize::try_from(self.random.next() % limit as u64).unwrap()
    }

    /// Runs `work` on any node. A restart of that node ends it, as it would end a connection. The
    /// handles of the earlier run would otherwise keep the caller waiting for a leader.
    async fn on_any_node<T>(&self, work: impl AsyncFnOnce(&dyn Admin) -> Option<T>) -> Option<T> {
        let at = self.below(3);
        let admin = self.admins.borrow()[at].clone();
        tokio::select! {
            biased;
            () = self.restarts[at].notified() => None,
            result = timeout(LIMIT, work(&*admin)) => result.ok().flatten(),
        }
    }

    async fn pause(&self, millis_max: usize) {
        sleep(Duration::from_millis(1 + self.below(millis_max) as u64)).await;
    }

    /// Returns whether the write is known to have taken effect, or known not to.
    async fn write(admin: &dyn Admin, name: &str, x: i64) -> Option<bool> {
        let Ok(database) = admin.catalog()?.open(name).await else {
            return Some(false);
        };
        let insert = request_of(&[&format!(
            "INSERT INTO t VALUES ({x}, randomblob({}))",
            x % 7 * 900
        )]);
        if x % 5 == 0 {
            let session = database
                .open(SessionOptions::new(Begin::Immediate).into())
                .await
                .ok()?;
            let reply = database
                .run(session, insert, RunOptions::default())
                .await
                .ok()?;
            database
                .commit(session, CommitKind::Once.into())
                .await
                .ok()?;
            return Some(!reply.all_failed());
        }
        let options = WriteOptions {
            wait_max: Some(Duration::from_secs(2)),
            key: (x % 2 == 0).then(|| IdempotencyKey::new(&x.to_string()).unwrap()),
            ..WriteOptions::default()
        };
        let mut result = database.execute(insert.clone(), options.clone()).await;
        let is_unknown = |error: &WriteError| error.retry() == Retry::Ambiguous;
        if options.key.is_some() && result.as_ref().is_err_and(is_unknown) {
            result = Ok(database.execute(insert, options).await.ok()?);
        }
        match result {
            Ok(response) => Some(!response.reply.all_failed()),
            Err(error) => error.is_rejection().then_some(false),
        }
    }

    async fn run_client(&self) {
        while !self.is_over.get() {
            let (name, x) = (
                NAMES[self.below(NAMES.len())],
                self.next.replace(self.next.get() + 1),
            );
            let write = async |admin: &dyn Admin| Self::write(admin, name, x).await;
            match self.on_any_node(write).await {
                Some(true) => drop(self.ledger.borrow_mut().acknowledged.insert(x, name)),
                Some(false) => drop(self.ledger.borrow_mut().rejected.insert(x)),
                None => {}
            }
            self.pause(60).await;
        }
    }

    /// Gives a name to a new database. Only this task changes that name, and nothing is purged that
    /// had a write, so each write must end up in a database whose last name starts with it.
    async fn replace(&self, admin: &dyn Admin, name: &str, number: usize) -> Option<()> {
        let catalog = admin.catalog()?;
        match self.below(4) {
            0 => catalog
                .rename(name, &format!("{name} {number}"))
                .await
                .ok()?,
            1 => drop(catalog.delete(name).await.ok()?),
            2 => {
                let scratch = format!("scratch {name} {number}");
                catalog.fork(name, &scratch).await.ok()?;
                catalog
                    .purge(catalog.delete(&scratch).await.ok()?)
                    .await
                    .ok()?;
            }
            _ => {}
        }
        catalog.fork("template", name).await.ok().map(drop)
    }

    async fn run_operator(&self, name: &str) {
        for number in (0..).take_while(|_| !self.is_over.get()) {
            self.pause(2500).await;
            let replace = async |admin: &dyn Admin| self.replace(admin, name, number).await;
            self.on_any_node(replace).await;
        }
    }

    /// Checks that the backup has every write that preceded an index which counts as backed up.
    async fn run_auditor(&self) {
        while !self.is_over.get() {
            self.pause(2000).await;
            let written = self.ledger.borrow().acknowledged.clone();
            let stored = async |admin: &dyn Admin| {
                admin.catalog()?.list().await.ok()?;
                admin
                    .backed_up(admin.applied_index()?, Duration::from_secs(5))
                    .await
                    .ok()
            };
            if self.on_any_node(stored).await.is_some() {
                let all = restore_all(&self.backup).await;
                let stored = BTreeSet::from_iter(all.into_iter().flat_map(|it| it.3));
                assert_eq!(written.keys().find(|x| !stored.contains(x)), None);
            }
        }
    }

    /// Checks that the backup has exactly the cluster's live databases.
    async fn check_backup(&self, node: &Node) {
        self.backup.contents().lost_responses = 0;
        back_up(node).await;
        let mut expected = Vec::new();
        for database in catalog(node).list().await.unwrap() {
            if database.deleted_ms.is_none() {
                let (select, level) = (
                    Request::query("SELECT x FROM t"),
                    at_level(ReadLevel::Linearizable),
                );
                let rows = open(node, &database.name).await.query(select, level).await;
                let values = integers(&rows.unwrap().reply).concat();
                expected.push((database.name, database.id.0, true, values));
            }
        }
        let mut stored = restore_all(&self.backup).await;
        stored.retain(|it| it.2);
        stored.sort();
        expected.sort();
        assert_eq!(stored, expected);
        let notes = &self.backup.contents().notes;
        assert_eq!(
            notes.keys().find(|name| name.ends_with("sqlrep-lost")),
            None
        );
    }

    async fn run_faults(&self, world: &mut World, nodes: &mut Vec<Node>) {
        for fault in 0..2 * FAULTS {
            // A seed doesn't fix the order in which tokio wakes tasks, and in some runs the faults
            // leave little time with a leader.
            if fault >= FAULTS && self.ledger.borrow().acknowledged.len() > WRITES {
                break;
            }
            self.pause(1500).await;
            let at = self.below(3);
            let status = nodes[at].status();
            assert_eq!(
                (status.metrics["state_repairs_total"], status.out_of_service),
                (0.0, None)
            );
            match self.below(4) {
                0 => drop(
                    nodes[at]
                        .admin()
                        .step_down(None, Duration::from_secs(2))
                        .await,
                ),
                1 => {
                    world.network.isolate(nodes[at].id());
                    self.pause(4000).await;
                    world.network.heal();
                }
                _ => {
                    drop(nodes.remove(at));
                    world.power_loss(
                        at,
                        Loss::Random {
                            seed: self.random.next(),
                        },
                    );
                    self.pause(3000).await;
                    nodes.insert(at, world.start_one(at).await.unwrap());
                    self.admins.borrow_mut()[at] = nodes[at].admin();
                    self.restarts[at].notify_waiters();
                }
            }
        }
        self.is_over.set(true);
    }

    async fn check(&self, nodes: &[Node]) {
        let (catalog, mut found) = (catalog(&nodes[0]), BTreeMap::new());
        for database in catalog.list().await.unwrap() {
            let mut name = database.name;
            if name.starts_with("scratch") {
                continue;
            }
            if database.deleted_ms.is_some() {
                name = format!("{name} {}", database.id);
                catalog.undelete(database.id, &name).await.unwrap();
            }
            let (select, level) = (
                Request::query("SELECT x FROM t"),
                at_level(ReadLevel::Linearizable),
            );
            let rows = open(&nodes[1], &name)
                .await
                .query(select, level)
                .await
                .unwrap();
            for row in integers(&rows.reply) {
                let first_name = name.split(' ').next().unwrap().to_owned();
                assert_eq!(
                    found.insert(row[0], first_name),
                    None,
                    "{row:?} was written twice"
                );
            }
        }
        let ledger = self.ledger.take();
        assert!(
            ledger.acknowledged.len() > WRITES,
            "{}",
            ledger.acknowledged.len()
        );
        for (x, name) in &ledger.acknowledged {
            assert_eq!(found.get(x).map(String::as_str), Some(*name), "write {x}");
        }
        assert_eq!(ledger.rejected.iter().find(|x| found.contains_key(x)), None);
    }
}

async fn race(seed: u64) {
    let mut world = World::new(seed);
    world.log_retention_entries = if seed.is_multiple_of(2) { 1 } else { 1000 };
    world.configure = |id, options| {
        options.checkpoint.age_max = Duration::from_millis(300 * id);
        // The nodes differ in what they spill.
        options.version_bytes_max = (128 << 10) << (2 * id);
    };
    // A slow turn of the apply worker makes a node in statement mode execute other entries early.
    TURNS.set(0);
    world.cost = |worker| {
        TURNS.set(TURNS.get() + u32::from(worker == "apply"));
        let is_slow = worker == "apply" && TURNS.get().is_multiple_of(37);
        Duration::from_micros(if is_slow { 400_000 } else { 50 })
    };
    let backup = Arc::new(MemoryStore::default());
    let options = world.backup.insert(default_backup(backup.clone()));
    options.levels.merge = [2, 5].map(Duration::from_secs).into();
    options.levels.snapshot = Duration::from_secs(11);
    backup.contents().upload_time = Duration::from_millis(seed % 4 * 40);
    backup.contents().lost_responses = [0, 13, 101][usize::try_from(seed).unwrap() % 3];
    let mut nodes = start(&mut world, &["default", "template"]).await;
    write(&nodes[0], "template", "CREATE INDEX i ON t (x)").await;
    for name in &NAMES[1..] {
        catalog(&nodes[0]).fork("template", name).await.unwrap();
    }
    let race = Race {
        random: SimulatedEntropy::new(seed),
        admins: RefCell::new(nodes.iter().map(Node::admin).collect()),
        restarts: Default::default(),
        ledger: RefCell::default(),
        backup,
        next: Cell::new(1),
        is_over: Cell::new(false),
    };
    tokio::join!(
        biased;
        join_all((0..5).map(|_| race.run_client())),
        join_all(NAMES[2..].iter().map(|name| race.run_operator(name))),
        race.run_auditor(),
        race.run_faults(&mut world, &mut nodes),
    );
    for node in &nodes {
        Box::pin(node.ready(LIMIT)).await.unwrap();
    }
    race.check(&nodes).await;
    assert_equal(&nodes).await;
    race.check_backup(&nodes[2]).await;
}

/// `SQLREP_TEST_SEEDS` selects another number of seeds.
#[expect(
    clippy::print_stdout,
    reason = "the output of a failure names its seed"
)]
fn every_acknowledged_write_is_in_a_database_that_had_its_name() {
    let usual = if crate::sweeps_all() { 6 } else { 2 };
    let count = std::env::var("SQLREP_TEST_SEEDS").map_or(usual, |it| it.parse().unwrap());
    for seed in 0..count {
        println!("seed {seed}");
        simulated(async || Box::pin(race(seed)).await);
    }
}

test_in_both_modes!(every_acknowledged_write_is_in_a_database_that_had_its_name);
