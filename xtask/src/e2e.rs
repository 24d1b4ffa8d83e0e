//! `cargo xtask e2e`: runs the whole test suite, including the slow and full-size tests that
//! `cargo test` ignores or shortens.

use crate::cargo::cargo;
use crate::task::{exit_code, run_command};
use crate::tree::Tree;
use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;

/// Runs the tests. The upgrade tests are skipped, because they need the binaries that
/// `cargo xtask upgrade` provides.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    // `cargo test` always uses the same seed, so only this run can find new failing cases.
    let seed = RandomState::new().hash_one(());
    println!("e2e: the property tests use PROPTEST_RNG_SEED={seed}");
    let mut cargo = cargo(&tree.root);
    cargo
        .args(["test", "--locked", "--no-fail-fast", "--"])
        .args(["--include-ignored", "--skip", "upgrade::"])
        .env("SQLREP_TEST_FULL", "1")
        .env("PROPTEST_RNG_SEED", seed.to_string())
        // `cargo test` runs the mode-independent tests in page mode, so cover the other mode here.
        .env("SQLREP_TEST_MODE", "statement");
    if std::env::var_os("SQLREP_TEST_TIMEOUT").is_none() {
        cargo.env("SQLREP_TEST_TIMEOUT", "3600");
    }
    exit_code("e2e", run_command("cargo test", &mut cargo))
}
