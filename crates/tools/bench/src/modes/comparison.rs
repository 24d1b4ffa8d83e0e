//! The results of one workload in one deployment: the figures of each mode and baseline, and the
//! ratios of page mode to statement mode.

use super::cluster::Measurement;
use super::verdict::{Finding, Metric, Verdict};
use super::{Deployment, MODES, ModesBench, Round, Workload};
use crate::http::REPLICATED;
use crate::plain;
use crate::raw::DURABILITY;
use crate::report::{Rounds, Row, Target, left_out, short, table};
use crate::slice::{Slice, micros};
use serde_json::{Map, Value, json};
use std::fmt;

/// Results of one mode or baseline.
#[derive(Clone, Debug, PartialEq)]
pub struct SubjectResult {
    /// The name of the mode or baseline.
    pub subject: String,
    /// Number of concurrent clients.
    pub clients: usize,
    /// The figures. A figure that is unavailable on this platform or for this subject is omitted.
    pub figures: Vec<Row>,
}

impl SubjectResult {
    /// Returns the figure with this name.
    #[must_use]
    pub fn figure(&self, name: &str) -> Option<&Row> {
        self.figures.iter().find(|row| row.name == name)
    }

    /// Returns the kind of failure that an acknowledged request survives.
    #[must_use]
    pub fn durability(&self) -> &'static str {
        self.figures.first().map_or("", |row| row.durability)
    }

    pub(crate) fn json(&self) -> Value {
        let figure = |row: &Row| {
            let value = json!({
                "unit": row.unit, "median": row.median, "min": row.range.0, "max": row.range.1,
            });
            (row.name.clone(), value)
        };
        json!({
            "subject": self.subject,
            "clients": self.clients,
            "durability": self.durability(),
            "figures": self.figures.iter().map(figure).collect::<Map<_, _>>(),
        })
    }
}

/// The results of one workload in one deployment.
#[derive(Clone, Debug, PartialEq)]
pub struct Comparison {
    /// The deployment of the nodes.
    pub place: Deployment,
    /// The workload.
    pub work: Workload,
    /// A short description of the benchmark settings.
    pub conditions: String,
    /// Number of rounds included in the figures.
    pub rounds: usize,
    /// The round numbers of the discarded rounds.
    pub left_out: Vec<usize>,
    /// The results of the baselines, followed by those of both modes for each number of clients.
    pub lines: Vec<SubjectResult>,
    /// The ratios of page mode to statement mode, with the targets that apply.
    pub rows: Vec<Row>,
}

/// The names of the figures, shared by the JSON output, the table and the HTML page.
pub(super) mod name {
    pub(crate) const RATE: &str = "requests";
    pub(crate) const P50: &str = "p50";
    pub(crate) const P99: &str = "p99";
    pub(crate) const MAX: &str = "longest";
    pub(crate) const CPU: &str = "CPU, all nodes";
    pub(crate) const CPU_OF: [&str; 3] = ["CPU, leader", "CPU, follower", "CPU, other follower"];
    pub(crate) const CPU_LOAD: &str = "CPU, the load";
    pub(crate) const LOG: &str = "log bytes, leader";
    pub(crate) const WIRE: &str = "bytes between nodes";
    pub(crate) const SYNCS: &str = "syncs, leader";
    pub(crate) const SYNCS_ALL: &str = "syncs, all nodes";
    pub(crate) const GATHERED: &str = "requests per sync, leader";
    pub(crate) const MEMORY: [&str; 3] = [
        "memory, leader",
        "memory, follower",
        "memory, other follower",
    ];
}

type Figure = (
    &'static str,
    &'static str,
    Box<dyn Fn(&Measurement) -> Option<f64>>,
);

fn figure(
    name: &'static str,
    unit: &'static str,
    value: impl Fn(&Measurement) -> Option<f64> + 'static,
) -> Figure {
    (name, unit, Box::new(value))
}

