//! The one recommendation with which a comparison ends.

use super::case::Condition;
use super::outcome::Outcome;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The sides, if both modes are compared.
const STATEMENT: usize = 0;
const PAGE: usize = 1;

/// The balance from which a mode is recommended for its speed, or a case is named as an exception.
const LARGE: f64 = 1.2;

const STATEMENT_MODE_LACKS: &str = "has no mounts, so no application can open the database as a \
     file. It also has no loadable extensions or custom functions, and rejects writes whose result \
     would differ between nodes.";

/// The conclusion from all cases.
pub struct Advice {
    /// The recommended mode, if the measurements allow a recommendation.
    mode: Option<String>,
    reason: String,
    /// Sentences about the cases in which the other mode is better, and about what a mode lacks.
    pub(super) notes: Vec<String>,
}

impl Advice {
    /// Recommends page mode, unless statement mode is much better on a fast network, or is the only
    /// one that accepts the input. `is_complete` is false if the comparison has ended early.
    #[must_use]
    pub fn of(outcomes: &[Outcome], is_complete: bool) -> Self {
        let Some(first) = outcomes.first().filter(|_| is_complete) else {
            return Self::none("the comparison didn't finish");
        };
        if first.sides[PAGE] != "page mode" {
            return Self::none("a mode was compared with itself");
        }
        let (side, reason) = match choose(outcomes) {
            Ok(choice) => choice,
            Err(reason) => return Self::none(reason),
        };
        let mut notes = Vec::from_iter(outcomes.iter().filter_map(|it| exception(it, 1 - side)));
        notes.push(match side {
            PAGE => format!("Statement mode {STATEMENT_MODE_LACKS}"),
            _ => format!(
                "Statement mode {STATEMENT_MODE_LACKS} If you need any of that, choose page mode."
            ),
        });
        Self {
            mode: Some(first.sides[side].clone()),
            reason,
            notes,
        }
    }

    fn none(reason: &str) -> Self {
        Self {
            mode: None,
            reason: reason.to_owned(),
            notes: Vec::new(),
        }
    }

    /// Returns the recommendation and its reason as one sentence.
    pub(super) fn sentence(&self) -> String {
        match &self.mode {
            Some(mode) => format!("Use {mode}, because {}.", self.reason),
            None => format!("There is no recommendation, because {}.", self.reason),
        }
    }

    pub(super) fn json(&self) -> Value {
        json!({"mode": self.mode, "reason": self.reason, "notes": self.notes})
    }
}

/// Returns the recommended side and the reason, or the reason why there is none.
fn choose(outcomes: &[Outcome]) -> Result<(usize, String), &'static str> {
    let rejected = Vec::from_iter(outcomes.iter().filter_map(|it| Some((it.rejected_by?, it))));
    if let Some((side, outcome)) = rejected.first() {
        if rejected.iter().any(|(other, _)| other != side) {
            return Err("each mode rejects one of the files");
        }
        let reason = format!("{} rejects {}", outcome.sides[*side], outcome.title);
        return Ok((1 - side, reason));
    }
    // A workload counts with its catch-up, but only if its main case has a verdict.
    let judged = outcomes.iter().filter(|it| it.balance.is_some());
    let normal = judged
        .clone()
        .filter(|it| it.condition == Condition::Normal);
    let workloads = BTreeSet::from_iter(normal.map(|it| it.work));
    if workloads.is_empty() {
        return Err("no workload has a verdict");
    }
    let counted = judged.filter(|it| it.condition != Condition::SlowLink);
    let counted = Vec::from_iter(counted.filter(|it| workloads.contains(it.work)));
    let mean = counted.iter().map(|it| favor(it, PAGE)).sum::<f64>() / workloads.len() as f64;
    if mean.abs() < LARGE.ln() {
        let reason = "neither mode is much better overall, and page mode can do more";
        return Ok((PAGE, reason.to_owned()));
    }
    let side = if mean > 0.0 { PAGE } else { STATEMENT };
    let best = counted
        .into_iter()
        .max_by(|a, b| favor(a, side).total_cmp(&favor(b, side)));
    let advantage = best.and_then(|best| describe_advantage(best, side));
    let advantage = advantage.expect("a side with a positive balance has an advantage");
    let scope = match workloads.len() {
        1 => "",
        _ => " if all workloads count equally",
    };
    Ok((
        side,
        format!("it is better overall{scope}, above all {advantage}"),
    ))
}

