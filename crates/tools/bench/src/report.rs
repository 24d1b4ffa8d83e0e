//! Benchmark reports, formatted as a text table or as JSON.
//!
//! Each row holds one figure: its median and range over the rounds, and the kind of failure that an
//! acknowledged operation survives. A row may also have a target, and then shows whether the median
//! meets it. If a target does not apply to a run, the row gives the reason.
//!
//! Row names identify figures in the JSON output, and scripts match them to compare two builds, so
//! avoid rewording them.

use crate::BenchError;
use serde_json::{Value, json};
use std::fmt;

/// The expected bound of a figure.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// A lower bound, inclusive.
    AtLeast(f64),
    /// An upper bound, inclusive.
    AtMost(f64),
}

impl Target {
    fn is_met(self, value: f64) -> bool {
        match self {
            Self::AtLeast(least) => value >= least,
            Self::AtMost(most) => value <= most,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(least) => write!(f, ">= {least}"),
            Self::AtMost(most) => write!(f, "<= {most}"),
        }
    }
}

/// One figure of a report.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The name of the figure.
    pub name: String,
    /// The kind of failure that an acknowledged operation survives.
    pub durability: &'static str,
    /// The unit of the values. `x` denotes a ratio within a round.
    pub unit: &'static str,
    /// The median over the rounds.
    pub median: f64,
    /// The minimum and maximum over the rounds.
    pub range: (f64, f64),
    /// The expected bound, if any.
    pub target: Option<Target>,
    /// The reason why the target does not apply to this run, if any.
    pub unjudged: Option<String>,
}

impl Row {
    /// Creates a row from one value per round.
    pub(crate) fn of(
        name: &str,
        durability: &'static str,
        unit: &'static str,
        values: &[f64],
    ) -> Self {
        let least = values.iter().copied().fold(f64::INFINITY, f64::min);
        let most = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        Self {
            name: name.to_owned(),
            durability,
            unit,
            median: median(values),
            range: (least, most),
            target: None,
            unjudged: None,
        }
    }

    pub(crate) fn target(self, target: Target) -> Self {
        Self {
            target: Some(target),
            ..self
        }
    }

    /// Marks the target as not applicable to this run if `why` is `Some`.
    pub(crate) fn unjudged(self, why: Option<String>) -> Self {
        Self {
            unjudged: why,
            ..self
        }
    }

    /// Returns whether the median meets the target, or `None` if no target applies.
    #[must_use]
    pub fn is_met(&self) -> Option<bool> {
        match &self.unjudged {
            Some(_) => None,
            None => self.target.map(|target| target.is_met(self.median)),
        }
    }

    fn status_text(&self) -> String {
        match (self.is_met(), &self.unjudged) {
            (Some(true), _) => "met".to_owned(),
            (Some(false), _) => "MISSED".to_owned(),
            (None, Some(why)) => format!("not applicable: {why}"),
            (None, None) => "-".to_owned(),
        }
    }

    pub(crate) fn json(&self) -> Value {
        json!({
            "name": self.name,
            "durability": self.durability,
            "unit": self.unit,
            "median": self.median,
            "min": self.range.0,
            "max": self.range.1,
            "target": self.target.map(|target| target.to_string()),
            "met": self.is_met(),
            "unjudged": self.unjudged,
        })
    }
}

/// Returns the median. `values` must not be empty; a report always has at least one round.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    if sorted.len() % 2 == 1 {
        sorted[middle]
    } else {
        f64::midpoint(sorted[middle - 1], sorted[middle])
    }
}

/// The results of the stable rounds, and the round numbers of the discarded ones.
pub(crate) struct Rounds<R> {
    stable: Vec<R>,
    left_out: Vec<usize>,
}

impl<R> Rounds<R> {
    /// Runs `count` rounds. `round` returns its result and whether it was stable.
    pub(crate) fn run(
        count: usize,
        mut round: impl FnMut() -> Result<(R, bool), BenchError>,
    ) -> Result<Self, BenchError> {
        let (mut stable, mut left_out) = (Vec::new(), Vec::new());
        for number in 1..=count {
            match round()? {
                (round, true) => stable.push(round),
                (_, false) => left_out.push(number),
            }
        }
        if stable.is_empty() {
            return Err(BenchError::Unsteady { rounds: count });
        }
        Ok(Self { stable, left_out })
    }

    pub(crate) fn count(&self) -> usize {
        self.stable.len()
    }

    /// Returns the round numbers of the discarded rounds.
    pub(crate) fn left_out(&self) -> &[usize] {
        &self.left_out
    }

    pub(crate) fn row(
        &self,
        name: &str,
        durability: &'static str,
        unit: &'static str,
        value: impl Fn(&R) -> f64,
    ) -> Row {
        let values: Vec<f64> = self.stable.iter().map(value).collect();
        Row::of(name, durability, unit, &values)
    }

