//! `cargo xtask upgrade`: tests what a user of the last release meets in the current build.
//!
//! The sources of that release come from the repository's history. They are kept in the target
//! directory, together with the binary that is built from them.

use crate::cargo::cargo;
use crate::install::released;
use crate::task::{TaskResult, exit_code, run_command, target_dir};
use crate::tree::Tree;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The commit of the last release.
const RELEASE: &str = "7eda2c3";

/// Tests clusters of both releases. `program` is the binary of the last one, which is otherwise
/// built.
pub(crate) fn run(tree: &Tree, program: Option<&str>) -> ExitCode {
    exit_code("upgrade", test_upgrades(&tree.root, program))
}

/// Tests the last release's examples and README programs with the current crates.
pub(crate) fn run_programs(tree: &Tree) -> ExitCode {
    let test = || released::test(tree, &Tree::read_at(&extract_release(&tree.root)?));
    exit_code("upgrade --programs", test())
}

fn test_upgrades(root: &Path, program: Option<&str>) -> TaskResult<()> {
    let program = match program {
        Some(path) => fs::canonicalize(path).map_err(|error| format!("{path}: {error}"))?,
        None => build_release(root)?,
    };
    // Selecting a package would change features and rebuild dependencies, so select only binaries.
    let mut tests = cargo(root);
    tests
        .args(["test", "--locked", "--test", "cluster"])
        .args(["--", "upgrade::", "--ignored"])
        .env("SQLREP_TEST_RELEASED", program);
    run_command("the upgrade tests", &mut tests)
}

/// Returns a directory with the sources of the last release.
fn extract_release(root: &Path) -> TaskResult<PathBuf> {
    let directory = target_dir(root)?.join("released").join(RELEASE);
    fs::create_dir_all(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let archive = directory.join("source.tar");
    let mut git = Command::new("git");
    git.current_dir(root)
        .args(["archive", "--output"])
        .arg(&archive)
        .arg(RELEASE);
    run_command("git archive", &mut git)?;
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(&archive).arg("-C").arg(&directory);
    run_command("tar", &mut tar)?;
    Ok(directory)
}

/// Builds the binary of the last release. The extracted files have the time of their commit, so
/// cargo builds it only once.
pub(crate) fn build_release(root: &Path) -> TaskResult<PathBuf> {
    let directory = extract_release(root)?;
    let mut cargo = cargo(&directory);
    cargo
        .args(["build", "--locked", "--bin", "sqlrep"])
        .env("CARGO_TARGET_DIR", directory.join("target"));
    run_command("cargo build", &mut cargo)?;
    Ok(directory.join("target/debug/sqlrep"))
}
