//! Runs each language's linter or syntax check on the programs in `tests/apps`.

use super::{Setup, expect};
use crate::clients::packages::python_tools;
use crate::task::{TaskResult, output_of, run_command};
use std::process::Command;

const RUFF: &str = "ruff==0.17.9";

pub(super) fn check(setup: &Setup) -> TaskResult<()> {
    let scripts_dir = setup.scripts_dir();
    let python = python_tools(&setup.create_directory("lint")?, &[RUFF])?;
    for task in ["check", "format --check"] {
        let mut ruff = python.command();
        ruff.args(["-m", "ruff"]).args(task.split(' '));
        ruff.args(["--quiet", "--no-cache", "--line-length=100"]);
        run_command("ruff", ruff.arg(&scripts_dir))?;
    }
    let run = |line: &str| {
        let mut words = line.split(' ');
        let mut command = Command::new(words.next().unwrap_or_default());
        output_of(line, command.args(words).current_dir(&scripts_dir))
    };
    for line in [
        "ruby -wc counter.rb",
        "php -l counter.php",
        "node --check counter.cjs",
        "sh -n counter.sh",
        "ruby -wc packages/clients/insert.rb",
        "ruby -wc packages/clients/tasks.rb",
        "php -l packages/clients/insert.php",
        "node --check packages/clients/insert.mjs",
        "sh -n packages/clients/insert.sh",
    ] {
        run(line)?;
    }
    expect("files that gofmt would change", &run("gofmt -l .")?, "")
}
