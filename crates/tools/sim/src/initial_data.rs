//! A new cluster whose initial data races with the first writes, while nodes crash.
//!
//! Either some of three founders have the data, or a node forms the cluster alone and the others
//! join with the data. Each node's client writes as soon as its process starts.
//!
//! # Checks
//!
//! - A node reports success only if the cluster has the initial data, and failure only if it lacks
//!   that data. This also holds after restarts.
//! - The data of a founder is always loaded.
//! - No acknowledged write is lost, and every node accepts writes or fails within a time limit.
//! - Without crashes, only one node reads its source.

use crate::applied::Sampler;
use crate::bucket::Bucket;
use crate::config::SimulationConfig;
use crate::hosts::network;
use crate::machine::{Machine, name};
use crate::random::Random;
use crate::scratch::host_directory;
use crate::simulation::Report;
use crate::sockets::SimulatedSockets;
use crate::world::World;
use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::{ClusterId, IdempotencyKey};
use sqlrep_disk::Loss;
use sqlrep_node::initial_data::{InitialDataError, Source, SourceError};
use sqlrep_node::{Mode, Node, PageServiceOptions};
use sqlrep_page_client::{Client, hello};
use sqlrep_service::{ByteStream, LoadOptions, QueryOptions, SessionOptions};
use sqlrep_sql::{Begin, Outcome, Request, Rules, Value};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use turmoil::Sim;

const LOADED: &str = "initial data loaded";
const REJECTED: &str = "initial data rejected";
const INTERRUPTED: &str = "crashes during initial loads";
pub(crate) const COUNTERS: [&str; 3] = [LOADED, REJECTED, INTERRUPTED];

const NODES: u64 = 3;

/// The table that only the initial data has.
const TABLE: &str = "initial";

/// Simulated time within which all nodes must serve or fail, once no node is down.
const SETTLED_MAX: Duration = Duration::from_secs(90);

/// What the processes have observed. Each write creates a table.
#[derive(Default)]
struct Observed {
    acknowledged: Vec<String>,
    /// The nodes that have read their source, in order.
    loaders: Vec<u64>,
    /// The results of all nodes and clients: whether the cluster has the initial data.
    verdicts: BTreeSet<bool>,
    /// The nodes whose current process has failed, or has written and checked the tables.
    finished: BTreeSet<u64>,
}

#[derive(Clone)]
struct Process {
    world: World,
    machine: Machine,
    has_source: bool,
    joins_late: bool,
    observed: Rc<RefCell<Observed>>,
}

struct Script(Option<String>);

#[async_trait]
impl ByteStream for Script {
    async fn next(&mut self) -> Result<Option<Bytes>, String> {
        Ok(self.0.take().map(Bytes::from))
    }
}

#[async_trait(?Send)]
impl Source for Process {
    fn is_optional(&self) -> bool {
        false
    }

    async fn open(&mut self) -> Result<Option<Box<dyn ByteStream>>, SourceError> {
        self.note("reads its source");
        self.observed.borrow_mut().loaders.push(self.machine.number);
        sleep(Duration::from_millis(30)).await;
        // Like a backup that is still being written, the source differs each time.
        let script = format!("CREATE TABLE {TABLE} AS SELECT {};", self.world.unique());
        Ok(Some(Box::new(Script(Some(script)))))
    }

    fn origin(&self) -> Option<ClusterId> {
        None
    }

    async fn on_loaded(&mut self) {
        sleep(Duration::from_millis(30)).await;
    }

    async fn is_redundant(&self, _: ClusterId) -> Result<bool, SourceError> {
        Ok(false)
    }
}

impl Process {
    fn note(&self, what: impl std::fmt::Display) {
        self.world
            .note(format_args!("{} {what}", name(self.machine.number)));
    }

    async fn run(self) -> turmoil::Result {
        let (machine, boot) = (&self.machine, self.world.unique());
        let sampler = Sampler::new(&self.world, machine.number);
        let mut options = machine.options(
            boot,
            machine.disk(),
            sampler.clone(),
            Arc::new(SimulatedSockets),
        );
        options.has_initial_data = self.has_source;
        if self.joins_late {
            options.bootstrap_expect = None;
            options.join.truncate(usize::from(machine.number != 1));
        }
        let node = Box::pin(Node::start(options)).await?;
        sampler.attach(&node.admin());
        node.initial_data().hold_clients(self.has_source);
        let random = Random::new(self.world.seed, &format!("initial client {boot}"));
        tokio::join!(self.load(&node), Box::pin(self.run_client(&node, &random)));
        std::future::pending().await
    }

