//! The figures and the verdict of one case, as text and as JSON.

use super::case::{Case, Condition};
use super::rounds::Samples;
use super::traffic::{ScriptTally, Tally};
use crate::http::REPLICATED;
use crate::modes::SubjectResult;
use crate::modes::cluster::Measurement;
use crate::modes::comparison::format_clients;
use crate::modes::verdict::{Finding, Metric, RULE, Verdict};
use crate::report::{Row, format_rounds, short};
use serde_json::{Value, json};
use std::fmt::Write;

/// Maximum share of failed requests. Their cost is charged to the successful requests, so a larger
/// share would compare the handling of errors instead of the workload.
const FAILED_PERCENT_MAX: u64 = 10;

/// Maximum share of a script's successful requests that change no row. Page mode replicates nothing
/// for them, so they say little about the cost of the intended write.
const UNCHANGED_PERCENT_MAX: u64 = 90;

/// The median ratio beyond which an unclear difference is worth more rounds.
const LARGE_RATIO: f64 = 1.2;

/// One metric of both sides.
pub(super) struct Figure {
    pub(super) rows: [Row; 2],
    pub(super) finding: Finding,
}

impl Figure {
    /// Returns `None` if there is no round, or if the platform lacks the metric.
    fn of(metric: Metric, rounds: &[[Measurement; 2]]) -> Option<Self> {
        let value = |it: &Measurement| match metric {
            Metric::Rate => Some(it.applied_per_second()),
            Metric::Bytes => Some(it.wire_bytes()),
            Metric::LeaderCpu => it.cpu_us_of(0),
            Metric::FollowerCpu => Some(f64::midpoint(it.cpu_us_of(1)?, it.cpu_us_of(2)?)),
            Metric::TotalCpu => it.cpu_us(),
            Metric::CatchUp => Some(it.drain.as_secs_f64() * 1e3),
        };
        let side = |side: usize| {
            rounds
                .iter()
                .map(|both| value(&both[side]))
                .collect::<Option<_>>()
        };
        let values: [Vec<f64>; 2] = [side(0)?, side(1)?];
        let ratios = values[0]
            .iter()
            .zip(&values[1])
            .map(|(a, b)| b / a)
            .collect();
        let (name, unit) = metric.label();
        (!rounds.is_empty()).then(|| Self {
            rows: values.map(|values| Row::of(name, REPLICATED, unit, &values)),
            finding: Finding::of(metric, ratios),
        })
    }

    pub(super) fn caption(&self) -> String {
        let (name, unit) = self.finding.metric.label();
        match self.finding.metric {
            Metric::Rate => format!("{name}{unit}"),
            Metric::CatchUp => format!("{name} ({unit})"),
            _ => format!("{name} ({unit}/request)"),
        }
    }

    /// Formats the ratio with its confidence interval.
    pub(super) fn format_ratio(&self) -> String {
        let ratio = short(self.finding.median);
        match self.finding.interval {
            Some((low, high)) => format!("{ratio} ({} to {})", short(low), short(high)),
            None => ratio,
        }
    }
}

/// The result of one case.
pub struct Outcome {
    pub(super) title: String,
    work: &'static str,
    condition: Condition,
    pub(super) sides: [String; 2],
    samples: Samples,
    pub(super) figures: Vec<Figure>,
    pub(super) verdict: Verdict,
}

impl Outcome {
    pub(super) fn measured(
        title: String,
        case: &Case,
        sides: [String; 2],
        samples: Samples,
    ) -> Self {
        let figure = |metric: &Metric| Figure::of(*metric, &samples.stable);
        let figures: Vec<Figure> = case.metrics().iter().filter_map(figure).collect();
        let findings: Vec<Finding> = figures.iter().map(|figure| figure.finding).collect();
        let verdict = judge(&sides, &findings, &samples.tallies);
        Self {
            title,
            work: case.name,
            condition: case.condition,
            sides,
            samples,
            figures,
            verdict,
        }
    }

    /// Returns the outcome for a file that only `side` rejects.
    pub(super) fn rejected(file: &str, sides: [String; 2], side: usize, error: &str) -> Self {
        Self {
            title: file.to_owned(),
            work: "scripts",
            condition: Condition::Normal,
            verdict: Verdict {
                better: Some(1 - side),
                summary: format!("only {}", sides[1 - side]),
                reasons: vec![format!("{} rejects {error}", sides[side])],
            },
            sides,
            samples: Samples::default(),
            figures: Vec::new(),
        }
    }

