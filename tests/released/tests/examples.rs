//! Runs the examples of earlier releases against the current crates.
#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

/// Returns the command for an example. Cargo builds the examples before it runs the tests, and puts
/// them next to the directory of the test binary.
fn command(example: &str, arguments: &[&str], directory: &Path) -> Command {
    let built = std::env::current_exe().unwrap();
    let programs = built.parent().unwrap().with_file_name("examples");
    let mut command = Command::new(programs.join("released"));
    command
        .env("EXAMPLE", example)
        .args(arguments)
        .current_dir(directory);
    command
}

/// Runs an example and asserts that it succeeds.
fn run_example(example: &str, arguments: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let output = command(example, arguments, directory.path()).output();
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
    run_example("three-a612d3f", &[]);
    run_example("transaction-a612d3f", &[]);
}

#[test]
fn programs_for_the_crate_sqlrep_work() {
    run_example("bank-cc58f3e", &[]);
    run_example("counter-cc58f3e", &[]);
}

#[test]
fn embedded_server_starts() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = command("server-a612d3f", &["data", "127.0.0.1:0"], directory.path());
    let mut server = command.stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(server.stdout.take().unwrap()).lines().next();
    server.kill().unwrap();
    server.wait().unwrap();
    assert!(line.unwrap().unwrap().starts_with("listening on http://"));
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
