//! Builds the examples and README programs of the last release with the packaged crates, and runs
//! them. Their sources are unchanged. If the changelog announces a break, apply its upgrade step
//! here.

use super::applications::{adapter_patch, copy_project};
use super::projects::Projects;
use super::{unpack, users_cargo};
use crate::task::{
    TaskResult, build_sqlrep, output_of, run_command, target_dir, temporary_directory,
};
use crate::tree::Tree;
use std::fs;
use std::process::Command;

/// The crates' examples that end by themselves, with their arguments. The others are only built,
/// because they serve until they are stopped, need a mount, or are benchmarks.
const EXAMPLES: [(&str, &[&str]); 12] = [
    ("bank", &[]),
    ("counter", &[]),
    ("crash_recovery", &["data"]),
    ("echo", &[]),
    ("key_value", &[]),
    ("large_transactions", &["data", "2"]),
    ("own_parts", &[]),
    ("power_loss", &[]),
    ("replicated_counter", &[]),
    ("sql_cluster", &[]),
    ("standalone_store", &["data"]),
    ("unix_sockets", &[]),
];

/// The feature of `cc` lets cargo reuse the C libraries of the workspace's tests.
const DEPENDENCIES: &str = r#"[dependencies]
async-trait = "0.1"
bytes = "1"
rusqlite = "0.44"
serde_json = "1"
sqlrep = { version = "0.1", features = ["server"] }
sqlrep-core = "0.1"
sqlrep-disk = "0.1"
sqlrep-env = "0.1"
sqlrep-extension = "0.1"
sqlrep-host = { version = "0.1", features = ["sql"] }
sqlrep-launcher = "0.1"
sqlrep-raft-log = "0.1"
sqlrep-store = "0.1"
sqlrep-transport-tcp = "0.1"
sqlrep-vfs = "0.1"
sqlrep-wal-sm = "0.1"
tempfile = "3"
thiserror = "2"
tokio = { version = "1", features = ["io-util", "macros", "net", "rt-multi-thread", "signal"] }
tracing = "0.1"

[build-dependencies]
cc = { version = "1", features = ["parallel"] }
"#;

/// Tests the programs in `release` with the crates and the binary of `tree`.
pub(crate) fn test(tree: &Tree, release: &Tree) -> TaskResult<()> {
    let (directory, target) = (temporary_directory()?, target_dir(&tree.root)?);
    // The upgrade steps are this patch, and the version of rusqlite above.
    let manifest_end = unpack(&tree.root, &target, directory.path())? + &adapter_patch(tree);
    let projects = Projects::create(tree, directory.path().join("projects"), &manifest_end)?;
    projects.add_readmes(release)?;
    add_examples(release, &projects)?;
    let mut build = users_cargo(tree, "build", &projects.directory, &target);
    run_command(
        "building the programs",
        build.args(["--bins", "--examples"]),
    )?;

    projects.run_readmes(&target)?;
    let examples = target.join("debug/examples");
    for (name, arguments) in EXAMPLES {
        run(name, Command::new(examples.join(name)).args(arguments))?;
    }
    // Today's script creates the backup's directory, which is the upgrade step for this example.
    let mut notes = Command::new(tree.root.join("tests/libraries/notes.py"));
    run("notes", notes.arg(examples.join("notes")))?;
    let mut child = Command::new("python3");
    child.arg(release.root.join("examples/child.py"));
    run("child.py", child.arg(build_sqlrep(&tree.root)?).arg("data"))
}

fn add_examples(release: &Tree, projects: &Projects) -> TaskResult<()> {
    projects.add("examples", DEPENDENCIES)?;
    for file in release.rust() {
        if let Some((owner, path)) = file.path.split_once("/examples/")
            && owner.starts_with("crates/")
        {
            projects.write(&format!("uses-examples/examples/{path}"), &file.text)?;
        }
    }
    copy_project(release, "examples/notes", &projects.directory)?;
    let notes = projects.directory.join("notes");
    fs::rename(&notes, notes.with_file_name("uses-notes"))
        .map_err(|error| format!("{}: {error}", notes.display()))
}

/// Runs an example in an empty directory.
fn run(name: &str, example: &mut Command) -> TaskResult<()> {
    let directory = temporary_directory()?;
    output_of(name, example.current_dir(directory.path()))?;
    println!("{name}: ok");
    Ok(())
}