    pub(super) fn describe_rounds(&self) -> String {
        let samples = &self.samples;
        let mut text = format_clients(samples.clients);
        if let Some(backlog) = samples.backlog {
            put!(text, ", {backlog} requests behind");
        }
        put!(text, ", {}", format_rounds(samples.stable.len()));
        if !samples.left_out.is_empty() {
            put!(text, ", {} discarded as unstable", samples.left_out.len());
        }
        text
    }

    /// Returns the outcome as JSON, which records whether the nodes' build is optimized.
    #[must_use]
    pub fn json(&self, is_optimized: bool) -> Value {
        let name = |side: Option<usize>| side.map(|side| &self.sides[side]);
        let ratio = |Figure { finding, .. }: &Figure| {
            json!({
                "name": finding.metric.label().0,
                "median": finding.median,
                "interval": finding.interval,
                "better": name(finding.better()),
            })
        };
        json!({
            "title": self.title,
            "work": self.work,
            "condition": self.condition.name(),
            "optimized": is_optimized,
            "verdict": self.verdict.summary,
            "better": name(self.verdict.better),
            "reasons": self.verdict.reasons,
            "rounds": self.samples.stable.len(),
            "left_out": self.samples.left_out,
            "backlog": self.samples.backlog,
            "subjects": [self.subject_json(0), self.subject_json(1)],
            "ratios": Value::from_iter(self.figures.iter().map(ratio)),
        })
    }

    fn subject_json(&self, side: usize) -> Value {
        let subject = SubjectResult {
            subject: self.sides[side].clone(),
            clients: self.samples.clients,
            figures: self
                .figures
                .iter()
                .map(|it| it.rows[side].clone())
                .collect(),
        };
        let (mut json, tally) = (subject.json(), &self.samples.tallies[side]);
        let errors = tally.errors.iter().map(|(location, (count, message))| {
            json!({"location": location, "count": count, "message": message})
        });
        json["requests"] = tally.requests.into();
        let scripts = tally.scripts.iter().map(|(name, counts)| {
            json!({
                "name": name,
                "succeeded": counts.succeeded,
                "failed": counts.failed,
                "unchanged": counts.unchanged,
            })
        });
        json["scripts"] = scripts.collect();
        json["errors"] = errors.collect();
        json
    }
}

/// Returns the reason why a script's requests allow no verdict. Each script is judged separately,
/// because a rare write can decide the verdict of many reads.
fn find_distortion((name, counts): (&String, &ScriptTally)) -> Option<String> {
    if counts.failed * 100 > (counts.succeeded + counts.failed) * FAILED_PERCENT_MAX {
        return Some(format!(
            "over {FAILED_PERCENT_MAX}% of the requests of {name} failed"
        ));
    }
    (counts.unchanged * 100 > counts.succeeded * UNCHANGED_PERCENT_MAX).then(|| {
        format!(
            "over {UNCHANGED_PERCENT_MAX}% of the requests of {name} changed no row; the data \
             isn't reset, so use writes that can repeat"
        )
    })
}

/// Returns the verdict of the figures alone.
fn judge_findings(sides: &[String; 2], findings: &[Finding]) -> Verdict {
    let mut verdict = Verdict::of(sides, findings);
    let is_large = |one: &Finding| one.median.max(one.median.recip()) > LARGE_RATIO;
    // Every verdict but "no clear difference" has a reason.
    if verdict.reasons.is_empty() && findings.iter().any(is_large) {
        let hint = "the medians differ, but the rounds vary too much; raise --rounds";
        verdict.reasons.push(hint.to_owned());
    }
    verdict
}

