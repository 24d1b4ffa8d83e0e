//! `cargo xtask select`: chooses the suites that CI runs after `cargo test`.
//!
//! A clone doesn't say which commits are new. Every suite that a recent commit affects is
//! therefore a candidate, and each commit selects the next one, because a costly suite would
//! otherwise always lose to the cheap ones. Others follow as long as they fit in the budget.

use super::{SUITES, Suite, git};
use crate::task::{TaskResult, output_of};
use crate::tree::Tree;
use std::path::Path;
use std::process::ExitCode;

const BUDGET_MINUTES: u32 = 4;

/// Number of commits that are recent. A commit that changes only documentation doesn't count.
const RECENT_COMMITS: usize = 60;

/// The paths that one commit changed.
type Commit = Vec<String>;

#[derive(Debug, PartialEq, Eq)]
struct Decision {
    name: &'static str,
    is_selected: bool,
    reason: String,
}

/// Prints the selected names to standard output, and all reasons to standard error.
pub(crate) fn print(tree: &Tree) -> ExitCode {
    let history = read_history(&tree.root).unwrap_or_else(|error| {
        eprintln!("assuming that every path changed: {}", error.trim_end());
        let paths = SUITES.iter().flat_map(Suite::prefixes);
        vec![paths.map(str::to_owned).collect()]
    });
    let decisions = select(SUITES, &history, BUDGET_MINUTES);
    for decision in &decisions {
        let verdict = if decision.is_selected {
            "selected"
        } else {
            "skipped"
        };
        eprintln!("{verdict:9} {:12} {}", decision.name, decision.reason);
    }
    println!("{}", selected_names(&decisions));
    ExitCode::SUCCESS
}

fn selected_names(decisions: &[Decision]) -> String {
    let selected = decisions.iter().filter(|decision| decision.is_selected);
    let names: Vec<_> = selected.map(|decision| decision.name).collect();
    names.join(" ")
}

/// Returns the commits, newest first. The oldest commit of a shallow clone changes every path.
fn read_history(root: &Path) -> TaskResult<Vec<Commit>> {
    let mut git = git(root);
    git.arg("log")
        .args([
            "--topo-order",
            "--root",
            "--no-renames",
            "--no-show-signature",
        ])
        .args(["--name-only", "--format=%x00"]);
    let paths = |commit: &str| {
        let lines = commit.lines().filter(|line| !line.is_empty());
        lines.map(str::to_owned).collect()
    };
    Ok(output_of("git log", &mut git)?
        .split('\0')
        .map(paths)
        .collect())
}

fn is_code(path: &str) -> bool {
    !path.starts_with("docs/") && !path.ends_with(".md")
}

/// Decides on each suite that CI can run.
fn select(suites: &[Suite], history: &[Commit], mut minutes_left: u32) -> Vec<Decision> {
    let commits = history
        .iter()
        .filter(|commit| commit.iter().any(|path| is_code(path)));
    let newest_change = |suite: &Suite| {
        let mut paths = commits.clone().take(RECENT_COMMITS).flatten();
        paths.find(|path| is_code(path) && suite.is_affected_by(path))
    };
    let (mut candidates, unaffected): (Vec<_>, Vec<_>) = suites
        .iter()
        .filter_map(|suite| Some((suite.name, suite.minutes?, newest_change(suite))))
        .partition(|(_, _, change)| change.is_some());
    let turn = commits.count() % candidates.len().max(1);
    candidates.rotate_left(turn);
    let mut decisions = Vec::new();
    for (name, minutes, change) in candidates.into_iter().chain(unaffected) {
        let reason = match change {
            Some(path) if minutes == 0 => format!("{path} changed; outside the budget"),
            Some(path) => format!("{path} changed; costs {minutes} min, {minutes_left} left"),
            None => format!("not affected by the last {RECENT_COMMITS} commits of code"),
        };
        let is_selected = change.is_some() && (decisions.is_empty() || minutes <= minutes_left);
        if is_selected {
            minutes_left = minutes_left.saturating_sub(minutes);
        }
        decisions.push(Decision {
            name,
            is_selected,
            reason,
        });
    }
    decisions
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decide(commits: &[&str]) -> Vec<Decision> {
        let suites = [
            Suite::new("never", "").watches(&[&["a/"]]),
            Suite::new("a", "").watches(&[&["a/"]]).in_ci(2),
            Suite::new("b", "").watches(&[&["b/"]]).in_ci(7),
            Suite::new("c", "").watches(&[&["c/"]]).in_ci(3),
            Suite::new("always", "").watches(&[&["d/"]]).in_ci(0),
        ];
        let paths = |commit: &&str| commit.split_whitespace().map(str::to_owned).collect();
        select(&suites, &commits.iter().map(paths).collect::<Vec<_>>(), 6)
    }

    #[test]
    fn affected_suites_take_turns() {
        let after = |commits| decide(&vec!["a/x b/x c/x d/x"; commits]);
        let selected = [1, 2, 3, 4].map(|commits| selected_names(&after(commits)));
        assert_eq!(
            selected,
            ["b always", "c always a", "always a c", "a c always"]
        );
        assert_eq!(after(4)[1].reason, "b/x changed; costs 7 min, 4 left");
    }

    #[test]
    fn unaffected_suites_are_skipped() {
        assert_eq!(selected_names(&decide(&[])), "");
        assert_eq!(selected_names(&decide(&["other/a/x a/README.md"])), "");
    }

    #[test]
    fn only_commits_of_code_age_a_change() {
        let mut commits = vec!["other"; RECENT_COMMITS - 1];
        commits.extend(["a/x", "b/x"]);
        let before = decide(&commits);
        assert_eq!(selected_names(&before), "a");
        for commit in ["", "README.md docs/console.png", "c/README.md"] {
            commits.insert(0, commit);
            assert_eq!(decide(&commits), before, "{commit}");
        }
        commits.insert(0, "other");
        assert_eq!(selected_names(&decide(&commits)), "");
    }
}