/// Returns the logarithm of the case's balance in favor of `side`.
fn favor(outcome: &Outcome, side: usize) -> f64 {
    let log = outcome
        .balance
        .as_ref()
        .map_or(0.0, |balance| balance.log());
    if side == PAGE { log } else { -log }
}

fn describe_advantage(outcome: &Outcome, side: usize) -> Option<String> {
    let advantage = outcome.balance.as_ref()?.main_advantage(side)?;
    Some(format!("for {} ({advantage})", outcome.title))
}

/// Describes a case in which `other`, the mode that isn't recommended, is much better.
fn exception(outcome: &Outcome, other: usize) -> Option<String> {
    let advantage = describe_advantage(outcome, other)?;
    let mode = ["Statement mode", "Page mode"][other];
    (favor(outcome, other) >= LARGE.ln()).then(|| format!("{mode} is better {advantage}."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::summarize;

    fn sides() -> [String; 2] {
        ["statement mode", "page mode"].map(String::from)
    }

    /// Returns the advice for cases in which page mode has these multiples of the other's rate.
    fn advise(cases: &[(&'static str, Condition, f64)]) -> Advice {
        let outcome = |&(work, condition, ratio): &_| Outcome::with_rate(work, condition, ratio);
        Advice::of(&Vec::from_iter(cases.iter().map(outcome)), true)
    }

    #[test]
    fn statement_mode_needs_a_large_advantage_on_a_fast_network() {
        use Condition::{Normal, SlowLink};
        let small = advise(&[("a", Normal, 0.9), ("a", SlowLink, 0.1)]);
        assert!(
            small
                .sentence()
                .starts_with("Use page mode, because neither")
        );
        assert_eq!(
            small.notes[0],
            "Statement mode is better for a (10.0x the rate)."
        );
        assert!(small.notes[1].starts_with("Statement mode has no mounts"));

        let large = advise(&[("a", Normal, 0.25), ("b", Normal, 2.0)]);
        let expected = "Use statement mode, because it is better overall if all workloads count \
                        equally, above all for a (4.00x the rate).";
        assert_eq!(large.sentence(), expected);
        assert_eq!(
            large.notes[0],
            "Page mode is better for b (2.00x the rate)."
        );
        assert!(large.notes[1].contains("has no mounts"));
    }

    #[test]
    fn a_rejection_decides_and_missing_verdicts_recommend_nothing() {
        let rejected = |side| Outcome::rejected("f.sql", sides(), side, "f.sql:1");
        let advice = Advice::of(&[rejected(STATEMENT)], true);
        assert_eq!(
            advice.sentence(),
            "Use page mode, because statement mode rejects f.sql."
        );
        let mut unsteady = Outcome::with_rate("a", Condition::Normal, 2.0);
        unsteady.withhold("too few rounds".to_owned());
        for advice in [
            Advice::of(&[rejected(STATEMENT), rejected(PAGE)], true),
            Advice::of(&[rejected(STATEMENT)], false),
            Advice::of(
                &[unsteady, Outcome::with_rate("a", Condition::CatchUp, 9.0)],
                true,
            ),
        ] {
            assert_eq!(advice.json()["mode"], Value::Null, "{}", advice.sentence());
        }
    }

    #[test]
    fn the_text_ends_with_the_recommendation() {
        let outcomes = [Outcome::with_rate("a", Condition::Normal, 2.0)];
        let text = summarize(&outcomes, &Advice::of(&outcomes, true), None);
        let (_, end) = text.split_once("\nRecommendation\n").unwrap();
        assert!(
            end.starts_with("  Use page mode, because it is better"),
            "{text}"
        );
        assert!(end.ends_with("between nodes.\n"), "{text}");
    }
}
