//! The comparison with PostgreSQL, on pgbench's tables and transaction.

use super::Options;
use super::helper::{HelperProcess, Slice};
use super::postgres::{Postgres, Zone};
use super::subjects::{build_go, create_subdirectory};
use super::table::{format_rates, median, row};
use crate::clients::nodes::Nodes;
use crate::task::{TaskResult, output_of, temporary_directory};
use crate::tree::Tree;
use sqlrep_launcher::clean_command;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// A configuration of sqlrep: its name in `--modes`, its replication mode and its settings.
pub(super) type Configuration = (&'static str, &'static str, &'static [&'static str]);

pub(super) const CONFIGURATIONS: [Configuration; 3] = [
    ("page", "page", &[]),
    ("statement", "statement", &[]),
    ("pipelined", "page", &["pipelined_transactions=true"]),
];

/// A title, the command for the load generator, the number of clients, and whether foreign keys are
/// enforced.
type Workload = (&'static str, &'static str, u32, bool);

const WORKLOADS: [Workload; 6] = [
    ("one request, 16 clients", "request", 16, true),
    ("BEGIN IMMEDIATE, 1 client", "immediate", 1, true),
    ("BEGIN IMMEDIATE, 16 clients", "immediate", 16, true),
    ("BEGIN, 16 clients", "deferred", 16, true),
    ("INSERT, 64 clients", "history", 64, true),
    ("INSERT, 64 clients, no foreign keys", "history", 64, false),
];

const SCHEMA: &str = "
    CREATE TABLE pgbench_branches (bid INTEGER PRIMARY KEY, bbalance INTEGER, filler TEXT);
    CREATE TABLE pgbench_tellers (tid INTEGER PRIMARY KEY, bid INTEGER REFERENCES pgbench_branches,
        tbalance INTEGER, filler TEXT);
    CREATE TABLE pgbench_accounts (aid INTEGER PRIMARY KEY, bid INTEGER REFERENCES pgbench_branches,
        abalance INTEGER, filler TEXT);
    CREATE TABLE pgbench_history (tid INTEGER REFERENCES pgbench_tellers,
        bid INTEGER REFERENCES pgbench_branches, aid INTEGER REFERENCES pgbench_accounts,
        delta INTEGER, mtime TEXT, filler TEXT);";

/// The number of commits, and four sums that every transaction changes by the same amount.
pub(super) const TOTALS: &str = "SELECT count(*), coalesce(sum(delta), 0),
    (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
    (SELECT sum(bbalance) FROM pgbench_branches) FROM pgbench_history";

/// Returns the statements that add a branch with its tellers and accounts.
fn branch_rows(branch: u32) -> String {
    let insert = |table: &str, count: u32, filler: &str| {
        format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})
             INSERT INTO {table} SELECT ({branch} - 1) * {count} + i, {branch}, 0, {filler} FROM n;"
        )
    };
    format!("INSERT INTO pgbench_branches VALUES ({branch}, 0, NULL);")
        + &insert("pgbench_tellers", 10, "NULL")
        + &insert("pgbench_accounts", 100_000, "printf('%84s', '')")
}

/// A sqlrep cluster with pgbench's tables.
pub(super) struct Sqlrep<'a> {
    program: &'a Path,
    pub(super) nodes: Nodes,
}

impl<'a> Sqlrep<'a> {
    pub(super) fn start(
        program: &'a Path,
        (name, mode, settings): Configuration,
        (scale, round_trip): (u32, Duration),
        directory: &Path,
        flags: &dyn Fn(usize) -> Vec<String>,
    ) -> TaskResult<Self> {
        let directory = create_subdirectory(directory, name)?;
        let nodes = Nodes::start_apart(program, mode, &directory, flags, round_trip)?;
        let cluster = Self { program, nodes };
        cluster.run("settings", settings)?;
        cluster.query(SCHEMA)?;
        for branch in 1..=scale {
            cluster.query(&branch_rows(branch))?;
        }
        Ok(cluster)
    }

    fn run(&self, subcommand: &str, arguments: &[&str]) -> TaskResult<String> {
        let mut command = clean_command(self.program);
        command.args([subcommand, "--addr", &self.nodes.addresses[0]]);
        output_of(&format!("sqlrep {subcommand}"), command.args(arguments))
    }

    /// Runs a script, and returns its last row as CSV.
    pub(super) fn query(&self, sql: &str) -> TaskResult<String> {
        let rows = self.run("shell", &["--format=csv", "-c", sql])?;
        Ok(rows.lines().last().unwrap_or_default().to_owned())
    }

    fn slice(&self, helper: &Path, workload: Workload, options: &Options) -> TaskResult<Slice> {
        let (_, work, clients, foreign_keys) = workload;
        // Hrana's clients get foreign keys from their own setting, as they do in a new cluster.
        let cluster = format!("foreign_keys={}", foreign_keys && work == "request");
        let drivers = format!("driver_foreign_keys={foreign_keys}");
        self.run("settings", &[&cluster, &drivers])?;
        let mut command = Command::new(helper);
        command.args([&self.nodes.addresses[0], &options.scale.to_string()]);
        let mut load = HelperProcess::start("sqlrep's clients", &mut command)?.ready()?;
        let slice = load.request(&format!("{work} {clients} {}", options.slice_ms))?;
        load.stop().map(|()| slice)
    }
}

/// The slices of one system, indexed by workload and round.
type Column = [Vec<Slice>; WORKLOADS.len()];