/// Returns the figures that are reported for a cluster.
fn figures(place: Deployment) -> Vec<Figure> {
    let mut all = vec![
        figure(name::RATE, "/s", |it| Some(it.per_second())),
        figure(name::P50, "us", |it| Some(it.slice.p50_us())),
        figure(name::P99, "us", |it| Some(micros(it.slice.times.p99))),
        figure(name::MAX, "us", |it| Some(micros(it.slice.times.max))),
        figure(name::CPU, "us", Measurement::cpu_us),
    ];
    if place == Deployment::Http {
        for (at, name) in name::CPU_OF.into_iter().enumerate() {
            all.push(figure(name, "us", move |it| it.cpu_us_of(at)));
        }
        all.push(figure(name::CPU_LOAD, "us", |it| it.slice.cpu_us()));
    }
    all.extend([
        figure(name::LOG, "B", |it| Some(it.log_bytes())),
        figure(name::WIRE, "B", |it| Some(it.wire_bytes())),
        figure(name::SYNCS, "", |it| Some(it.leader_syncs())),
        figure(name::SYNCS_ALL, "", |it| Some(it.all_syncs())),
        figure(name::GATHERED, "", |it| Some(it.requests_per_sync())),
    ]);
    for (at, name) in name::MEMORY.into_iter().enumerate() {
        all.push(figure(name, "MB", move |it| it.resident_mb_of(at)));
    }
    all
}

fn mode_line(
    rounds: &Rounds<Round>,
    place: Deployment,
    at: usize,
    mode: usize,
    clients: usize,
) -> SubjectResult {
    let row = |(name, unit, value): Figure| {
        let of = |round: &Round| value(&round.cells[at][mode]).filter(|one| one.is_finite());
        rounds.optional_row(name, REPLICATED, unit, of)
    };
    SubjectResult {
        subject: format!("{} mode", MODES[mode]),
        clients,
        figures: figures(place).into_iter().filter_map(row).collect(),
    }
}

/// Returns the results of a baseline, which runs in this process without nodes.
fn baseline_line(
    rounds: &Rounds<Round>,
    subject: &str,
    durability: &'static str,
    slice: &dyn Fn(&Round) -> Slice,
) -> SubjectResult {
    let row = |name, unit, value: &dyn Fn(&Slice) -> f64| {
        rounds.row(name, durability, unit, |round| value(&slice(round)))
    };
    let mut figures = vec![
        row(name::RATE, "/s", &|it| it.per_second()),
        row(name::P50, "us", &|it| it.p50_us()),
        row(name::P99, "us", &|it| micros(it.times.p99)),
        row(name::MAX, "us", &|it| micros(it.times.max)),
    ];
    let cpu = |round: &Round| slice(round).cpu_us();
    figures.extend(rounds.optional_row(name::CPU, durability, "us", cpu));
    SubjectResult {
        subject: subject.to_owned(),
        clients: 1,
        figures,
    }
}

fn lines(bench: &ModesBench, place: Deployment, rounds: &Rounds<Round>) -> Vec<SubjectResult> {
    let raw = &|round: &Round| round.raw.0[0];
    let mut lines = vec![
        baseline_line(rounds, "raw write and sync", DURABILITY, raw),
        baseline_line(rounds, plain::NAME, plain::SYNCED, &|round| round.plain),
    ];
    for (at, clients) in bench.clients.iter().enumerate() {
        for mode in 0..MODES.len() {
            lines.push(mode_line(rounds, place, at, mode, *clients));
        }
    }
    lines
}

/// Formats a number of clients for display.
pub(crate) fn format_clients(clients: usize) -> String {
    match clients {
        1 => "1 client".to_owned(),
        more => format!("{more} clients"),
    }
}

fn ratio_name(what: &str, clients: usize) -> String {
    format!("page / statement: {what}, {}", format_clients(clients))
}