    /// A node that fails keeps voting, because only a server would leave the cluster.
    async fn load(&self, node: &Node) {
        if !self.has_source {
            return;
        }
        let initial = node.initial_data();
        let result = initial.load(&mut self.clone()).await;
        self.note(format_args!("initial data: {result:?}"));
        let mut observed = self.observed.borrow_mut();
        observed.verdicts.insert(result.is_ok());
        match result {
            Ok(()) => initial.hold_clients(false),
            Err(InitialDataError::Preempted) => observed.finished.extend([self.machine.number]),
            Err(error) => self.world.problem(error),
        }
    }

    async fn run_client(&self, node: &Node, random: &Random) {
        if self.joins_late {
            // The write comes before, during or after the claim of a joining node.
            while node.status().members.len() < 2 {
                sleep(Duration::from_millis(5)).await;
            }
            sleep(random.millis(0, 150)).await;
        }
        loop {
            let table = format!("t{}", self.world.unique());
            let sql = format!("CREATE TABLE {table} (x);");
            match Box::pin(self.write(node, sql, random)).await {
                Ok(()) => break self.observed.borrow_mut().acknowledged.push(table),
                Err(error) => self.note(format_args!("failed to write: {error}")),
            }
            sleep(Duration::from_millis(50)).await;
        }
        while self.check_tables(node).await.is_err() {
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn write(&self, node: &Node, sql: String, random: &Random) -> Result<(), SourceError> {
        let request = Request::execute(&*sql);
        match random.below(5) {
            0 => {
                let mut session = node.begin(SessionOptions::new(Begin::Immediate)).await?;
                session.run(request).await?;
                session.commit().await?;
            }
            1 => {
                let key = IdempotencyKey::new(&random.any().to_string()).expect("the key is short");
                node.database()
                    .execute_batch(vec![sqlrep_service::BatchedWrite::new(request, key)])
                    .await
                    .remove(0)?;
            }
            2 => {
                let script = Box::new(Script(Some(sql)));
                node.admin().load(script, LoadOptions::default()).await?;
            }
            3 if self.machine.shape.mode == Mode::Page => {
                let service = node.page_service(PageServiceOptions::default())?;
                let (ours, theirs) = tokio::io::duplex(1 << 16);
                tokio::spawn(service.serve(theirs));
                let mut client = Client::connect(ours, hello(1)).await?;
                client.begin_writing().await?;
                let change = client.image.execute(&sql)?;
                client.commit(&change, random.any().into()).await?;
            }
            _ => drop(node.execute(request).await?),
        }
        Ok(())
    }

    async fn check_tables(&self, node: &Node) -> Result<(), SourceError> {
        let acknowledged = self.observed.borrow().acknowledged.clone();
        let options = QueryOptions::linearizable();
        let response = node
            .query(Request::query("SELECT name FROM sqlite_schema"), options)
            .await?;
        let [Outcome::Rows(rows)] = &response.reply.outcomes[..] else {
            return Err("the query failed".into());
        };
        let has = |table: &str| rows.values.contains(&vec![Value::Text(table.to_owned())]);
        for table in acknowledged.iter().filter(|table| !has(table)) {
            self.world
                .problem(format_args!("the acknowledged table {table} is lost"));
        }
        let mut observed = self.observed.borrow_mut();
        observed.verdicts.insert(has(TABLE));
        observed.finished.insert(self.machine.number);
        Ok(())
    }
}

struct Driver {
    world: World,
    sim: Sim<'static>,
    machines: Vec<Machine>,
    observed: Rc<RefCell<Observed>>,
}

impl Driver {
    /// Advances time until `done` returns true. Returns false if that takes longer than `limit`.
    fn until(&mut self, limit: Duration, done: impl Fn(&Observed) -> bool) -> bool {
        let deadline = self.world.now() + limit;
        while !done(&self.observed.borrow()) && self.world.now() < deadline {
            if let Err(error) = self.sim.step() {
                self.world
                    .problem(format_args!("the simulation failed: {error}"));
            }
            self.world.set_now(self.sim.elapsed());
        }
        done(&self.observed.borrow())
    }

    fn restart(&mut self, nodes: &[u64], downtime: Duration) {
        self.world
            .note(format_args!("power loss on {nodes:?} for {downtime:?}"));
        for machine in self
            .machines
            .iter()
            .filter(|one| nodes.contains(&one.number))
        {
            self.sim.crash(name(machine.number));
            machine.lose(Loss::Everything);
            self.observed.borrow_mut().finished.remove(&machine.number);
        }
        self.until(downtime, |_| false);
        nodes.iter().for_each(|node| self.sim.bounce(name(*node)));
    }

    /// Crashes a node, usually the loader, shortly after the given attempt has begun.
    fn interrupt(&mut self, attempt: usize, random: &Random) {
        self.until(SETTLED_MAX, |seen| {
            seen.loaders.len() > attempt || !seen.verdicts.is_empty()
        });
        let Some(loader) = self.observed.borrow().loaders.get(attempt).copied() else {
            return;
        };
        self.until(random.millis(0, 160), |_| false);
        self.world.count(INTERRUPTED);
        let node = *random.pick(&[loader, loader, loader % NODES + 1]);
        // The longest downtime lets another node take over.
        self.restart(
            &[node],
            Duration::from_millis(*random.pick(&[10, 500, 14_000])),
        );
    }

    fn settle(&mut self) {
        if !self.until(SETTLED_MAX, |seen| seen.finished.len() as u64 == NODES) {
            self.world
                .problem("a node of a cluster with initial data neither served nor failed");
        }
    }
}

fn run_initial_data(seed: u64) -> Report {
    let (world, random) = (World::new(seed), Random::new(seed, "initial data"));
    let mut shape = SimulationConfig::generate(seed);
    (shape.rules_max, shape.backup, shape.nodes) = (Rules::default(), None, NODES);
    let (bucket, host) = (Bucket::new(&world), host_directory());
    let machine = |number| Machine::new(number, &world, &shape, &bucket, host.path());
    let mut driver = Driver {
        world: world.clone(),
        sim: network(seed),
        machines: (1..=NODES).map(machine).collect(),
        observed: Rc::default(),
    };
    let (joins_late, sources) = (seed.is_multiple_of(3), 1 + random.below(7));
    for machine in &driver.machines {
        let process = Process {
            world: world.clone(),
            machine: machine.clone(),
            has_source: match joins_late {
                true => machine.number != 1,
                false => sources & (1 << (machine.number - 1)) != 0,
            },
            joins_late,
            observed: driver.observed.clone(),
        };
        driver
            .sim
            .host(name(machine.number), move || process.clone().run());
    }
    let crashes = *random.pick(&[0, 1, 1, 2]);
    (0..crashes).for_each(|attempt| driver.interrupt(attempt, &random));
    driver.settle();
    driver.restart(&Vec::from_iter(1..=NODES), Duration::from_millis(100));
    driver.settle();

    let observed = driver.observed.borrow();
    match Vec::from_iter(&observed.verdicts)[..] {
        [true] => world.count(LOADED),
        [false] if joins_late => world.count(REJECTED),
        [false] => world.problem("a write came before the initial data of a founder"),
        _ => world.problem("a node misreported whether the initial data was loaded"),
    }
    if crashes == 0 && BTreeSet::from_iter(&observed.loaders).len() > 1 {
        world.problem("several nodes read their initial data");
    }
    Report {
        problems: world.problems(),
        trace: world.trace(),
        counts: world.counts(),
        acknowledged: observed.acknowledged.len(),
        lasted: world.now(),
    }
}

/// Adds this scenario to the report of a seed. A failed report keeps the end of its own trace.
pub(crate) fn append_to(mut report: Report, seed: u64) -> Report {
    if report.problems.is_empty() {
        let own = run_initial_data(seed);
        report.problems = own.problems;
        report.trace.extend(own.trace);
        report.counts.extend(own.counts);
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_data_is_loaded_or_rejected_whichever_client_writes_first() {
        let mut counted = BTreeSet::new();
        // This build doesn't replay a seed exactly, so it may take more seeds to see every outcome.
        for seed in [1, 2, 4, 6].into_iter().chain((12..90).step_by(3)) {
            let report = run_initial_data(seed);
            assert!(
                report.problems.is_empty(),
                "seed {seed}: {:#?}",
                report.trace
            );
            counted.extend(report.counts.into_keys());
            if counted.len() == COUNTERS.len() {
                break;
            }
        }
        assert_eq!(counted, COUNTERS.into());
    }
}
