//! `cargo xtask embedding`: uses the packaged crates from projects outside the workspace.
//!
//! Each README becomes a project with exactly its program and dependencies. One more project has
//! the tests of `sqlrep-host`, which kill nodes, empty directories and retry writes, and its
//! example with an own transport and state machine. `applications` has the remaining projects.

use super::projects::Projects;
use super::{applications, unpack, users_cargo};
use crate::task::{TaskResult, exit_code, output_of, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
use std::process::ExitCode;

/// The packages and features that the key-value store must not get.
const UNWANTED: [&str; 5] = [
    "hickory",
    "jsonwebtoken",
    "libsqlite3-sys",
    "password-hash",
    "preserve_order",
];

/// The feature of `cc` lets cargo reuse the C libraries of the workspace's tests.
const TEST_DEPENDENCIES: &str = r#"[dependencies]
async-trait = "0.1"
bytes = "1"
serde_json = "1"
sqlrep-core = "0.1"
sqlrep-host = { version = "0.1", features = ["sql"] }
sqlrep-launcher = "0.1"
sqlrep-sql = "0.1"
sqlrep-statement-sm = "0.1"
sqlrep-wal-sm = "0.1"
tempfile = "3"
tokio = { version = "1", features = ["io-util", "macros", "net", "rt-multi-thread"] }
tracing = "0.1"

[build-dependencies]
cc = { version = "1", features = ["parallel"] }
"#;

pub(crate) fn run(tree: &Tree) -> ExitCode {
    exit_code("embedding", test(tree))
}

fn test(tree: &Tree) -> TaskResult<()> {
    let (directory, target) = (temporary_directory()?, target_dir(&tree.root)?);
    let manifest_end = unpack(&tree.root, &target, directory.path())?;
    let projects = Projects::create(tree, directory.path().join("projects"), &manifest_end)?;
    projects.add_readmes(tree)?;
    add_host_tests(tree, &projects)?;
    let cargo = |subcommand| users_cargo(tree, subcommand, &projects.directory, &target);

    // Selected alone, the key-value store doesn't get the features of the other projects.
    let store = "--package=uses-core";
    let mut list = cargo("tree");
    let packages = output_of("cargo tree", list.args([store, "--format={p} {f}"]))?;
    if let Some(found) = UNWANTED.iter().find(|name| packages.contains(*name)) {
        return Err(format!("the key-value store depends on {found}"));
    }
    run_command("checking the key-value store", cargo("check").arg(store))?;
    run_command("building the READMEs' programs", &mut cargo("build"))?;
    projects.run_readmes(&target)?;
    let tests = ["--test=host", "--example=own_parts"];
    run_command("the tests of sqlrep-host", cargo("test").args(tests))?;
    let applications = directory.path().join("applications");
    applications::test(tree, &applications, &target, &manifest_end)
}

fn add_host_tests(tree: &Tree, projects: &Projects) -> TaskResult<()> {
    projects.add("host", TEST_DEPENDENCIES)?;
    for file in tree.rust() {
        if let Some(path) = file.path.strip_prefix("crates/host/")
            && (path.starts_with("tests/") || path.starts_with("examples/own_parts/"))
        {
            projects.write(&format!("uses-host/{path}"), &file.text)?;
        }
    }
    Ok(())
}