/// A builder for the rows that compare both modes.
struct RatioRows<'a> {
    rounds: &'a Rounds<Round>,
    place: Deployment,
    /// Whether the targets apply, which is the case only for single-row INSERTs and UPDATEs.
    applies: bool,
}

impl RatioRows<'_> {
    /// Returns the ratio of page mode's figure to statement mode's, computed within each round.
    fn ratio(
        &self,
        what: &str,
        (at, clients): (usize, usize),
        target: Option<Target>,
        value: &dyn Fn(&Measurement) -> Option<f64>,
    ) -> Option<Row> {
        let name = ratio_name(what, clients);
        let of = |round: &Round| {
            let [statement, page] = &round.cells[at];
            let ratio = value(page)? / value(statement)?;
            ratio.is_finite().then_some(ratio)
        };
        let row = self.rounds.optional_row(&name, REPLICATED, "x", of)?;
        Some(self.judged(row, target))
    }

    fn judged(&self, row: Row, target: Option<Target>) -> Row {
        match target {
            Some(target) if self.applies => row.target(target),
            _ => row,
        }
    }

    fn rows(&self, at: usize, clients: usize) -> Vec<Row> {
        let (cell, many) = ((at, clients), clients == 64);
        let rate = match self.place {
            Deployment::Http => 0.95,
            Deployment::Embedded => 1.3,
        };
        let cpu = many && self.place == Deployment::Http;
        let rows = [
            self.ratio(
                "requests/s",
                cell,
                many.then_some(Target::AtLeast(rate)),
                &|it| Some(it.per_second()),
            ),
            self.ratio(
                "p50",
                cell,
                (clients == 1).then_some(Target::AtMost(1.1)),
                &|it| Some(it.slice.p50_us()),
            ),
            self.ratio(
                "CPU, all nodes",
                cell,
                cpu.then_some(Target::AtMost(0.9)),
                &|it| it.cpu_us(),
            ),
            self.ratio(
                "log bytes, leader",
                cell,
                many.then_some(Target::AtMost(1.0)),
                &|it| Some(it.log_bytes()),
            ),
            self.ratio("bytes between nodes", cell, None, &|it| {
                Some(it.wire_bytes())
            }),
            self.requests_per_sync(cell),
        ];
        rows.into_iter().flatten().collect()
    }

    /// Returns the group commit row: requests per sync on the leader.
    fn requests_per_sync(&self, (at, clients): (usize, usize)) -> Option<Row> {
        let least = match clients {
            64 => 16.0,
            256 => 48.0,
            _ => return None,
        };
        let name = format!(
            "page mode: requests per sync, leader, {}",
            format_clients(clients)
        );
        let requests_per_sync = |round: &Round| {
            let page = round.cells[at][1].requests_per_sync();
            page.is_finite().then_some(page)
        };
        let row = self
            .rounds
            .optional_row(&name, REPLICATED, "", requests_per_sync)?;
        Some(self.judged(row, Some(Target::AtLeast(least))))
    }
}

impl Comparison {
    pub(super) fn of(
        bench: &ModesBench,
        place: Deployment,
        work: Workload,
        rounds: &Rounds<Round>,
    ) -> Self {
        let judged = RatioRows {
            rounds,
            place,
            applies: matches!(work, Workload::Insert | Workload::Update),
        };
        let clients = bench.clients.iter().enumerate();
        Self {
            rounds: rounds.count(),
            left_out: rounds.left_out().to_vec(),
            lines: lines(bench, place, rounds),
            rows: clients
                .flat_map(|(at, clients)| judged.rows(at, *clients))
                .collect(),
            ..Self::unsteady(bench, place, work)
        }
    }

    /// Returns an empty comparison for a workload without any stable round.
    pub(super) fn unsteady(bench: &ModesBench, place: Deployment, work: Workload) -> Self {
        Self {
            place,
            work,
            conditions: bench.conditions(),
            rounds: 0,
            left_out: (1..=bench.rounds).collect(),
            lines: Vec::new(),
            rows: Vec::new(),
        }
    }

