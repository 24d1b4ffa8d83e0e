//! `cargo xtask docs`, which builds the manual, and the checks of the documentation.

mod book;
mod charts;
mod crates;
mod links;
mod size;

pub(crate) use size::Size;

use crate::task::{TaskResult, exit_code};
use crate::tree::{SourceFile, Tree};
use std::fs;
use std::process::ExitCode;

/// The directory of the pages for contributors. All other pages in `docs` are the users' manual.
const CONTRIBUTORS_DIRECTORY: &str = "docs/internals/";

/// The tests that run `console` blocks.
const EXAMPLE_TESTS: &str = "tests/tests/cluster/manual.rs";

/// Prefixes that identify a path in the project.
const PATH_PREFIXES: [&str; 5] = ["crates/", "docs/", "tests/", "xtask/", ".ci/"];

/// Documents that must exist.
const REQUIRED_DOCUMENTS: [&str; 5] = [
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "docs/internals/safety-rules.md",
    "docs/internals/decisions/0001-openraft.md",
];

/// Returns the pages of the manual and those for contributors.
fn pages(tree: &Tree) -> impl Iterator<Item = &SourceFile> {
    let is_page = |file: &&SourceFile| file.path.starts_with("docs/") && file.path.ends_with(".md");
    tree.files.iter().filter(is_page)
}

/// Returns the paths and contents of the generated files.
fn generated(tree: &Tree) -> TaskResult<Vec<(String, String)>> {
    let mut files = charts::render(&tree.root)?;
    files.push((crates::PAGE.to_owned(), crates::render(tree)?));
    Ok(files)
}

/// Regenerates the charts and the index of the crates, checks the manual, and builds it.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    let build = || {
        for (path, text) in generated(tree)? {
            fs::write(tree.root.join(&path), text).map_err(|error| format!("{path}: {error}"))?;
        }
        let tree = Tree::read_at(&tree.root);
        match &check(&tree)[..] {
            [] => book::build(&tree),
            problems => Err(problems.join("\n")),
        }
    };
    exit_code("docs", build())
}

fn check_generated(tree: &Tree) -> TaskResult<()> {
    for (path, text) in generated(tree)? {
        if !fs::read_to_string(tree.root.join(&path)).is_ok_and(|old| old == text) {
            return Err(format!("{path} is out of date; run cargo xtask docs"));
        }
    }
    Ok(())
}

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut problems = [links::check(tree), book::check_index(tree)].concat();
    problems.extend(check_generated(tree).err());
    let tests = tree.text(EXAMPLE_TESTS).unwrap_or_default();
    for document in REQUIRED_DOCUMENTS {
        if tree.text(document).is_none() {
            problems.push(format!("{document} is missing"));
        }
    }
    for file in tree.files.iter().filter(|file| file.path.ends_with(".md")) {
        if file.text.contains("\n```console\n") && !tests.contains(&format!("{:?}", file.path)) {
            problems.push(format!("{EXAMPLE_TESTS} doesn't run {}", file.path));
        }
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

    /// Returns a project with these files. The check of links reads the tests too, so `@` in a path
    /// or a text stands for the manual's directory.
    pub(super) fn tree(files: &[(&str, &str)]) -> Tree {
        let file = |(path, text): &(&str, &str)| SourceFile {
            path: path.replace('@', "docs"),
            text: text.replace('@', "docs"),
        };
        Tree {
            root: ".".into(),
            files: files.iter().map(file).collect(),
        }
    }

    #[test]
    fn only_paths_in_backticks_are_checked() {
        let text =
            "see `crates/platform/env/src/lib.rs` and crates/none, `docs/<name>.md`, `cargo test`";
        assert!(paths(text).eq(["crates/platform/env/src/lib.rs"]));
    }
}
