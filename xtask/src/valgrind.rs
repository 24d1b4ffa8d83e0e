//! `cargo xtask valgrind`: runs the seeded mix of schema changes, EXPLAIN, `describe` and cached
//! reads under Valgrind's Memcheck, in both modes.
//!
//! SQLite is C code whose statements point into its schema, so safe Rust alone doesn't rule out a
//! use after free. The test binary uses the system allocator, which Memcheck replaces.

use crate::cargo::cargo;
use crate::task::{TaskResult, exit_code, run_command};
use crate::tree::Tree;
use std::process::{Command, ExitCode, Stdio};

/// The test binary of `sqlrep-node`.
const BINARY: &str = "node";

/// The test to run, in statement mode and in page mode.
const TESTS: [&str; 2] = [
    "simulated::schema::statement::cached_statements_follow_schema_changes",
    "simulated::schema::page::cached_statements_follow_schema_changes",
];

const SEEDS: &str = "4";

/// Builds the tests and runs them under Valgrind. Any memory error is a failure.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    exit_code("valgrind", check(tree))
}

fn check(tree: &Tree) -> TaskResult<()> {
    let mut version = Command::new("valgrind");
    run_command("failed to run valgrind", version.arg("--version"))?;
    let executable = build(tree, BINARY)?;
    for test in TESTS {
        let mut valgrind = Command::new("valgrind");
        valgrind
            .args(["--quiet", "--error-exitcode=1", "--leak-check=no"])
            .arg(&executable)
            .args(["--exact", test])
            .env("SQLREP_TEST_SEEDS", SEEDS)
            .stderr(Stdio::inherit());
        let output = valgrind.output();
        let output = output.map_err(|error| format!("failed to run valgrind: {error}"))?;
        let report = String::from_utf8_lossy(&output.stdout);
        print!("{report}");
        if !output.status.success() {
            return Err(format!("{test} failed under valgrind: {}", output.status));
        }
        // A filter that matches no test succeeds too.
        if !report.contains(" 1 passed") {
            return Err(format!("{BINARY} has no test named {test}"));
        }
    }
    Ok(())
}

/// Builds a test binary and returns its path.
fn build(tree: &Tree, binary: &str) -> TaskResult<String> {
    let mut cargo = cargo(&tree.root);
    cargo
        .args(["test", "--locked", "--no-run", "--test", binary])
        .arg("--message-format=json-render-diagnostics")
        .stderr(Stdio::inherit());
    let output = cargo.output();
    let output = output.map_err(|error| format!("failed to run cargo: {error}"))?;
    if !output.status.success() {
        return Err(format!("failed to build {binary}: {}", output.status));
    }
    let executable = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        let path = message["executable"].as_str()?;
        (message["target"]["name"] == binary).then(|| path.to_owned())
    };
    let messages = String::from_utf8_lossy(&output.stdout);
    let path = messages.lines().find_map(executable);
    path.ok_or_else(|| format!("cargo reported no executable for {binary}"))
}
