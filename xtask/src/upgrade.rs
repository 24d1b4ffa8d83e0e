//! `cargo xtask upgrade`: tests rolling upgrades from earlier releases to the current build, and
//! runs the slow example programs that were written for those releases.
//!
//! The caller may pass the binaries of the earlier releases. Otherwise they are built from the
//! repository's history and cached in the target directory.

use crate::cargo::cargo;
use crate::task::{TaskResult, exit_code, run_command, target_dir};
use crate::tree::Tree;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The commits of the earlier releases.
const RELEASES: [&str; 6] = [
    "4d6e96b", "a834171", "a612d3f", "cc58f3e", "8232460", "43452b6",
];

/// Runs the tests. `programs` holds the binaries of the first releases in [`RELEASES`], in the same
/// order; the remaining releases are built.
pub(crate) fn run(tree: &Tree, programs: &[&str]) -> ExitCode {
    exit_code("upgrade", test_upgrades(&tree.root, programs))
}

fn test_upgrades(root: &Path, programs: &[&str]) -> TaskResult<()> {
    // Selecting a package would change features and rebuild dependencies, so select only binaries.
    let mut tests = cargo(root);
    tests
        .args(["test", "--locked", "--test", "cluster"])
        .args(["--", "upgrade::", "--ignored"]);
    for (at, release) in RELEASES.into_iter().enumerate() {
        let program = match programs.get(at) {
            // With the wrong binary, the tests fail or hang without naming the cause.
            Some(path) if names_other_release(path, release) => {
                let order = RELEASES.join(", ");
                return Err(format!(
                    "{path}: expected the binaries in the order {order}"
                ));
            }
            Some(path) => fs::canonicalize(path).map_err(|error| format!("{path}: {error}"))?,
            None => build_release(root, release)?,
        };
        let name = format!("SQLREP_TEST_RELEASED_{}", release.to_uppercase());
        tests.env(name, program);
    }
    run_command("the upgrade tests", &mut tests)?;
    // Cargo builds no example for a test that is selected by name.
    let mut build = cargo(root);
    build.args(["build", "--locked", "--example", "released"]);
    run_command("building the examples of earlier releases", &mut build)?;
    let mut programs = cargo(root);
    programs
        .args(["test", "--locked", "--test", "examples"])
        .args(["--", "--ignored"]);
    run_command("the slow examples of earlier releases", &mut programs)
}

fn names_other_release(path: &str, release: &str) -> bool {
    !path.contains(release) && RELEASES.iter().any(|other| path.contains(other))
}

/// Builds the binary of `release`, unless it exists already.
fn build_release(root: &Path, release: &str) -> TaskResult<PathBuf> {
    let directory = target_dir(root)?.join("released").join(release);
    let program = directory.join("target/debug/sqlrep");
    if program.exists() {
        return Ok(program);
    }
    fs::create_dir_all(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let archive = directory.join("source.tar");
    let mut git = Command::new("git");
    git.current_dir(root)
        .args(["archive", "--output"])
        .arg(&archive)
        .arg(release);
    run_command("git archive", &mut git)?;
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(&archive).arg("-C").arg(&directory);
    run_command("tar", &mut tar)?;
    let mut cargo = cargo(&directory);
    cargo
        .args(["build", "--locked", "--bin", "sqlrep"])
        .env("CARGO_TARGET_DIR", directory.join("target"));
    run_command("cargo build", &mut cargo)?;
    Ok(program)
}