    /// Returns a row for a figure that is not available on every platform, or `None` if any round
    /// lacks it.
    pub(crate) fn optional_row(
        &self,
        name: &str,
        durability: &'static str,
        unit: &'static str,
        value: impl Fn(&R) -> Option<f64>,
    ) -> Option<Row> {
        let values: Option<Vec<f64>> = self.stable.iter().map(value).collect();
        values.map(|values| Row::of(name, durability, unit, &values))
    }

    pub(crate) fn report(self, title: String, rows: Vec<Row>) -> Report {
        Report {
            title,
            rounds: self.stable.len(),
            left_out: self.left_out,
            rows,
        }
    }
}

/// The result of a benchmark.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// A one-line description of the benchmark.
    pub title: String,
    /// Number of rounds included in the figures.
    pub rounds: usize,
    /// The round numbers of the rounds that were discarded because the probes differed too much or
    /// the leader changed.
    pub left_out: Vec<usize>,
    /// The figures.
    pub rows: Vec<Row>,
}

impl Report {
    /// Returns the report as JSON.
    #[must_use]
    pub fn json(&self) -> Value {
        json!({
            "title": self.title,
            "rounds": self.rounds,
            "left_out": self.left_out,
            "rows": self.rows.iter().map(Row::json).collect::<Vec<_>>(),
        })
    }
}

/// Formats a value with about three significant digits, which is the precision of these benchmarks.
pub(crate) fn short(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.title)?;
        if self.rows.is_empty() {
            return Ok(());
        }
        left_out(f, self.rounds, &self.left_out)?;
        table(f, &self.rows)
    }
}

/// Writes the number of included rounds and lists the discarded rounds.
pub(crate) fn left_out(
    f: &mut fmt::Formatter<'_>,
    rounds: usize,
    left_out: &[usize],
) -> fmt::Result {
    write!(f, "medians and ranges of {}", format_rounds(rounds))?;
    match left_out.len() {
        0 => writeln!(f, ", none discarded"),
        count => {
            let numbers: Vec<String> = left_out.iter().map(ToString::to_string).collect();
            writeln!(f, ", {count} discarded as unstable: {}", numbers.join(", "))
        }
    }
}

/// Writes the rows as a table with a header line.
pub(crate) fn table(f: &mut fmt::Formatter<'_>, rows: &[Row]) -> fmt::Result {
    writeln!(
        f,
        "{:<52} {:<38} {:>9} {:<4} {:>17} {:>9}  result",
        "figure", "durability", "median", "", "range", "target"
    )?;
    for row in rows {
        let range = format!("{} to {}", short(row.range.0), short(row.range.1));
        let target = row.target.map_or("-".to_owned(), |one| one.to_string());
        writeln!(
            f,
            "{:<52} {:<38} {:>9} {:<4} {range:>17} {target:>9}  {}",
            row.name,
            row.durability,
            short(row.median),
            row.unit,
            row.status_text()
        )?;
    }
    Ok(())
}

pub(crate) fn format_rounds(rounds: usize) -> String {
    match rounds {
        1 => "1 round".to_owned(),
        other => format!("{other} rounds"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_checked_against_the_median_only_if_applicable() {
        let row = Row::of("a", "power loss", "x", &[1.0, 9.0, 2.0]);
        assert_eq!((row.median, row.range), (2.0, (1.0, 9.0)));
        assert_eq!(row.is_met(), None);
        let at_most = row.clone().target(Target::AtMost(2.0));
        assert_eq!(at_most.is_met(), Some(true));
        let at_least = row.target(Target::AtLeast(2.1));
        assert_eq!(at_least.is_met(), Some(false));
        let unjudged = at_least.clone().unjudged(Some("too fast".to_owned()));
        assert_eq!(unjudged.is_met(), None);
        let report = Report {
            title: "t".to_owned(),
            rounds: 3,
            left_out: vec![2, 5],
            rows: vec![at_most, at_least, unjudged],
        };
        let text = report.to_string();
        for says in [
            "2 discarded as unstable: 2, 5",
            "met",
            "MISSED",
            "too fast",
            ">= 2.1",
        ] {
            assert!(text.contains(says), "{text}");
        }
        assert_eq!(report.json()["rows"][1]["met"], Value::Bool(false));
        assert_eq!(report.json()["left_out"], json!([2, 5]));
    }

    #[test]
    fn unstable_round_is_discarded_and_listed() {
        let mut next = 0.0;
        let rounds = Rounds::run(3, || {
            next += 1.0;
            Ok((next, next != 2.0))
        });
        let rounds = rounds.unwrap();
        let row = rounds.row("a", "b", "c", |value| *value);
        assert_eq!((row.median, row.range), (2.0, (1.0, 3.0)));
        assert_eq!(rounds.left_out, [2]);
        let none = Rounds::run(2, || Ok(((), false)));
        assert!(matches!(none, Err(BenchError::Unsteady { rounds: 2 })));
    }

    #[test]
    fn one_round_is_singular() {
        assert_eq!([1, 2].map(format_rounds), ["1 round", "2 rounds"]);
    }
}
