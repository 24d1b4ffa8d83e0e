//! Keeps the features that only tests need out of a release.
//!
//! Cargo unifies the features of all selected packages, and the workspace includes the simulation.

use crate::cargo::cargo;
use crate::task::output_of;
use crate::tree::Tree;

/// The argument with which every release build must select the binary.
pub(crate) const PRODUCT: &str = "--package=sqlrep-cli";

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut cargo = cargo(&tree.root);
    cargo.args(["tree", "--locked", "--edges=no-dev", PRODUCT]);
    cargo.args(["--prefix=none", "--format={p} {f}"]);
    match output_of("cargo tree", &mut cargo) {
        Ok(packages) => find_test_features(&packages),
        Err(error) => vec![error],
    }
}

/// `packages` has a line for each package, with its name, version and features.
fn find_test_features(packages: &str) -> Vec<String> {
    let is_for_tests = |feature: &str| matches!(feature, "test-util" | "mock");
    packages
        .lines()
        .filter(|package| package.split([' ', ',']).any(is_for_tests))
        .map(|package| format!("a release has a feature for tests: {package}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_feature_for_tests_is_a_problem() {
        let found = find_test_features("tokio-util v1 rt\ntokio v1 rt,test-util,time\n");
        assert!(matches!(&found[..], [one] if one.ends_with("tokio v1 rt,test-util,time")));
    }
}
