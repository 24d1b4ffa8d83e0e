//! The comparison of an application on a mount with PostgreSQL, on pgbench's tables.
//!
//! Each system has three zones. A client of PostgreSQL sends all statements to the primary, because
//! its reads must be up to date too.

use super::Options;
use super::helper::{HelperProcess, Slice};
use super::pgbench::{Sqlrep, TOTALS, cell, count_commits};
use super::postgres::{Postgres, Zone};
use super::table::{median, row};
use crate::task::{TaskResult, run_command, temporary_directory};
use crate::tree::Tree;
use serde_json::{Value, json};
use sqlrep_launcher::clean_command;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A title, the command for the clients, and their number.
const WORKLOADS: [(&str, &str, u32); 7] = [
    ("point read, 1 client", "select", 1),
    ("point read, 16 clients", "select", 16),
    ("INSERT, 1 client", "history", 1),
    ("INSERT, 16 clients", "history", 16),
    ("pgbench's transaction, 1 client", "transfer", 1),
    ("pgbench's transaction, 16 clients", "transfer", 16),
    ("95% point reads, 16 clients", "mix", 16),
];

/// A title, and the zone of each client, counted from the leader's.
type Placement = (&'static str, fn(usize) -> usize);

const PLACEMENTS: [Placement; 3] = [
    ("on the leader", |_| 0),
    ("on a follower", |_| 1),
    ("on all nodes", |client| client % 3),
];

const COLUMNS: [&str; 3] = ["PostgreSQL", "mount", "chained"];

/// One workload with one placement.
struct Row {
    title: String,
    work: &'static str,
    zones: Vec<usize>,
    /// The slices of each of [`COLUMNS`].
    slices: [Vec<Slice>; 3],
}

fn rows() -> Vec<Row> {
    let of_workload = |(title, work, clients): (&'static str, &'static str, u32)| {
        let placements = PLACEMENTS.iter().take(if clients == 1 { 2 } else { 3 });
        placements.map(move |(place, zone)| Row {
            title: format!("{title} {place}"),
            work,
            zones: (0..clients as usize).map(zone).collect(),
            slices: Default::default(),
        })
    };
    WORKLOADS.into_iter().flat_map(of_workload).collect()
}

fn marker(directory: &Path, commits: &str, node: usize) -> PathBuf {
    directory.join(format!("{commits}-{}.db", node % 3))
}

/// Runs one slice with a new process for each of the `markers`.
fn slice(
    (program, directory): (&Path, &Path),
    markers: impl Iterator<Item = PathBuf>,
    work: &str,
    options: &Options,
) -> TaskResult<Slice> {
    let start = |marker| {
        let mut command = clean_command(program);
        command.args(["run", "--"]).arg(directory.join("client"));
        command.arg(marker).arg(options.scale.to_string());
        HelperProcess::start("a client of the mount", &mut command)?.ready()
    };
    let mut clients = markers.map(start).collect::<TaskResult<Vec<_>>>()?;
    let words = format!("{work} {}", options.slice_ms);
    (clients.iter_mut()).try_for_each(|client| client.send(&words))?;
    let slices = clients.iter_mut().map(HelperProcess::receive);
    let slices = slices.collect::<TaskResult<Vec<_>>>()?;
    HelperProcess::stop_all(clients)?;
    Ok(Slice::together(&slices))
}

/// Runs one pgbench in the primary's zone, and one for the other zones.
fn postgres_slice(postgres: &Postgres, row: &Row, options: &Options) -> TaskResult<Slice> {
    let count = |is_near| {
        row.zones
            .iter()
            .map(|it| u32::from((*it == 0) == is_near))
            .sum()
    };
    let groups = [(count(true), Zone::Primary), (count(false), Zone::Other)];
    let run = |group| postgres.slice(row.work, group, row.work != "history", options.slice_ms);
    let slices = std::thread::scope(|scope| {
        let groups = groups.into_iter().filter(|(clients, _)| *clients > 0);
        let threads = Vec::from_iter(groups.map(|group| scope.spawn(move || run(group))));
        let results = threads.into_iter().map(|thread| thread.join());
        (results.map(|it| it.expect("pgbench's thread has panicked")))
            .collect::<TaskResult<Vec<_>>>()
    });
    Ok(Slice::together(&slices?))
}

pub(super) fn measure(tree: &Tree, program: &Path, options: &Options) -> TaskResult<()> {
    let temporary = temporary_directory()?;
    let directory = temporary.path();
    let mut compiler = Command::new("cc");
    compiler.args(["-O2", "-Wall", "-Wextra", "-Werror", "-o"]);
    compiler.args([
        directory.join("client"),
        tree.root.join("xtask/peers/mount/client.c"),
    ]);
    run_command("cc", compiler.arg("-lsqlite3"))
        .map_err(|problem| format!("{problem} (Debian: apt-get install libsqlite3-dev)"))?;
    let postgres = Postgres::start(options.scale, options.delay)?;
    let start = |commits| {
        let flags = |node| {
            vec![
                format!("--mount={}", marker(directory, commits, node).display()),
                format!("--mount-reads={}", options.mount_reads),
                format!("--mount-commits={commits}"),
            ]
        };
        let shape = (options.scale, options.delay);
        let cluster = Sqlrep::start(program, (commits, "page", &[]), shape, directory, &flags);
        cluster.map(|cluster| (commits, cluster))
    };
    let (clusters, mut rows) = ([start("separate")?, start("chained")?], rows());
    for round in 0..options.rounds {
        eprintln!("round {} of {}", round + 1, options.rounds);
        for row in &mut rows {
            // Rotate the order, so that no system always runs first.
            for column in (0..COLUMNS.len()).map(|at| (at + round) % COLUMNS.len()) {
                let measured = match column.checked_sub(1).map(|at| &clusters[at]) {
                    None => postgres_slice(&postgres, row, options)?,
                    Some((commits, cluster)) => {
                        let leader = cluster.nodes.leader()?;
                        let markers =
                            (row.zones.iter()).map(|it| marker(directory, commits, leader + it));
                        slice((program, directory), markers, row.work, options)?
                    }
                };
                row.slices[column].push(measured);
            }
        }
    }
    for (_, cluster) in clusters {
        count_commits(&cluster.query(TOTALS)?)?;
        cluster.nodes.stop()?;
    }
    println!(
        "PostgreSQL {}, {:?} between zones\n",
        postgres.version, options.delay
    );
    println!("{}", markdown(&rows));
    if let Some(path) = &options.json {
        let text = Value::from_iter(rows.iter().map(chart_data)).to_string() + "\n";
        std::fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))?;
    }
    postgres.stop()
}

