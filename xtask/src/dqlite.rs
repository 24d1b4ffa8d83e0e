//! `cargo xtask dqlite`: runs third-party dqlite test suites against sqlrep clusters. These are the
//! tests shipped with dqlite's Python packages on PyPI, SQLAlchemy's compliance suite, and an
//! end-to-end test of the Go driver.
//!
//! ```text
//!   build sqlrep ─► install the packages in a temporary directory, unpack their tests
//!     └─► in each mode: three nodes ─► SQLAlchemy's suite, the Go test, the packages' tests
//! ```
//!
//! Requires Go. The task fails if a test fails that is not listed in [`EXPECTED_FAILURES`].

use crate::clients::nodes::Nodes;
use crate::clients::packages::PendingBuild;
use crate::task::{
    TaskResult, build_sqlrep, exit_code, run_command, target_dir, temporary_directory,
};
use crate::tree::Tree;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

const PACKAGES: [&str; 4] = [
    "dqlite-wire==0.8.0",
    "dqlite-client==0.8.0",
    "dqlite-dbapi==0.8.0",
    "sqlalchemy-dqlite==0.8.0",
];

/// The dependencies of the test suites. The SQLAlchemy dialect does not support SQLAlchemy 2.1.
const TOOLS: [&str; 5] = [
    "SQLAlchemy==2.0.59",
    "greenlet==3.5.6",
    "hypothesis==6.177.1",
    "pytest==9.2.0",
    "pytest-asyncio==1.5.0",
];

const GO: &str = "module client

go 1.27

require github.com/canonical/go-dqlite/v3 v3.0.0
";

/// A test suite that is shipped with a package.
struct Suite {
    name: &'static str,
    /// The directory of the unpacked package. `tests` is relative to it.
    package: &'static str,
    tests: &'static str,
}

/// SQLAlchemy's suite for all dialects. It inspects every table in the database, so it runs first.
const COMPLIANCE: Suite = Suite {
    name: "SQLAlchemy's compliance suite",
    package: "sqlalchemy_dqlite-0.8.0",
    tests: "tests/compliance",
};

const SUITES: [Suite; 3] = [
    Suite {
        name: "dqlite-client",
        package: "dqlite_client-0.8.0",
        tests: "tests/integration",
    },
    Suite {
        name: "dqlite-dbapi",
        package: "dqlite_dbapi-0.8.0",
        tests: "tests/integration",
    },
    Suite {
        name: "sqlalchemy-dqlite",
        package: "sqlalchemy_dqlite-0.8.0",
        tests: "tests/integration",
    },
];

/// This suite needs no server, so it runs only once.
const WIRE: Suite = Suite {
    name: "dqlite-wire",
    package: "dqlite_wire-0.8.0",
    tests: "tests",
};

/// The dqlite addresses of the nodes. Some tests hard-code them.
const ADDRESSES: [&str; 3] = ["localhost:9001", "localhost:9002", "localhost:9003"];

/// The expected failures: a part of the test name, and the reason.
const EXPECTED_FAILURES: [(&str, &str); 9] = [
    (
        "test_add_remove_round_trip_against_running_node",
        NO_FIXTURE,
    ),
    ("test_cluster_control_smoke.py", NO_FIXTURE),
    ("test_pool_leader_flip_mid_tx_loser_rolled_back", NO_FIXTURE),
    (
        "test_connect_after_leader_flip_routes_to_new_leader",
        NO_FIXTURE,
    ),
    ("pool_pre_ping_recovers_after_leader_flip", NO_FIXTURE),
    (
        "test_add_remove_config_only_round_trip",
        "in sqlrep, a node adds itself to the cluster with --join",
    ),
    (
        "test_check_constraint_parenthesized_expressions[True-",
        FAILS_ON_DQLITE,
    ),
    ("get_table_options", FAILS_ON_DQLITE),
    (
        "test_negative_zero_normalises_to_positive_zero_on_server",
        "SQLite keeps the sign of a negative zero since 3.55.0",
    ),
];

const FAILS_ON_DQLITE: &str = "the test fails on dqlite 1.11.1 too";
const NO_FIXTURE: &str = "the test needs an unpublished library";

/// A script that prints the leader's address. Most tests connect to the leader, and some transfer
/// leadership, so the leader is looked up before each suite.
const LEADER: &str = "
import asyncio, sys
from dqliteclient.cluster import ClusterClient
from dqliteclient.node_store import MemoryNodeStore
print(asyncio.run(ClusterClient(MemoryNodeStore(sys.argv[1:]), timeout=5.0).find_leader()), end='')
";

/// Runs all suites and prints their results.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    let ran = suites(&tree.root);
    exit_code("dqlite", ran.inspect(|()| println!("dqlite: ok")))
}

