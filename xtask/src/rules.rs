//! Checks that every safety rule has a test, and that every citation of a rule includes its name.
//!
//! A test claims a rule with a comment that starts with `Rule N` or `Rules N, M`, in a file that
//! contains tests.

use crate::tree::{SourceFile, Tree};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

/// The numbers of the rules in docs/internals/safety-rules.md.
const RULES: std::ops::RangeInclusive<u32> = 1..=52;

const PAGE: &str = "docs/internals/safety-rules.md";

/// Text that identifies a file with tests: the test attributes, and the macros that declare tests.
const TEST_MARKERS: [&str; 4] = ["#[test]", "::test", "test_in_both_modes!", "test_in_mode!"];

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let (tested, names) = (
        tests_by_rule(tree),
        names(tree.text(PAGE).unwrap_or_default()),
    );
    let untested = RULES.filter(|rule| !tested.contains_key(rule));
    let mut problems: Vec<String> = untested
        .map(|rule| format!("safety rule {rule} has no test"))
        .collect();
    let citing = |file: &&SourceFile| file.path != PAGE && file.path != "xtask/src/rules.rs";
    for file in tree.files.iter().filter(citing) {
        let wrong = incorrect_citations(&file.text, &names).into_iter();
        problems.extend(wrong.map(|rule| {
            let name = names.get(&rule).map_or("no such rule", String::as_str);
            format!(
                "{} cites safety rule {rule} without its name: {name}",
                file.path
            )
        }));
    }
    problems
}

/// Returns the lowercase name of each rule, parsed from headings like `**16. Repair below Raft.**`.
fn names(page: &str) -> BTreeMap<u32, String> {
    let heads = page
        .lines()
        .filter_map(|line| line.strip_prefix("**")?.split_once(".** "));
    let tests_by_rule = heads.filter_map(|(head, _)| head.split_once(". "));
    tests_by_rule
        .filter_map(|(number, name)| Some((number.parse().ok()?, name.to_lowercase())))
        .collect()
}

/// Returns the rules that `text` cites incorrectly. The accepted forms are
/// `safety rule 16 (repair below Raft)` and, inside parentheses,
/// `safety rule 16: repair below Raft`.
fn incorrect_citations(text: &str, names: &BTreeMap<u32, String>) -> Vec<u32> {
    let words = text.split_whitespace();
    let words: Vec<&str> = words
        .filter(|word| !["///", "//!", "//"].contains(word))
        .collect();
    let text = words.join(" ").to_lowercase();
    let mut wrong = Vec::new();
    for cited in text.split("safety rule").skip(1) {
        let mut rest = cited.trim_start_matches('s').trim_start();
        while let Some((rule, tail)) = number(rest) {
            // An unknown rule gets a name that no text contains.
            let name = names.get(&rule).map_or("\0", String::as_str);
            if tail.starts_with(&format!(": {name}")) {
                break;
            }
            let Some(tail) = tail.strip_prefix(&format!(" ({name})")) else {
                wrong.push(rule);
                break;
            };
            let next = tail.strip_prefix(", ").or(tail.strip_prefix(" and "));
            rest = next.unwrap_or_default();
        }
    }
    wrong
}

/// Splits a leading number from the rest of `text`.
fn number(text: &str) -> Option<(u32, &str)> {
    let digits = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    Some((text[..digits].parse().ok()?, &text[digits..]))
}

/// Prints the files that test each rule.
pub(crate) fn print(tree: &Tree) -> ExitCode {
    let names = names(tree.text(PAGE).unwrap_or_default());
    for (rule, places) in tests_by_rule(tree) {
        let places: Vec<&str> = places.iter().map(String::as_str).collect();
        let name = names.get(&rule).map_or("", String::as_str);
        println!("{rule:>2} {name}: {}", places.join(", "));
    }
    ExitCode::SUCCESS
}

/// Returns, for each rule, the test files that claim it in a comment.
fn tests_by_rule(tree: &Tree) -> BTreeMap<u32, BTreeSet<String>> {
    let mut tests_by_rule: BTreeMap<u32, BTreeSet<String>> = BTreeMap::new();
    let has_tests =
        |file: &&SourceFile| TEST_MARKERS.iter().any(|marker| file.text.contains(marker));
    for file in tree.rust().filter(has_tests) {
        for line in file.text.lines() {
            for rule in rules_in(line) {
                tests_by_rule
                    .entry(rule)
                    .or_default()
                    .insert(file.path.clone());
            }
        }
    }
    tests_by_rule
}

/// Returns the rules at the start of a comment line, such as `/// Rule 13: …` or
/// `// Rules 3, 15 and 18: …`.
fn rules_in(line: &str) -> Vec<u32> {
    let comment = line.trim_start();
    let Some(text) = comment
        .strip_prefix("///")
        .or_else(|| comment.strip_prefix("//"))
    else {
        return Vec::new();
    };
    let text = text.trim_start_matches('!').trim_start();
    let Some(list) = text
        .strip_prefix("Rules ")
        .or_else(|| text.strip_prefix("Rule "))
    else {
        return Vec::new();
    };
    list.split(':')
        .next()
        .unwrap_or_default()
        .split(|c: char| !c.is_ascii_digit())
        .filter_map(|number| number.parse().ok())
        .filter(|rule| RULES.contains(rule))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_parsed_from_the_start_of_a_comment() {
        assert_eq!(rules_in("    /// Rule 13: a torn tail"), [13]);
        assert_eq!(rules_in("// Rules 3, 15 and 18: install"), [3, 15, 18]);
        assert!(rules_in("// see rule 13").is_empty());
        assert!(rules_in("let rule = 13;").is_empty());
    }

    #[test]
    fn citation_must_include_the_rule_name() {
        let names =
            names("**7. Page hashes.** What holds.\n\n**16. Repair below Raft.** What holds.");
        for text in [
            "/// Sums (safety rule 7: page hashes).",
            "//! Both (safety rules 7 (page\n    //! hashes) and 16 (repair below Raft)), 3 times",
            "as safety rule 16 (repair below Raft) says; safety rules have tests",
        ] {
            assert!(incorrect_citations(text, &names).is_empty(), "{text}");
        }
        let text =
            "safety rule 7; safety rule 16: page hashes; safety rules 7 (page hashes) and 44 (x)";
        assert_eq!(incorrect_citations(text, &names), [7, 16, 44]);
    }
}
