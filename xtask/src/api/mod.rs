//! Lists the public API of the published crates, and rejects changes that break released programs.
//!
//! The API is a set of *facts*, each a line of the form `path: fact`. They come from the syntax
//! alone, because rustdoc's JSON needs a nightly compiler and a build of the workspace:
//!
//! 1. [`index`] collects the modules and items, with [`macros`] expanded.
//! 2. [`exports`] finds the public paths of each item.
//! 3. [`facts`] describes the items, with types in the normal form of [`render`].
//! 4. [`listing`] compares the facts with the released ones.
//!
//! The check is conservative: it also rejects a signature that has become more general, or that
//! reaches the same type through an associated type or another path of a dependency. It can't see
//! auto traits, which `tests/released/programs/auto_traits.rs` covers, or a new major version of a
//! dependency whose types are in a signature.

mod exports;
mod facts;
mod index;
mod listing;
mod macros;
mod render;

use crate::task::{TaskResult, exit_code};
use crate::tree::Tree;
use listing::Released;
use std::path::Path;
use std::process::ExitCode;

const LISTING: &str = "tests/released/api.txt";

/// The only crates whose public API may grow. Every public item is a promise without an end.
const OPEN_CRATES: [&str; 8] = [
    "sqlrep",
    "sqlrep_cli",
    "sqlrep_core",
    "sqlrep_host",
    "sqlrep_sql",
    "sqlrep_statement_sm",
    "sqlrep_transport_tcp",
    "sqlrep_wal_sm",
];

pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let checked = read_listing(tree).and_then(|text| {
        check_growth(tree, &text, &OPEN_CRATES)?;
        check_listing(tree, &text)
    });
    let problems = checked.err().unwrap_or_default();
    problems.lines().map(str::to_owned).collect()
}

/// Runs `cargo xtask api`.
pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    let read = |directory| Tree::read_at(Path::new(directory));
    let outcome = match *words {
        [] => write(tree, false),
        ["--release"] => write(tree, true),
        ["--list", directory] => list(&read(directory)).map(|text| print!("{text}")),
        ["--compare", old, new] => {
            list(&read(old)).and_then(|text| regenerate(&read(new), &text, false).map(drop))
        }
        _ => Err("expected --release, --list DIRECTORY or --compare OLD NEW".to_owned()),
    };
    exit_code("api", outcome)
}

fn read_listing(tree: &Tree) -> TaskResult<String> {
    std::fs::read_to_string(tree.root.join(LISTING))
        .map_err(|error| format!("failed to read {LISTING}: {error}"))
}

fn write(tree: &Tree, is_release: bool) -> TaskResult<()> {
    let text = read_listing(tree)?;
    check_growth(tree, &text, &OPEN_CRATES)?;
    let text = regenerate(tree, &text, is_release)?;
    std::fs::write(tree.root.join(LISTING), text)
        .map_err(|error| format!("failed to write {LISTING}: {error}"))
}

/// Fails with one line for each addition to the listing `text` that isn't in an `open` crate.
fn check_growth(tree: &Tree, text: &str, open: &[&str]) -> TaskResult<()> {
    let mut problems = Vec::new();
    for line in regenerate(tree, text, false)?.lines() {
        let Some(addition) = line.strip_prefix("+ ") else {
            continue;
        };
        // A feature has a path such as `a/fast`, and adds no item by itself.
        let name = addition.split(':').next().unwrap_or_default();
        if !name.contains('/') && !open.contains(&name) {
            problems.push(format!(
                "the public API of {name} may not grow, but has `{addition}`; make it private, or \
                 mark it with #[doc(hidden)]"
            ));
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    Err(problems.join("\n"))
}

fn check_listing(tree: &Tree, text: &str) -> TaskResult<()> {
    if regenerate(tree, text, false)? != text {
        return Err(format!("{LISTING} is stale; run cargo xtask api"));
    }
    Ok(())
}

/// Returns the listing of an earlier release. It includes hidden items, such as old names.
fn list(tree: &Tree) -> TaskResult<String> {
    let mut released = Released::default();
    released.extend(facts::collect(tree, &released.types())?.all);
    Ok(released.format(&Default::default()))
}

/// Returns the listing `text` with the additions of `tree`. Fails with one line for each problem.
fn regenerate(tree: &Tree, text: &str, is_release: bool) -> TaskResult<String> {
    let mut released = Released::parse(text)?;
    let current = facts::collect(tree, &released.types())?;
    let problems = released.problems(&current);
    if !problems.is_empty() {
        return Err(problems.join("\n"));
    }
    if is_release {
        released.extend(current.documented.clone());
    }
    Ok(released.format(&current.documented))
}

#[cfg(test)]
mod tests;
