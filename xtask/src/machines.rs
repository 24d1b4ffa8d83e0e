//! `cargo xtask machines`: follows the guide for an application on three machines, with the Debian
//! package and under systemd.
//!
//! ```text
//!   package sqlrep ─► install Debian and PocketBase ─► new namespaces ─► tests/machines/main.py
//! ```
//!
//! Requires root, FUSE, debootstrap, systemd-nspawn and go. Debian, PocketBase and the last release
//! are kept in the target directory.

use crate::dist::package_for_tests;
use crate::task::{
    TaskResult, build_sqlrep, exit_code, run_command, take_option, target_dir, temporary_directory,
};
use crate::tree::Tree;
use crate::upgrade::build_release;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const POCKETBASE: &str = "github.com/pocketbase/pocketbase/examples/base@v0.40.4";

/// Runs the cases that `words` name, or all cases.
pub(crate) fn run(tree: &Tree, words: &[&str]) -> ExitCode {
    let result = run_tests(&tree.root, words.to_vec());
    exit_code("machines", result.inspect(|()| println!("machines: ok")))
}

fn run_tests(root: &Path, mut words: Vec<&str>) -> TaskResult<()> {
    let stage = temporary_directory()?;
    let package = match take_option(&mut words, "--package")? {
        Some(file) => PathBuf::from(file),
        None => package_for_tests(root, &build_sqlrep(root)?, stage.path())?,
    };
    let cache = target_dir(root)?.join("machines");
    let mut go = Command::new("go");
    go.args(["install", "-trimpath", POCKETBASE])
        .env("CGO_ENABLED", "0")
        .env("GOBIN", cache.join("bin"));
    run_command("go install", &mut go)?;

    let script = |runner: &[&str]| {
        let mut command = Command::new(runner[0]);
        command
            .args(&runner[1..])
            .args(["-B", "-u"])
            .arg(root.join("tests/machines/main.py"))
            .arg("--base")
            .arg(cache.join("base"))
            .env("PYTHONPATH", root.join("tests/containers"));
        command
    };
    run_command("debootstrap", script(&["python3"]).arg("--prepare"))?;
    let namespaces = ["--net", "--mount", "--pid", "--mount-proc", "--kill-child"];
    let mut tests = script(&[&["unshare"], &namespaces[..], &["python3"]].concat());
    tests.arg("--package").arg(package);
    tests.arg("--pocketbase").arg(cache.join("bin/base"));
    if words.is_empty() || words.contains(&"conversion") {
        tests.arg("--released").arg(build_release(root)?);
    }
    run_command("tests/machines/main.py", tests.args(words))
}