fn suites(root: &Path) -> TaskResult<()> {
    let program = build_sqlrep(root)?;
    let directory = temporary_directory()?;
    let directory = directory.path();
    let go_test = ("go-dqlite", "test_go_dqlite.go");
    let go = PendingBuild::go(
        &root.join("tests/dqlite"),
        go_test,
        GO,
        directory,
        &target_dir(root)?,
    )?;
    let python = install(directory);
    let go = go.wait()?;
    let python = python?;
    run_suite(&python, directory, &WIRE, &[])?;
    for mode in ["statement", "page"] {
        // The tests open many names, one of which is `default`.
        let flags = |at: usize| {
            vec![
                format!("--dqlite-addr={}", ADDRESSES[at]),
                "--databases".to_owned(),
                "--setting=default_aliases=default".to_owned(),
            ]
        };
        let nodes = Nodes::start_with(&program, mode, directory, &flags)?;
        println!("  --mode={mode}:");
        run_suite(&python, directory, &COMPLIANCE, &ADDRESSES)?;
        let what = "go-dqlite";
        run_command(what, go.command().args(ADDRESSES))?;
        println!("  {what}: ok");
        for suite in &SUITES {
            run_suite(&python, directory, suite, &ADDRESSES)?;
        }
        nodes.stop()?;
    }
    Ok(())
}

/// Installs the packages in a virtual environment and unpacks their sources, which contain the
/// tests. Returns the path of the environment's Python interpreter.
fn install(directory: &Path) -> TaskResult<PathBuf> {
    let environment = directory.join("venv");
    let mut venv = Command::new("python3");
    run_command(
        "python -m venv",
        venv.args(["-m", "venv"]).arg(&environment),
    )?;
    let python = environment.join("bin/python");
    let pip = |arguments: &[&str], packages: &[&str]| {
        let mut pip = Command::new(&python);
        pip.args(["-m", "pip", "--quiet", "--disable-pip-version-check"])
            .args(arguments)
            .args(packages)
            .current_dir(directory);
        run_command("pip", &mut pip)
    };
    pip(&["install"], &[&PACKAGES[..], &TOOLS].concat())?;
    let sources = ["download", "--no-deps", "--no-binary=:all:", "--dest=."];
    pip(&sources, &PACKAGES)?;
    for suite in SUITES.iter().chain([&WIRE]) {
        let mut unpack = Command::new(&python);
        let unpack = unpack
            .args(["-m", "tarfile", "--filter=data", "-e"])
            .arg(format!("{}.tar.gz", suite.package))
            .current_dir(directory);
        run_command("python -m tarfile", unpack)?;
    }
    Ok(python)
}

/// Runs a suite and prints its summary line.
fn run_suite(python: &Path, directory: &Path, suite: &Suite, addresses: &[&str]) -> TaskResult<()> {
    let mut pytest = Command::new(python);
    pytest
        .args(["-m", "pytest", "-q", "-rfE", "--tb=short", "--no-header"])
        .args(["-p", "no:cacheprovider"])
        .args(["-o", "asyncio_default_fixture_loop_scope=function"])
        .arg(suite.tests)
        .current_dir(directory.join(suite.package))
        .env("PYTHONDONTWRITEBYTECODE", "1");
    if !addresses.is_empty() {
        let leader = leader(python, addresses)?;
        if suite.tests == COMPLIANCE.tests {
            pytest.arg(format!("--dburi=dqlite://{leader}/app"));
        }
        pytest
            .env("DQLITE_TEST_CLUSTER", leader)
            .env("DQLITE_TEST_CLUSTER_NODES", addresses.join(","));
    }
    let ran = pytest
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output();
    let printed = ran
        .map_err(|error| format!("{}: {error}", suite.name))?
        .stdout;
    let printed = String::from_utf8_lossy(&printed);
    let counts = printed.lines().last().unwrap_or_default();
    println!("  {}: {counts}", suite.name);
    let unknown: Vec<&str> = failed(&printed)
        .filter(|name| !is_expected_failure(name))
        .collect();
    match unknown.is_empty() && counts.contains(" passed") {
        true => Ok(()),
        false => {
            println!("{printed}");
            Err(format!("{}: {}", suite.name, unknown.join(", ")))
        }
    }
}

fn leader(python: &Path, addresses: &[&str]) -> TaskResult<String> {
    let mut command = Command::new(python);
    let command = command.args(["-c", LEADER]).args(addresses).output();
    let output = command.map_err(|error| format!("failed to run python: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!(
            "failed to find the leader: {}",
            String::from_utf8_lossy(&output.stderr)
        )),
    }
}

fn is_expected_failure(name: &str) -> bool {
    EXPECTED_FAILURES
        .iter()
        .any(|(known, _)| name.contains(known))
}

/// Returns the names of the failed tests in pytest's output.
fn failed(printed: &str) -> impl Iterator<Item = &str> {
    printed.lines().filter_map(|line| {
        let rest = line
            .strip_prefix("FAILED ")
            .or_else(|| line.strip_prefix("ERROR "))?;
        Some(rest.split(" - ").next().unwrap_or(rest))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_tests_are_parsed_from_pytest_output() {
        let printed = "..F\nFAILED tests/a.py::b[x] - assert 1 == 2\nERROR tests/a.py::c\n1 passed, 1 failed, 1 error in 1s";
        let found: Vec<&str> = failed(printed).collect();
        assert_eq!(found, ["tests/a.py::b[x]", "tests/a.py::c"]);
    }
}
