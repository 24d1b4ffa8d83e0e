//! The text report of a comparison.

use super::advice::Advice;
use super::outcome::Outcome;
use crate::http::REPLICATED;
use crate::modes::verdict::RULE;
use crate::report::short;
use std::fmt::Write;

pub(super) fn describe_early_end(cause: &str) -> String {
    format!("This report is incomplete, because the comparison ended early: {cause}")
}

/// Returns the text report. The recommendation comes last, where it stays visible in a terminal.
/// `early_end` is the cause if the comparison didn't finish.
#[must_use]
pub fn summarize(outcomes: &[Outcome], advice: &Advice, early_end: Option<&str>) -> String {
    let mut out = String::new();
    for one in outcomes.iter().filter(|one| !one.figures.is_empty()) {
        put!(out, "\n{}: {}\n", one.title, one.describe_rounds());
        let mut line = |name: &str, [first, second]: &[String; 2], ratio: &str| {
            put!(out, "  {name:<28}{first:>18}{second:>18}   {ratio}\n");
        };
        line("", &one.sides, "paired ratio (99% interval)");
        for figure in &one.figures {
            let medians = figure.rows.each_ref().map(|row| short(row.median));
            line(&figure.caption(), &medians, &figure.format_ratio());
        }
    }
    out.push_str("\nVerdict\n");
    for one in outcomes {
        put!(out, "  {}: {}\n", one.title, one.weighed.summary);
        for reason in &one.weighed.reasons {
            put!(out, "      {reason}\n");
        }
    }
    if let Some(cause) = early_end {
        put!(out, "\n{}\n", describe_early_end(cause));
    }
    put!(
        out,
        "\nEvery acknowledged write survives {REPLICATED}.\n{RULE}\n"
    );
    put!(out, "\nRecommendation\n  {}\n", advice.sentence());
    for note in &advice.notes {
        put!(out, "  {note}\n");
    }
    out
}
