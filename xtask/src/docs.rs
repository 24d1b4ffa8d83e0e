//! Checks that the documentation refers only to files that exist. Every project path in backticks
//! must be a file or directory.

use crate::tree::Tree;

/// Prefixes that identify a path in the project.
const PATH_PREFIXES: [&str; 5] = ["crates/", "docs/", "tests/", "xtask/", ".ci/"];

/// Documents that must exist.
const REQUIRED_DOCUMENTS: [&str; 5] = [
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "docs/internals/safety-rules.md",
    "docs/internals/decisions/0001-openraft-alpha.md",
];

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for document in REQUIRED_DOCUMENTS {
        if tree.text(document).is_none() {
            problems.push(format!("{document} is missing"));
        }
    }
    for file in tree.files.iter().filter(|file| file.path.ends_with(".md")) {
        for path in paths(&file.text) {
            if !tree.root.join(path).exists() {
                problems.push(format!(
                    "{} refers to {path}, which does not exist",
                    file.path
                ));
            }
        }
    }
    problems
}

/// Returns the project paths in backticks, except for patterns such as `docs/<name>.md`.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2).filter(|code| {
        PATH_PREFIXES.iter().any(|start| code.starts_with(start))
            && !code.contains(|c: char| c.is_whitespace() || "<>*{}:".contains(c))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_in_backticks_are_checked() {
        let text = "see `crates/env/src/lib.rs` and crates/none, `docs/<name>.md`, `cargo test`";
        assert!(paths(text).eq(["crates/env/src/lib.rs"]));
    }
}
