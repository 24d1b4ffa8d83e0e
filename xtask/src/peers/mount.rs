//! The comparison of an application on a mount with PostgreSQL, on pgbench's tables.

use super::Options;
use super::helper::{HelperProcess, Slice};
use super::pgbench::{Sqlrep, TOTALS, cell, count_commits};
use super::postgres::Postgres;
use super::table::row;
use crate::task::{TaskResult, run_command, temporary_directory};
use crate::tree::Tree;
use sqlrep_launcher::clean_command;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A title, the command for the clients, and their number.
const WORKLOADS: [(&str, &str, u32); 6] = [
    ("point read, 1 client", "select", 1),
    ("point read, 16 clients", "select", 16),
    ("INSERT, 1 client", "history", 1),
    ("pgbench's transaction, 1 client", "transfer", 1),
    ("pgbench's transaction, 16 clients", "transfer", 16),
    ("95% point reads, 16 clients", "mix", 16),
];

/// Returns the node of a client, counted from the leader.
type Placement = fn(usize) -> usize;

const PLACEMENTS: [(&str, Placement); 3] = [
    ("mount on the leader", |_| 0),
    ("mount on a follower", |_| 1),
    ("mounts on all nodes", |client| client),
];

fn marker(directory: &Path, node: usize) -> PathBuf {
    directory.join(format!("{}.db", node % 3))
}

/// Runs one slice with a new process for each of the `nodes`.
fn slice(
    (program, directory): (&Path, &Path),
    nodes: impl Iterator<Item = usize>,
    work: &str,
    options: &Options,
) -> TaskResult<Slice> {
    let start = |node| {
        let mut command = clean_command(program);
        command.args(["run", "--"]).arg(directory.join("client"));
        (command.arg(marker(directory, node))).arg(options.scale.to_string());
        HelperProcess::start("a client of the mount", &mut command)?.ready()
    };
    let mut clients = nodes.map(start).collect::<TaskResult<Vec<_>>>()?;
    let words = format!("{work} {}", options.slice_ms);
    (clients.iter_mut()).try_for_each(|client| client.send(&words))?;
    let slices = clients.iter_mut().map(HelperProcess::receive);
    let slices = slices.collect::<TaskResult<Vec<_>>>()?;
    HelperProcess::stop_all(clients)?;
    Ok(Slice {
        operations: slices.iter().map(|slice| slice.operations).sum(),
        rejected: slices.iter().map(|slice| slice.rejected).sum(),
        seconds: slices.iter().map(|slice| slice.seconds).fold(0.0, f64::max),
    })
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
    let postgres = Postgres::start(options.scale)?;
    let flags = |node| {
        let mount = format!("--mount={}", marker(directory, node).display());
        vec![mount, format!("--mount-reads={}", options.mount_reads)]
    };
    let configuration = ("mount", "page", &[][..]);
    let cluster = Sqlrep::start(program, configuration, options.scale, directory, &flags)?;
    // The slices of each workload and column. The first column is PostgreSQL.
    let mut table = WORKLOADS.map(|_| vec![Vec::new(); 1 + PLACEMENTS.len()]);
    for round in 0..options.rounds {
        eprintln!("round {} of {}", round + 1, options.rounds);
        for ((_, work, clients), columns) in WORKLOADS.into_iter().zip(&mut table) {
            let count = columns.len() - usize::from(clients == 1);
            // Rotate the order, so that no system always runs first.
            for column in (0..count).map(|at| (at + round) % count) {
                columns[column].push(match column.checked_sub(1) {
                    None => postgres.slice(work, clients, work != "history", options.slice_ms)?,
                    Some(placement) => {
                        let leader = cluster.nodes.leader()?;
                        let node = |client| leader + PLACEMENTS[placement].1(client);
                        let nodes = (0..clients as usize).map(node);
                        slice((program, directory), nodes, work, options)?
                    }
                });
            }
        }
    }
    count_commits(&cluster.query(TOTALS)?)?;
    let names = [format!("PostgreSQL {}", postgres.version)].into_iter();
    let names = names.chain(PLACEMENTS.map(|(name, _)| name.to_owned()));
    let mut out = row("per second", names.clone()) + &row("---", names.map(|_| "---:".to_owned()));
    for ((title, ..), columns) in WORKLOADS.iter().zip(&table) {
        let baseline = |index| (index > 0).then(|| &columns[0][..]);
        let cells = columns.iter().enumerate();
        out += &row(title, cells.map(|(index, it)| cell(it, baseline(index))));
    }
    println!("{out}");
    postgres.stop()?;
    cluster.nodes.stop()
}
