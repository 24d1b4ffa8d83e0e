//! `cargo xtask sqlite`: runs SQLite's own tests on a mount, and compares the results with those on
//! an ordinary file.
//!
//! ```text
//!   build sqlrep ─► tests/sqlite/main.py ─► download and build SQLite ─► the library, then FUSE
//! ```
//!
//! Requires Debian 12, root and FUSE. SQLite's source, its build and the logs of the last run are
//! kept in the target directory.

use crate::task::{
    TaskResult, build_sqlrep, exit_code, given_or_built, run_command, take_option, target_dir,
};
use crate::tree::Tree;
use std::path::Path;
use std::process::{Command, ExitCode};

/// Runs the suite. The script interprets all of `words` except `--program`.
pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    let result = run_tests(&tree.root, words.to_vec());
    exit_code("sqlite", result.inspect(|()| println!("sqlite: ok")))
}

fn run_tests(root: &Path, mut words: Vec<&str>) -> TaskResult<()> {
    let program = given_or_built(take_option(&mut words, "--program")?, || build_sqlrep(root))?;
    let mut script = Command::new("python3");
    script
        .args(["-B", "-u"])
        .arg(root.join("tests/sqlite/main.py"))
        .arg("--program")
        .arg(program)
        .arg("--cache")
        .arg(target_dir(root)?.join("sqlite-suite"))
        .args(words)
        .env("PYTHONPATH", root.join("tests/endurance"));
    run_command("tests/sqlite/main.py", &mut script)
}
