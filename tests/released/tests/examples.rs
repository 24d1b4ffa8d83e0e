//! Runs the examples of an earlier release against the current crates.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::process::Command;

/// Runs an example and asserts that it succeeds. Cargo builds the examples before it runs the
/// tests, and puts them next to the directory of the test binary.
fn run_example(example: &str, arguments: &[&str]) {
    let built = std::env::current_exe().unwrap();
    let programs = built.parent().unwrap().with_file_name("examples");
    let program = programs.join(format!("released-{example}"));
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(program);
    let output = command
        .args(arguments)
        .current_dir(directory.path())
        .output();
    let output = output.unwrap();
    let printed =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{example}: {printed:?}");
}

#[test]
fn custom_state_machine_log_and_transport_work() {
    run_example("counter", &[]);
    run_example("log-alone", &["data"]);
    run_example("echo", &[]);
}

#[test]
fn embedded_nodes_work() {
    run_example("three", &[]);
    run_example("transaction", &[]);
}

#[test]
fn disk_and_vfs_work_without_raft() {
    run_example("power-loss", &[]);
    run_example("vfs-alone", &["data"]);
    run_example("large-transactions", &["data", "2"]);
}

#[test]
#[ignore = "benchmark that takes almost a minute; run by `cargo xtask upgrade`"]
fn page_sets_are_built_and_applied() {
    run_example("page-set-bytes", &[]);
}
