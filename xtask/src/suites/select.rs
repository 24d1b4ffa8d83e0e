//! `cargo xtask select`: chooses the suites that CI runs after `cargo test`.
//!
//! A clone doesn't say which commits are new. The suites are therefore ranked by how recently their
//! paths changed, and taken in that order as long as they fit in the budget.

use super::{SUITES, Suite};
use crate::task::{TaskResult, output_of};
use crate::tree::Tree;
use std::path::Path;
use std::process::{Command, ExitCode};

const BUDGET_MINUTES: u32 = 6;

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
        let paths = SUITES.iter().flat_map(|suite| suite.paths);
        vec![paths.map(|path| (*path).to_owned()).collect()]
    });
    let decisions = select(SUITES, &history, BUDGET_MINUTES);
    for decision in &decisions {
        let verdict = if decision.is_selected {
            "selected"
        } else {
            "skipped"
        };
        eprintln!("{verdict:9} {:11} {}", decision.name, decision.reason);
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
    let mut git = Command::new("git");
    // Without --git-dir, an unpacked archive could get the history of an enclosing repository.
    git.current_dir(root)
        .args(["--git-dir=.git", "-c", "core.quotePath=false", "log"])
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

/// Returns the age in commits and the path of the newest recent change that affects `suite`.
fn newest_change<'a>(suite: &Suite, history: &'a [Commit]) -> Option<(usize, &'a String)> {
    let is_watched =
        |path: &&String| is_code(path) && suite.paths.iter().any(|prefix| path.starts_with(prefix));
    history
        .iter()
        .filter(|commit| commit.iter().any(|path| is_code(path)))
        .take(RECENT_COMMITS)
        .enumerate()
        .find_map(|(age, commit)| Some((age, commit.iter().find(is_watched)?)))
}

/// Decides on each suite that watches any paths. The order of `suites` breaks ties.
fn select(suites: &[Suite], history: &[Commit], mut minutes_left: u32) -> Vec<Decision> {
    let mut ranked: Vec<_> = suites
        .iter()
        .filter(|suite| !suite.paths.is_empty())
        .map(|suite| (suite, newest_change(suite, history)))
        .collect();
    ranked.sort_by_key(|(_, change)| change.map_or(usize::MAX, |(age, _)| age));
    let mut decisions = Vec::new();
    for (&Suite { name, minutes, .. }, change) in ranked {
        let reason = match change {
            Some((_, path)) => format!("{path} changed; costs {minutes} min, {minutes_left} left"),
            None => format!("not affected by the last {RECENT_COMMITS} commits of code"),
        };
        let is_selected = change.is_some() && minutes <= minutes_left;
        if is_selected {
            minutes_left -= minutes;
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
            Suite::new("never", ""),
            Suite::new("a", "").in_ci(2, &["a/"]),
            Suite::new("b", "").in_ci(4, &["b/"]),
            Suite::new("c", "").in_ci(3, &["c/"]),
        ];
        let paths = |commit: &&str| commit.split_whitespace().map(str::to_owned).collect();
        select(&suites, &commits.iter().map(paths).collect::<Vec<_>>(), 6)
    }

    #[test]
    fn the_newest_changes_get_the_budget() {
        let decisions = decide(&["c/x", "b/x", "a/x"]);
        assert_eq!(selected_names(&decisions), "c a");
        assert_eq!(decisions[1].reason, "b/x changed; costs 4 min, 3 left");
        assert_eq!(selected_names(&decide(&["c/x b/x a/x"])), "a b");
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

    #[test]
    fn each_suite_fits_in_the_budget() {
        assert!(SUITES.iter().all(|suite| suite.minutes <= BUDGET_MINUTES));
    }
}
