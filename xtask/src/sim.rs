//! `cargo xtask sim` and `cargo xtask differential`: build and run the simulation.
//!
//! tokio's internal random choices can be seeded only if it is built with `--cfg tokio_unstable`,
//! which the product is not. For a seed to always produce the same trace, the simulation therefore
//! needs a separate build. An explicit `--target` keeps that build in its own directory below
//! `target`.

use crate::cargo::cargo;
use crate::task::{exit_code, run_command};
use crate::tree::Tree;
use std::process::ExitCode;

/// Makes the simulation fast enough for many seeds, while keeping assertions and overflow checks.
const OPTIMIZED: &str = "profile.dev.opt-level=1";

/// Makes openraft validate its state at every access, which is too slow for `cargo test`.
const VALIDATED: &str = "profile.dev.package.validit.debug-assertions=true";

/// The way in which the simulation is built.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Build {
    /// A separate build, in which a seed determines the whole trace.
    Deterministic,
    /// The build of `cargo test`. All checks run, but the order in which tokio polls the branches
    /// of `select!` is random, so a seed may not reproduce a failure.
    Shared,
}

/// Builds `sqlrep-sim` and runs it with the arguments `words`.
pub(crate) fn run(tree: &Tree, build: Build, words: &[&str]) -> ExitCode {
    let mut cargo = cargo(&tree.root);
    cargo.args(["run", "--quiet", "--locked", "--example", "sqlrep-sim"]);
    if build == Build::Deterministic {
        cargo
            .args(["--package", "sqlrep-sim"])
            .args(["--target", "host-tuple", "--config", OPTIMIZED])
            .args(["--config", VALIDATED])
            .env("RUSTFLAGS", "--cfg tokio_unstable");
    }
    exit_code(
        "sim",
        run_command("sqlrep-sim", cargo.arg("--").args(words)),
    )
}
