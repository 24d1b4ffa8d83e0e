//! The figures and the verdict of one case, and their JSON.

use super::balance::Balance;
use super::case::{Case, Condition};
use super::figure::Figure;
use super::rounds::Samples;
use super::traffic::{ScriptTally, Tally};
use crate::modes::SubjectResult;
use crate::modes::comparison::format_clients;
use crate::modes::verdict::{Finding, Metric, Verdict};
use crate::report::format_rounds;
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

/// The result of one case.
pub struct Outcome {
    pub(super) title: String,
    pub(super) work: &'static str,
    pub(super) condition: Condition,
    pub(super) sides: [String; 2],
    samples: Samples,
    pub(super) figures: Vec<Figure>,
    /// The verdict in JSON, which ignores the latency and the size of a difference.
    verdict: Verdict,
    /// The verdict of the balance, which the reports show.
    pub(super) weighed: Verdict,
    /// The weighed differences, unless the verdict is withheld or nothing was measured.
    pub(super) balance: Option<Balance>,
    pub(super) rejected_by: Option<usize>,
}

impl Outcome {
    pub(super) fn measured(
        title: String,
        case: &Case,
        sides: [String; 2],
        samples: Samples,
    ) -> Self {
        let figure = |metric: &Metric| Figure::of(*metric, &samples.stable);
        let figures = case.metrics().iter().filter_map(figure).collect();
        Self::of(title, case, sides, samples, figures)
    }

    fn of(
        title: String,
        case: &Case,
        sides: [String; 2],
        samples: Samples,
        figures: Vec<Figure>,
    ) -> Self {
        let mut findings: Vec<Finding> = figures.iter().map(|figure| figure.finding).collect();
        let mut weighed = judge(&sides, &findings, &samples.tallies);
        let balance = (!weighed.is_withheld()).then(|| Balance::of(&figures));
        if let Some(balance) = &balance
            && findings.iter().any(|finding| finding.better().is_some())
        {
            weighed.better = balance.better();
            weighed.summary = weighed
                .better
                .map_or("about equal overall", |side| &sides[side])
                .to_owned();
        }
        findings.retain(|finding| !finding.metric.is_latency());
        Self {
            title,
            work: case.name,
            condition: case.condition,
            verdict: judge(&sides, &findings, &samples.tallies),
            weighed,
            balance,
            rejected_by: None,
            sides,
            samples,
            figures,
        }
    }

    pub(super) fn withhold(&mut self, reason: String) {
        self.verdict = Verdict::withheld(reason);
        self.weighed = self.verdict.clone();
        self.balance = None;
    }

    /// Returns the outcome for a file that only `side` rejects.
    pub(super) fn rejected(file: &str, sides: [String; 2], side: usize, error: &str) -> Self {
        let verdict = Verdict {
            better: Some(1 - side),
            summary: format!("only {}", sides[1 - side]),
            reasons: vec![format!("{} rejects {error}", sides[side])],
        };
        Self {
            title: file.to_owned(),
            work: "scripts",
            condition: Condition::Normal,
            weighed: verdict.clone(),
            verdict,
            balance: None,
            rejected_by: Some(side),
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
    pub(super) fn json(&self, is_optimized: bool) -> Value {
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
            "weighed_verdict": self.weighed.summary,
            "balance": self.balance.as_ref().map(|balance| balance.log().exp()),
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

#[cfg(test)]
impl Outcome {
    /// Returns a case of both modes in which only the rate differs, by `ratio`.
    pub(super) fn with_rate(work: &'static str, condition: Condition, ratio: f64) -> Self {
        let mut case = Case::built_in(&[]).remove(0);
        (case.name, case.condition) = (work, condition);
        let sides = ["statement mode", "page mode"].map(String::from);
        let figures = vec![Figure::steady(Metric::Rate, [1.0, ratio])];
        Self::of(work.to_owned(), &case, sides, Samples::default(), figures)
    }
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
    fn the_reports_weigh_a_trade_off_and_the_keys_of_json_keep_their_rule() {
        let figures = vec![
            Figure::steady(Metric::Rate, [1.0, 2.0]),
            Figure::steady(Metric::Bytes, [1.0, 1.11]),
            Figure::steady(Metric::TailLatency, [2.0, 1.0]),
        ];
        let (case, sides) = (&Case::built_in(&[])[0], ["a", "b"].map(String::from));
        let outcome = Outcome::of(String::new(), case, sides, Samples::default(), figures);
        assert_eq!(
            outcome.weighed.reasons[1],
            "b: 2.00x the rate, 2.00x lower p99 latency"
        );
        let json = outcome.json(true);
        assert_eq!(
            [&json["verdict"], &json["weighed_verdict"]],
            ["trade-off", "b"]
        );
        assert_eq!(json["reasons"][1], "b: 2.00x the rate");
        assert_eq!(json["subjects"][0]["figures"]["p99 latency"]["median"], 2.0);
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