pub(super) fn measure(tree: &Tree, program: &Path, options: &Options) -> TaskResult<()> {
    let directory = temporary_directory()?;
    let helper = build_go(&tree.root, directory.path(), &["postgres/main.go"])?;
    let postgres = Postgres::start(options.scale, Duration::ZERO)?;
    let mut names = vec![format!("PostgreSQL {}", postgres.version)];
    let mut clusters = Vec::new();
    for &configuration in &options.modes {
        names.push(format!("sqlrep, {}", configuration.0));
        let (shape, no_flags) = ((options.scale, Duration::ZERO), &|_| Vec::new());
        let cluster = Sqlrep::start(program, configuration, shape, directory.path(), no_flags);
        clusters.push(cluster?);
    }
    let mut columns = vec![Column::default(); names.len()];
    for round in 0..options.rounds {
        eprintln!("round {} of {}", round + 1, options.rounds);
        for (row, workload) in WORKLOADS.into_iter().enumerate() {
            let (_, work, clients, foreign_keys) = workload;
            // Rotate the order, so that no system always runs first.
            for at in 0..names.len() {
                let column = (at + round + row) % names.len();
                columns[column][row].push(match column.checked_sub(1) {
                    None => postgres.slice(
                        work,
                        (clients, Zone::Primary),
                        foreign_keys,
                        options.slice_ms,
                    )?,
                    Some(cluster) => clusters[cluster].slice(&helper, workload, options)?,
                });
            }
        }
    }
    let mut totals = vec![postgres.query(TOTALS)?];
    for cluster in &clusters {
        totals.push(cluster.query(TOTALS)?);
    }
    for ((name, column), totals) in names.iter().zip(&columns).zip(&totals) {
        check_totals(totals, column).map_err(|problem| format!("{name}: {problem}"))?;
    }
    println!("{}", markdown(&names, &columns));
    postgres.stop()?;
    let mut clusters = clusters.into_iter();
    clusters.try_for_each(|cluster| cluster.nodes.stop())
}

/// Returns the numbers of commits and of failed transactions.
fn counts<'a>(slices: impl IntoIterator<Item = &'a Slice>) -> (u32, u32) {
    slices.into_iter().fold((0, 0), |(commits, failed), slice| {
        (commits + slice.operations, failed + slice.rejected)
    })
}

/// Returns the number of commits in the result of [`TOTALS`], unless the balances disagree.
pub(super) fn count_commits(totals: &str) -> TaskResult<i64> {
    let numbers: Result<Vec<i64>, _> = totals.split(',').map(str::parse).collect();
    let Ok(&[rows, history, accounts, tellers, branches]) = numbers.as_deref() else {
        return Err(format!("invalid totals: {totals}"));
    };
    if [accounts, tellers, branches] != [history; 3] {
        return Err(format!("the balances disagree: {totals}"));
    }
    Ok(rows)
}

/// Checks the result of [`TOTALS`]. A failure may be a commit whose outcome was unknown.
fn check_totals(totals: &str, column: &Column) -> TaskResult<()> {
    let ((commits, failed), rows) = (counts(column.iter().flatten()), count_commits(totals)?);
    match (i64::from(commits)..=i64::from(commits + failed)).contains(&rows) {
        true => Ok(()),
        false => Err(format!("{commits} commits left {rows} rows of history")),
    }
}

/// Formats the results. The first column is the baseline of the others.
fn markdown(names: &[String], columns: &[Column]) -> String {
    let mut out = row("commits per second", names.iter().cloned());
    out += &row("---", names.iter().map(|_| "---:".to_owned()));
    for (at, (title, ..)) in WORKLOADS.iter().enumerate() {
        let cells = columns.iter().enumerate().map(|(index, column)| {
            let baseline = (index > 0).then(|| &columns[0][at][..]);
            cell(&column[at], baseline)
        });
        out += &row(title, cells);
    }
    out
}

/// Formats the rate, its ratio to the baseline within a round, and the share of failures.
pub(super) fn cell(slices: &[Slice], baseline: Option<&[Slice]>) -> String {
    let rates: Vec<f64> = slices.iter().map(|slice| slice.per_second()).collect();
    let mut parts = vec![format_rates(&rates)];
    let pairs = rates.iter().zip(baseline.unwrap_or_default());
    let ratios: Vec<f64> = pairs.map(|(rate, base)| rate / base.per_second()).collect();
    parts.extend(median(&ratios).map(|ratio| format!("{ratio:.2}x")));
    let (commits, failed) = counts(slices);
    if failed > 0 {
        // Round up, so that a few failures don't appear as none.
        let share = (1000.0 * f64::from(failed) / f64::from(commits + failed)).ceil() / 10.0;
        parts.push(format!("{share}% fail"));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn slice(operations: u32, rejected: u32) -> Slice {
        Slice {
            operations,
            rejected,
            seconds: 1.0,
        }
    }

    #[test]
    fn a_cell_shows_the_ratio_and_any_failure() {
        let baseline = [slice(200, 0), slice(400, 0)];
        assert_eq!(cell(&baseline, None), "300 (200 to 400)");
        let slices = [slice(100, 300), slice(200, 0)];
        let expected = "150 (100 to 200), 0.50x, 50% fail";
        assert_eq!(cell(&slices, Some(&baseline)), expected);
        assert_eq!(cell(&[slice(99_999, 1)], None), "100,000, 0.1% fail");
    }

    #[test]
    fn lost_and_partial_transactions_are_detected() {
        let mut column = Column::default();
        column[1].push(slice(10, 1));
        for (totals, is_valid) in [
            ("10,-5,-5,-5,-5", true),
            ("11,-5,-5,-5,-5", true),
            ("9,-5,-5,-5,-5", false),
            ("12,-5,-5,-5,-5", false),
            ("10,-5,-5,-4,-5", false),
            ("", false),
        ] {
            assert_eq!(check_totals(totals, &column).is_ok(), is_valid, "{totals}");
        }
    }
}
