//! `cargo xtask e2e` and `cargo xtask slow`: run subsets of `cargo test`.
//!
//! Both select the whole workspace, so they reuse the build of `cargo test`.

use crate::cargo::cargo;
use crate::cluster::{done, ended};
use crate::tree::Tree;
use std::process::ExitCode;

/// Runs the end-to-end tests, which start nodes as separate processes.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    let mut cargo = cargo(&tree.root);
    cargo.args(["test", "--locked", "--test", "cluster"]);
    ended("e2e", done("cargo test", &mut cargo))
}

/// Runs the tests that are ignored because they are slow. The upgrade tests are skipped, because
/// they need the binaries that `cargo xtask upgrade` provides.
pub(crate) fn run_slow(tree: &Tree) -> ExitCode {
    let mut cargo = cargo(&tree.root);
    cargo.args(["test", "--locked", "--tests", "--"]);
    cargo.args(["--ignored", "--skip", "upgrade::"]);
    ended("slow", done("cargo test", &mut cargo))
}
