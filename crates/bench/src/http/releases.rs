//! This release beside another build: both have a cluster on the same disk, which are loaded by turns.
//!
//! Either gets the flags that every release knows. What bounds both is measured in the same rounds: each kind of work has its [`Floor`], and
//! the CPU time that the nodes and the load take for one, which share the processors.

use super::client::{bare, post};
use super::floors::{Floors, Statement};
use super::idle::{Idle, idle};
use super::load::{Form, Load, connections, load};
use super::nodes::{NODES, Nodes};
use super::{HttpBench, REPLICATED, writes};
use crate::plain::{self, CREATE, INSERT, SELECT, TEXT, UPDATE};
use crate::store::READ;
use crate::{BenchError, Report, Row, Target};
use sqlrep_node::Mode;
use std::path::Path;

/// Rows of a transaction.
const ROWS: usize = 100;

const MEMORY_MIB_MAX: f64 = 100.0;
const IDLE_PERCENT_MAX: f64 = 0.3;

struct Work {
    title: &'static str,
    durability: &'static str,
    clients: usize,
    form: Form<'static>,
    floor: Floor,
}

/// The least that a work takes.
#[derive(Clone, Copy)]
enum Floor {
    /// It is a floor itself.
    None,
    /// The same requests to plain SQLite behind HTTP.
    Unreplicated,
    /// The work of this title, which goes the same way without SQL.
    Path(&'static str),
    /// Such a path, slowed by the CPU time that plain SQLite takes for so many statements on each node that runs them.
    PathAnd(&'static str, Statement, usize),
}

const ENTRIES: [&str; 4] = [
    "an entry without SQL, 1 client",
    "an entry without SQL, 4 clients",
    "an entry without SQL, 16 clients",
    "an entry without SQL, 64 clients",
];
const CONFIRMED: &str = "a confirmed leader without SQL, 16 clients";

fn update(number: u64, out: &mut Vec<u8>) {
    // Numbers near each other are far apart in the table.
    let id = 1 + number.wrapping_mul(48_271) % 100_000;
    let body = format!("[[\"{UPDATE}\",{id}]]");
    post(out, "/db/execute", &body);
}

fn transaction(number: u64, out: &mut Vec<u8>) {
    let row = format!("[\"{INSERT}\",{number},\"{TEXT}\"]");
    let body = format!("[{}]", vec![row; ROWS].join(","));
    post(out, "/db/execute?transaction", &body);
}

fn select(level: &str, number: u64, out: &mut Vec<u8>) {
    let id = 1 + number.wrapping_mul(48_271) % 100_000;
    post(
        out,
        &format!("/db/query?level={level}"),
        &format!("[[\"{SELECT}\",{id}]]"),
    );
}

/// What Raft alone takes for a write: a strong read is an entry that changes nothing.
fn barrier(_number: u64, out: &mut Vec<u8>) {
    post(out, "/db/query?level=strong", "[\"SELECT 1\"]");
}

/// What a linearizable read takes beside its query.
fn confirmation(_number: u64, out: &mut Vec<u8>) {
    post(out, "/db/query?level=linearizable", "[\"SELECT 1\"]");
}

fn empty(_number: u64, out: &mut Vec<u8>) {
    bare(out, "OPTIONS", "/db/query");
}

/// What users ask, then the same paths without SQL.
fn works() -> Vec<Work> {
    let write = |title, clients, form, floor| Work {
        title,
        durability: REPLICATED,
        clients,
        form,
        floor,
    };
    let read = |title, form, floor| Work {
        durability: READ,
        ..write(title, 16, form, floor)
    };
    let [entry_1, entry_4, entry_16, entry_64] = ENTRIES;
    let inserts = |path, count| Floor::PathAnd(path, Statement::Insert, count);
    let updates = Floor::PathAnd(entry_64, Statement::Update, 1);
    let (none, weak): (Form<'_>, Form<'_>) = (&|at, out| select("none", at, out), &|at, out| {
        select("weak", at, out)
    });
    let linearizable: Form<'_> = &|at, out| select("linearizable", at, out);
    let strong: Form<'_> = &|at, out| select("strong", at, out);
    let insert: Form<'_> = &writes::insert;
    vec![
        write("INSERT, 1 client", 1, insert, inserts(entry_1, 1)),
        write("INSERT, 16 clients", 16, insert, inserts(entry_16, 1)),
        write("INSERT, 64 clients", 64, insert, inserts(entry_64, 1)),
        write("UPDATE, 64 clients", 64, &update, updates),
        write(
            "transactions of 100 rows, 4 clients",
            4,
            &transaction,
            inserts(entry_4, ROWS),
        ),
        read("SELECT, 16 clients, none", none, Floor::Unreplicated),
        read("SELECT, 16 clients, weak", weak, Floor::Unreplicated),
        read(
            "SELECT, 16 clients, linearizable",
            linearizable,
            Floor::Path(CONFIRMED),
        ),
        read("SELECT, 16 clients, strong", strong, Floor::Path(entry_16)),
        read("empty answer, 16 clients", &empty, Floor::None),
        Work {
            clients: 1,
            ..read("empty answer, 1 client", &empty, Floor::None)
        },
        write(entry_1, 1, &barrier, Floor::None),
        write(entry_4, 4, &barrier, Floor::None),
        write(entry_16, 16, &barrier, Floor::None),
        write(entry_64, 64, &barrier, Floor::None),
        read(CONFIRMED, &confirmation, Floor::None),
    ]
}

/// All rounds.
struct Measured {
    works: Vec<Work>,
    /// For each work: this release's, and the other's.
    loads: Vec<[Vec<Load>; 2]>,
    unreplicated: Vec<Load>,
    floors: Floors,
    /// Nodes that run a write's SQL.
    executors: usize,
}

impl Measured {
    async fn on(bench: &HttpBench, clusters: &[Nodes]) -> Result<Self, BenchError> {
        let (works, mut floors) = (works(), Floors::new(bench)?);
        let mut loads: Vec<[Vec<Load>; 2]> = works.iter().map(|_| Default::default()).collect();
        let mut unreplicated = Vec::new();
        for round in 0..bench.rounds {
            for (work, loads) in works.iter().zip(&mut loads) {
                // Who comes first changes, so that neither has the quieter time.
                for at in [round % 2, (round + 1) % 2] {
                    let leader = clusters[at].http(clusters[at].leader().await?);
                    loads[at].push(loaded(bench, &clusters[at], leader, work).await?);
                }
                if matches!(work.floor, Floor::Unreplicated) && unreplicated.len() == round {
                    let address = &floors.unreplicated.address;
                    unreplicated.push(loaded(bench, &clusters[0], address, work).await?);
                }
            }
            floors.measure(bench)?;
        }
        let is_statement = bench.mode == Mode::Statement;
        Ok(Self {
            works,
            loads,
            unreplicated,
            floors,
            executors: if is_statement { NODES } else { 1 },
        })
    }

    fn path(&self, title: &str) -> &[Load] {
        let at = self.works.iter().position(|work| work.title == title);
        &self.loads[at.expect("a floor names one of the works")][0]
    }

    /// The rate at a floor in each round; none if there is no floor, or the machine doesn't tell CPU time.
    fn at(&self, floor: Floor) -> Option<Vec<f64>> {
        match floor {
            Floor::None => None,
            Floor::Unreplicated => Some(rates(&self.unreplicated)),
            Floor::Path(title) => Some(rates(self.path(title))),
            Floor::PathAnd(title, statement, count) => {
                let slowed = |(path, each_us): (&Load, f64)| {
                    let sql_us = each_us * (count * self.executors) as f64;
                    let path_us = cpu_us(path)?;
                    Some(path.slice.per_second() * path_us / (path_us + sql_us))
                };
                let rounds = self.path(title).iter().zip(self.floors.cpu_us(statement)?);
                rounds.map(slowed).collect()
            }
        }
    }

    fn compared(&self, work: &Work, [this, other]: &[Vec<Load>; 2]) -> Vec<Row> {
        let row = |title, unit, values: Vec<f64>| Row::of(title, work.durability, unit, &values);
        let times = |own: Vec<f64>| {
            let pairs = own.iter().zip(rates(other));
            pairs.map(|(own, other)| own / other).collect()
        };
        let mut rows = vec![
            row(work.title, "/s", rates(this)),
            row("  / the other's", "x", times(rates(this))),
        ];
        let floor = self.at(work.floor).map(times);
        rows.extend(floor.map(|floor| row("  its floor / the other's", "x", floor)));
        let cpu: Option<_> = this.iter().map(cpu_us).collect();
        rows.extend(cpu.map(|cpu| row("  CPU, nodes and load", "us", cpu)));
        rows
    }

    fn rows(&self) -> Vec<Row> {
        let each = self.works.iter().zip(&self.loads);
        let mut rows = Vec::from_iter(each.flat_map(|(work, loads)| self.compared(work, loads)));
        let title = "SELECT, 16 clients, plain SQLite behind HTTP";
        rows.push(Row::of(title, READ, "/s", &rates(&self.unreplicated)));
        rows.extend(self.floors.rows());
        rows
    }
}

fn rates(loads: &[Load]) -> Vec<f64> {
    loads.iter().map(|load| load.slice.per_second()).collect()
}

fn cpu_us(load: &Load) -> Option<f64> {
    Some(load.nodes_us()? + load.slice.cpu_us()?)
}

pub(super) async fn releases(bench: &HttpBench, other: &Path) -> Result<Report, BenchError> {
    let mut clusters = Vec::new();
    for (name, program) in [("this", &*bench.program), ("other", other)] {
        clusters.push(bench.nodes_of(program, name).await?);
    }
    let idle = idle(bench, &clusters).await?;
    for nodes in &clusters {
        nodes.settle(CREATE).await?;
        nodes.settle(&plain::fill()).await?;
    }
    let mut rows = Measured::on(bench, &clusters).await?.rows();
    let memory = clusters
        .iter()
        .map(|nodes| Vec::from_iter(nodes.resident_mib()));
    rows.extend(of_both("memory of a node", "MiB", MEMORY_MIB_MAX, memory));
    rows.extend(idle_rows(idle));
    for nodes in clusters {
        nodes.end().await?;
    }
    Ok(Report {
        title: format!(
            "this release beside {}, {} mode, slices of {:?}",
            other.display(),
            bench.mode,
            bench.slice
        ),
        rounds: bench.rounds,
        left_out: Vec::new(),
        rows,
    })
}

async fn loaded(
    bench: &HttpBench,
    nodes: &Nodes,
    address: &str,
    work: &Work,
) -> Result<Load, BenchError> {
    let mut clients = connections(address, work.clients).await?;
    let clock = &*bench.env.clock;
    let load = load(nodes, clock, &mut clients, bench.slice, work.form).await?;
    load.unrefused()
}

fn idle_rows(idle: Idle) -> Vec<Row> {
    let nodes = idle.nodes.into_iter().map(Vec::from_iter);
    let mut rows = of_both("CPU of an idle node", "%", IDLE_PERCENT_MAX, nodes);
    let alone = |percent| Row::of("CPU of heartbeats alone", "nothing", "%", &[percent]);
    rows.extend(idle.heartbeats.map(alone));
    rows
}

/// A row for each build of which the machine tells; the target is this one's.
fn of_both(
    title: &str,
    unit: &'static str,
    max: f64,
    figures: impl Iterator<Item = Vec<f64>>,
) -> Vec<Row> {
    let named = ["this", "the other"].into_iter().zip(figures);
    let told = named.filter(|(_, figures)| !figures.is_empty());
    told.map(|(name, figures)| {
        let row = Row::of(&format!("{title}, {name}"), REPLICATED, unit, &figures);
        match name {
            "this" => row.target(Target::AtMost(max)),
            _ => row,
        }
    })
    .collect()
}