    /// Returns the verdict for each number of clients, with its title.
    pub(super) fn verdicts(&self) -> Vec<(String, Verdict)> {
        let title = format!("{}, {}", self.work.title(), self.place.name());
        let sides = MODES.map(|mode| format!("{mode} mode"));
        if self.lines.is_empty() {
            return vec![(title, Verdict::of(&sides, &[]))];
        }
        let judged = [
            ("requests/s", Metric::Rate),
            (name::WIRE, Metric::Bytes),
            (name::CPU, Metric::TotalCpu),
        ];
        let verdict = |line: &SubjectResult| {
            let findings = judged.iter().filter_map(|(what, metric)| {
                let name = ratio_name(what, line.clients);
                let row = self.rows.iter().find(|row| row.name == name)?;
                Some(Finding::of_range(*metric, row, self.rounds))
            });
            let verdict = Verdict::of(&sides, &findings.collect::<Vec<_>>());
            (
                format!("{title}, {}", format_clients(line.clients)),
                verdict,
            )
        };
        let lines = self.lines.iter().filter(|line| line.subject == sides[0]);
        lines.map(verdict).collect()
    }

    /// Returns the title for display.
    #[must_use]
    pub fn title(&self) -> String {
        let (work, place) = (self.work.title(), self.place.title());
        format!("{work}: {place}, {}", self.conditions)
    }

    /// Returns the comparison as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "title": self.title(),
            "place": self.place.name(),
            "work": self.work.name(),
            "rounds": self.rounds,
            "left_out": self.left_out,
            "subjects": self.lines.iter().map(SubjectResult::json).collect::<Vec<_>>(),
            "rows": self.rows.iter().map(Row::json).collect::<Vec<_>>(),
        })
    }
}

/// The columns of the table: header, figure name, width and divisor.
const COLUMNS: [(&str, &str, usize, f64); 13] = [
    ("p50 ms", name::P50, 8, 1000.0),
    ("p99 ms", name::P99, 8, 1000.0),
    ("max ms", name::MAX, 8, 1000.0),
    ("CPU us", name::CPU, 8, 1.0),
    ("leader", name::CPU_OF[0], 7, 1.0),
    ("follower", name::CPU_OF[1], 8, 1.0),
    ("other", name::CPU_OF[2], 7, 1.0),
    ("log B", name::LOG, 7, 1.0),
    ("wire B", name::WIRE, 7, 1.0),
    ("syncs", name::SYNCS, 7, 1.0),
    ("of all", name::SYNCS_ALL, 7, 1.0),
    ("RSS MB", name::MEMORY[0], 7, 1.0),
    ("follower", name::MEMORY[1], 8, 1.0),
];

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.title())?;
        left_out(f, self.rounds, &self.left_out)?;
        if self.lines.is_empty() {
            return Ok(());
        }
        write!(
            f,
            "{:<24} {:>7} {:>9} {:>17}",
            "subject (per request)", "clients", "/s", "range"
        )?;
        for (above, _, width, _) in COLUMNS {
            write!(f, " {above:>width$}")?;
        }
        writeln!(f, "  durability")?;
        for line in &self.lines {
            write!(f, "{:<24} {:>7}", line.subject, line.clients)?;
            let rate = line.figure(name::RATE);
            let range = |row: &Row| format!("{} to {}", short(row.range.0), short(row.range.1));
            let median = rate.map_or("-".to_owned(), |row| short(row.median));
            write!(
                f,
                " {median:>9} {:>17}",
                rate.map(range).unwrap_or_default()
            )?;
            for (_, name, width, by) in COLUMNS {
                let value = line.figure(name).map(|row| short(row.median / by));
                write!(f, " {:>width$}", value.as_deref().unwrap_or("-"))?;
            }
            writeln!(f, "  {}", line.durability())?;
        }
        table(f, &self.rows)
    }
}