fn rates(slices: &[Slice]) -> Vec<f64> {
    slices.iter().map(|slice| slice.per_second()).collect()
}

fn markdown(rows: &[Row]) -> String {
    let names = COLUMNS
        .into_iter()
        .chain(["chained / mount"])
        .map(str::to_owned);
    let mut out = row("per second", names.clone()) + &row("---", names.map(|_| "---:".to_owned()));
    for Row { title, slices, .. } in rows {
        let [postgres, separate, chained] = slices;
        let pairs = rates(chained).into_iter().zip(rates(separate));
        let gain = median(&Vec::from_iter(pairs.map(|(on, off)| on / off)));
        let cells = [
            cell(postgres, None),
            cell(separate, Some(postgres)),
            cell(chained, Some(postgres)),
            format!("{:.2}x", gain.unwrap_or_default()),
        ];
        out += &row(title, cells.into_iter());
    }
    out
}

/// Describes a row in the format of `sqlrep bench modes --json`.
fn chart_data(row: &Row) -> Value {
    let subject = |(name, slices): (&&str, &Vec<Slice>)| {
        let rates = Vec::from_iter(rates(slices).into_iter().map(f64::round));
        let [min, max] = [f64::min, f64::max].map(|pick| rates.iter().copied().reduce(pick));
        let requests = json!({ "median": median(&rates), "min": min, "max": max });
        json!({ "subject": name, "figures": { "requests": requests } })
    };
    let subjects = Value::from_iter(COLUMNS.iter().zip(&row.slices).map(subject));
    json!({ "title": row.title, "subjects": subjects })
}
