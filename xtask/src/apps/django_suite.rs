//! Runs Django's own database tests on a plain file and on a follower's mount, and compares the
//! results. The tests come from Django's source package on PyPI.

use super::django::DJANGO;
use super::{Machines, Setup, expect};
use crate::clients::packages::python_tools;
use crate::task::{TaskResult, output_of, run_command};
use std::path::Path;
use std::process::Command;

const LABELS: [&str; 5] = [
    "transactions",
    "transaction_hooks",
    "schema",
    "queries",
    "bulk_create",
];

pub(super) fn compare(setup: &Setup) -> TaskResult<()> {
    let directory = setup.create_directory("suite")?;
    let python = python_tools(&directory, &[DJANGO])?;
    let mut download = python.command();
    download.args(["-m", "pip", "download", "--no-deps", "--no-binary=Django"]);
    output_of("pip download", download.arg(DJANGO).current_dir(&directory))?;
    let source = DJANGO.to_lowercase().replace("==", "-");
    let mut tar = Command::new("tar");
    tar.args(["-xf", &format!("{source}.tar.gz")]);
    run_command("tar", tar.current_dir(&directory))?;
    let tests = directory.join(source).join("tests");

    let machines = Machines::start(setup, "suite", &|_| Vec::new())?;
    let follower = (machines.nodes.leader()? + 1) % machines.directories.len();
    let mut suite = python.command();
    // Without `--keepdb`, Django would delete the marker and create an ordinary database.
    suite.args([
        "runtests.py",
        "--settings=on_file",
        "--keepdb",
        "--parallel=1",
    ]);
    suite.args(LABELS).current_dir(&tests);
    let mut with_library = setup.with_library(&suite);
    let plain = run_suite(&mut suite, &tests, &directory.join("plain.sqlite3"))?;
    let mounted = run_suite(&mut with_library, &tests, &machines.database(follower))?;
    expect("the results on the mount", &mounted, &plain)?;
    let tables = machines.query_all(setup, "SELECT count(*) > 100 FROM sqlite_schema")?;
    expect("whether the cluster has the suite's tables", &tables, "1")?;
    println!("  Django's tests, on a file and on a mount:\n{mounted}");
    machines.nodes.stop()
}

/// Runs the tests on `database`, and returns the summary of their results.
fn run_suite(suite: &mut Command, tests: &Path, database: &Path) -> TaskResult<String> {
    let settings = "import os\nfrom test_sqlite import *\n\
                    DATABASES['default']['TEST'] = {'NAME': os.environ['TEST_DATABASE']}\n";
    std::fs::write(tests.join("on_file.py"), settings)
        .map_err(|error| format!("failed to write the settings: {error}"))?;
    let output = suite.env("TEST_DATABASE", database).output();
    let output = output.map_err(|error| format!("failed to run Django's tests: {error}"))?;
    let log = String::from_utf8_lossy(&output.stderr);
    summarize(&log).ok_or_else(|| format!("Django's tests did not finish: {log}"))
}

/// Extracts the failed tests and the totals, without the duration.
fn summarize(log: &str) -> Option<String> {
    let count = log.lines().find(|line| line.starts_with("Ran "))?;
    let mut lines = vec![count.split(" in ").next()?];
    let is_result = |line: &&str| {
        ["OK", "FAIL", "ERROR:"]
            .iter()
            .any(|it| line.starts_with(it))
    };
    lines.extend(log.lines().filter(is_result));
    Some(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_the_failures_but_not_the_duration() {
        let log =
            "..F\nFAIL: test_a (b.C)\nTraceback\nRan 3 tests in 1.2s\n\nFAILED (failures=1)\n";
        let expected = "Ran 3 tests\nFAIL: test_a (b.C)\nFAILED (failures=1)";
        assert_eq!(summarize(log).as_deref(), Some(expected));
        assert_eq!(summarize("Traceback"), None);
    }
}
