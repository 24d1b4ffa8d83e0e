//! Checks the features with which cargo builds the binary's dependencies.
//!
//! The README's `cargo run` and `cargo test` select the whole workspace, and share one build only if
//! their features are equal. A release selects [`PRODUCT`] alone, which leaves out those of tests.

use crate::cargo::cargo;
use crate::task::{TaskResult, output_of};
use crate::tree::Tree;
use std::collections::BTreeSet;

/// The argument with which every release build must select the binary.
pub(crate) const PRODUCT: &str = "--package=sqlrep-cli";

/// A line for each package, with its name, version and features.
type Packages = BTreeSet<String>;

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let problems = || {
        let run = list(tree, &["--edges=no-dev"])?;
        let released = list(tree, &["--edges=no-dev", PRODUCT])?;
        Ok(compare(&run, &list(tree, &[])?, &released))
    };
    problems().unwrap_or_else(|error: String| vec![error])
}

fn list(tree: &Tree, selection: &[&str]) -> TaskResult<Packages> {
    let mut cargo = cargo(&tree.root);
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]);
    let output = output_of("cargo tree", cargo.args(selection))?;
    let line = |line: &str| line.trim_end_matches(" (*)").trim_end().to_owned();
    Ok(output.lines().map(line).collect())
}

fn compare(run: &Packages, tested: &Packages, released: &Packages) -> Vec<String> {
    let rebuilt = run.difference(tested).map(|package| {
        format!(
            "the tests add features to {package}; list the dev-dependency that does so in \
             tests/features/Cargo.toml"
        )
    });
    let is_for_tests = |feature: &str| matches!(feature, "test-util" | "mock");
    let shipped = released
        .iter()
        .filter(|package| package.split([' ', ',']).any(is_for_tests))
        .map(|package| format!("a release has a feature for tests: {package}"));
    rebuilt.chain(shipped).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_build_and_a_released_test_feature_are_problems() {
        let set = |lines: &[&str]| lines.iter().map(ToString::to_string).collect();
        let (plain, more) = (set(&["tokio v1 rt"]), set(&["tokio v1 rt,test-util"]));
        let with_tools = set(&["tokio v1 rt", "proptest v1 std"]);
        assert_eq!(compare(&plain, &with_tools, &plain), [""; 0]);
        assert!(compare(&plain, &more, &plain)[0].contains("add features to tokio"));
        assert!(compare(&more, &more, &more)[0].starts_with("a release has"));
    }
}