/// Returns the verdict, which also lists the SQL errors and the writes that changed no row.
fn judge(sides: &[String; 2], findings: &[Finding], tallies: &[Tally; 2]) -> Verdict {
    let mut scripts = tallies.iter().flat_map(|tally| &tally.scripts);
    let mut verdict = match scripts.find_map(find_distortion) {
        Some(reason) => Verdict::withheld(reason),
        None => judge_findings(sides, findings),
    };
    for (side, tally) in sides.iter().zip(tallies) {
        for (name, counts) in tally.scripts.iter().filter(|(_, it)| it.unchanged > 0) {
            verdict.reasons.push(format!(
                "{side}: {} of {} successful requests of {name} changed no row",
                counts.unchanged, counts.succeeded
            ));
        }
        let requests = tally.requests;
        for (location, (count, message)) in &tally.errors {
            verdict.reasons.push(format!(
                "{side}: {count} of {requests} requests failed at {location}: {message}"
            ));
        }
    }
    verdict
}

pub(super) fn describe_early_end(cause: &str) -> String {
    format!("This report is incomplete, because the comparison ended early: {cause}")
}

/// Returns the text report. The verdicts come last, where they stay visible in a terminal.
/// `early_end` is the cause if the comparison didn't finish.
#[must_use]
pub fn summarize(outcomes: &[Outcome], early_end: Option<&str>) -> String {
    let mut out = String::new();
    for one in outcomes.iter().filter(|one| !one.figures.is_empty()) {
        put!(out, "\n{}: {}\n", one.title, one.describe_rounds());
        let mut line = |name: &str, [first, second]: &[String; 2], ratio: &str| {
            put!(out, "  {name:<28}{first:>18}{second:>18}   {ratio}\n");
        };
        line("", &one.sides, "ratio (99% interval)");
        for figure in &one.figures {
            let medians = figure.rows.each_ref().map(|row| short(row.median));
            line(&figure.caption(), &medians, &figure.format_ratio());
        }
    }
    out.push_str("\nVerdict\n");
    for one in outcomes {
        put!(out, "  {}: {}\n", one.title, one.verdict.summary);
        for reason in &one.verdict.reasons {
            put!(out, "      {reason}\n");
        }
    }
    if let Some(cause) = early_end {
        put!(out, "\n{}\n", describe_early_end(cause));
    }
    out + &format!("\nEvery acknowledged write survives {REPLICATED}.\n{RULE}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 100 requests of the script `f` among many successful reads.
    fn tally_with_reads(failed: u64, unchanged: u64) -> Tally {
        let script = |name: &str, succeeded, failed, unchanged| {
            (
                name.to_owned(),
                ScriptTally {
                    succeeded,
                    failed,
                    unchanged,
                },
            )
        };
        Tally {
            requests: 2000,
            scripts: [
                script("a", 1900, 0, 0),
                script("f", 100 - failed, failed, unchanged),
            ]
            .into(),
            ..Tally::default()
        }
    }

    #[test]
    fn errors_are_reported_and_too_many_withhold_the_verdict() {
        let sides = ["a", "b"].map(String::from);
        let findings = [Finding::of(Metric::Rate, vec![2.0; 12])];
        for (failed, summary) in [(10, "b"), (11, "no verdict")] {
            let errors = [("f:2".to_owned(), (failed, "UNIQUE".to_owned()))].into();
            let tally = Tally {
                errors,
                ..tally_with_reads(failed, 0)
            };
            let verdict = judge(&sides, &findings, &[Tally::default(), tally]);
            assert_eq!(verdict.summary, summary);
            let expected = format!("b: {failed} of 2000 requests failed at f:2: UNIQUE");
            assert_eq!(verdict.reasons[1], expected);
        }
    }

    #[test]
    fn unchanged_writes_are_reported_and_too_many_withhold_the_verdict() {
        let findings = [Finding::of(Metric::Rate, vec![2.0; 12])];
        for (unchanged, summary) in [(90, "b"), (91, "no verdict")] {
            let tallies = [Tally::default(), tally_with_reads(0, unchanged)];
            let verdict = judge(&["a", "b"].map(String::from), &findings, &tallies);
            assert_eq!(verdict.summary, summary);
            assert!(verdict.reasons[1].starts_with(&format!("b: {unchanged} of 100 ")));
        }
    }

    #[test]
    fn large_unclear_difference_suggests_more_rounds() {
        for (ratio, has_hint) in [(2.0, true), (0.5, true), (1.1, false)] {
            let findings = [Finding::of(Metric::Rate, [1.0, ratio, ratio].repeat(4))];
            let verdict = judge_findings(&["a", "b"].map(String::from), &findings);
            assert_eq!(verdict.reasons.concat().contains("--rounds"), has_hint);
        }
    }
}
