//! This release beside another build: both have a cluster on the same disk, which are loaded by turns.
//!
//! Either gets the flags that every release knows. What bounds both is measured in the same rounds: the empty answer, a raw write and
//! sync, plain SQLite, and for each kind of work the CPU time that the nodes and the load take for one, which share the processors.

use super::client::{bare, post};
use super::floors::Floors;
use super::load::{Form, Load, connections, load};
use super::nodes::Nodes;
use super::{HttpBench, REPLICATED, writes};
use crate::plain::{self, CREATE, INSERT, SELECT, TEXT, UPDATE};
use crate::store::READ;
use crate::{BenchError, Report, Row, Target};
use std::path::Path;
use std::time::Duration;

/// Rows of a transaction.
const ROWS: usize = 100;

const MEMORY_MIB_MAX: f64 = 100.0;
const IDLE_PERCENT_MAX: f64 = 0.3;

/// How long nodes are left alone: first to end what their start began, such as the next segment of the log, then to be measured.
const SETTLING_SLICES: u32 = 10;
const IDLE_SLICES: u32 = 30;

struct Work {
    title: &'static str,
    durability: &'static str,
    clients: usize,
    form: Form<'static>,
}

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

fn works() -> [Work; 16] {
    let write = |title, clients, form| Work {
        title,
        durability: REPLICATED,
        clients,
        form,
    };
    let read = |title, form| Work {
        title,
        durability: READ,
        clients: 16,
        form,
    };
    [
        write("INSERT, 1 client", 1, &writes::insert),
        write("INSERT, 16 clients", 16, &writes::insert),
        write("INSERT, 64 clients", 64, &writes::insert),
        write("UPDATE, 64 clients", 64, &update),
        write("transactions of 100 rows, 4 clients", 4, &transaction),
        read("SELECT, 16 clients, none", &|at, out| {
            select("none", at, out)
        }),
        read("SELECT, 16 clients, weak", &|at, out| {
            select("weak", at, out)
        }),
        read("SELECT, 16 clients, linearizable", &|at, out| {
            select("linearizable", at, out)
        }),
        read("SELECT, 16 clients, strong", &|at, out| {
            select("strong", at, out)
        }),
        read("empty answer, 16 clients", &empty),
        Work {
            clients: 1,
            ..read("empty answer, 1 client", &empty)
        },
        write("an entry without SQL, 1 client", 1, &barrier),
        write("an entry without SQL, 4 clients", 4, &barrier),
        write("an entry without SQL, 16 clients", 16, &barrier),
        write("an entry without SQL, 64 clients", 64, &barrier),
        read("a confirmed leader without SQL, 16 clients", &confirmation),
    ]
}

pub(super) async fn releases(bench: &HttpBench, other: &Path) -> Result<Report, BenchError> {
    let mut clusters = Vec::new();
    for (name, program) in [("this", &*bench.program), ("other", other)] {
        clusters.push(bench.nodes_of(program, name).await?);
    }
    let idle = idle(bench, &clusters).await;
    for nodes in &clusters {
        nodes.settle(CREATE).await?;
        nodes.settle(&plain::fill()).await?;
    }
    let works = works();
    let mut loads: Vec<[Vec<Load>; 2]> = works.iter().map(|_| Default::default()).collect();
    let mut floors = Floors::new(bench)?;
    for round in 0..bench.rounds {
        for (work, loads) in works.iter().zip(&mut loads) {
            // Who comes first changes, so that neither has the quieter time.
            for at in [round % 2, (round + 1) % 2] {
                loads[at].push(loaded(bench, &clusters[at], work).await?);
            }
        }
        floors.measure(bench)?;
    }
    let mut rows: Vec<Row> = works
        .iter()
        .zip(&loads)
        .flat_map(|(work, loads)| compared(work, loads))
        .collect();
    rows.extend(floors.rows());
    let memory = clusters
        .iter()
        .map(|nodes| Vec::from_iter(nodes.resident_mib()));
    rows.extend(of_both("memory of a node", "MiB", MEMORY_MIB_MAX, memory));
    rows.extend(idle);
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

fn compared(work: &Work, [this, other]: &[Vec<Load>; 2]) -> Vec<Row> {
    let rates = |loads: &[Load]| Vec::from_iter(loads.iter().map(|load| load.slice.per_second()));
    let (this_rates, other_rates) = (rates(this), rates(other));
    let pairs = this_rates.iter().zip(&other_rates);
    let ratios: Vec<f64> = pairs.map(|(this, other)| this / other).collect();
    let cpu = |load: &Load| Some(load.nodes_us()? + load.slice.cpu_us()?);
    let mut rows = vec![
        Row::of(work.title, work.durability, "/s", &this_rates),
        Row::of("  / the other's", work.durability, "x", &ratios),
    ];
    if let Some(cpu) = this.iter().map(cpu).collect::<Option<Vec<f64>>>() {
        rows.push(Row::of(
            "  CPU, nodes and load",
            work.durability,
            "us",
            &cpu,
        ));
    }
    rows
}

async fn loaded(bench: &HttpBench, nodes: &Nodes, work: &Work) -> Result<Load, BenchError> {
    let leader = nodes.http(nodes.leader().await?);
    let mut clients = connections(leader, work.clients).await?;
    let clock = &*bench.env.clock;
    let load = load(nodes, clock, &mut clients, bench.slice, work.form).await?;
    load.unrefused()
}

/// Percent of a processor that the busiest node of each cluster takes while nobody asks anything.
async fn idle(bench: &HttpBench, clusters: &[Nodes]) -> Vec<Row> {
    tokio::time::sleep(bench.slice * SETTLING_SLICES).await;
    let (clock, before) = (
        &bench.env.clock,
        Vec::from_iter(clusters.iter().map(Nodes::cpu)),
    );
    let began = clock.now();
    tokio::time::sleep(bench.slice * IDLE_SLICES).await;
    let took = clock.now().since(began);
    let percent = |(after, before): (Option<Duration>, Option<Duration>)| {
        Some(100.0 * after?.saturating_sub(before?).div_duration_f64(took))
    };
    let used = clusters.iter().zip(before).map(|(nodes, before)| {
        let each = nodes.cpu().into_iter().zip(before).filter_map(percent);
        Vec::from_iter(each.reduce(f64::max))
    });
    of_both("CPU of an idle node", "%", IDLE_PERCENT_MAX, used)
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
