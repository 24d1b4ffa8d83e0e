//! `cargo xtask console`: lints and type-checks the web console, and runs its end-to-end test in
//! headless Chromium against a three-node cluster and against a node with users and a backup.
//!
//! Requires npm and `chromium` on the PATH (Debian: `apt-get install npm chromium`). If a file name
//! is given, a screenshot is saved there.

use crate::cluster::Cluster;
use crate::task::{
    TaskResult, build_sqlrep, exit_code, read_line, run_command, temporary_directory,
};
use crate::tree::Tree;
use sqlrep_launcher::{NodeCommand, Process, free_addresses};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const PACKAGES: [&str; 4] = [
    "@biomejs/biome@2.6.13",
    "playwright-core@1.66.1",
    "typescript@7.1.2",
    "@types/node@26",
];

pub(crate) fn run(tree: &Tree, screenshot: Option<&str>) -> ExitCode {
    exit_code("console", run_test(&tree.root, screenshot))
}

fn run_test(root: &Path, screenshot: Option<&str>) -> TaskResult<()> {
    let directory = temporary_directory()?;
    let mut npm = Command::new("npm");
    npm.args(["install", "--silent", "--no-audit", "--no-fund", "--prefix"]);
    run_command("npm install", npm.arg(directory.path()).args(PACKAGES))?;
    let modules = directory.path().join("node_modules");
    let mut biome = Command::new(modules.join(".bin/biome"));
    run_command(
        "biome",
        biome.args(["ci", "--error-on-warnings"]).current_dir(root),
    )?;
    check_types(root, &modules)?;
    let mut node = Command::new("node");
    node.arg(root.join("tests/console/test_copy.mjs"));
    run_command("tests/console/test_copy.mjs", &mut node)?;
    let chromium = find_on_path("chromium").ok_or(
        "chromium was not found on the PATH (Debian: apt-get install chromium)".to_owned(),
    )?;
    let program = build_sqlrep(root)?;
    let cluster = Cluster::start(&mut Command::new(&program), directory.path())?;
    let (_node, protected) = start_protected_node(&program, root, directory.path())?;
    let mut node = Command::new("node");
    node.arg(root.join("tests/console/test_console.mjs"))
        .args([&cluster.addresses[0], &protected])
        .args(screenshot)
        .env("NODE_PATH", &modules)
        .env("CHROMIUM", chromium);
    run_command("tests/console/test_console.mjs", &mut node)?;
    cluster.stop()
}

/// Starts a node with users and a continuous backup. Returns its process, which is killed on drop,
/// and its HTTP address.
fn start_protected_node(
    program: &Path,
    root: &Path,
    directory: &Path,
) -> TaskResult<(Process, String)> {
    let failed = |error| format!("failed to start sqlrep node: {error}");
    let addresses = free_addresses(2).map_err(failed)?;
    let mut command = NodeCommand::new(&directory.join("protected"), &addresses[0], &addresses[1])
        .mode("page")
        .option("databases", true)
        .option("auth", root.join("tests/console/users.json").display())
        .option(
            "backup",
            format!("file://{}", directory.join("backup").display()),
        )
        .option("log-level", "error")
        .report_ready()
        .stop_with_stdin()
        .build(program);
    let mut process = Process::spawn(&mut command).map_err(failed)?;
    read_line("sqlrep node", &mut process)?;
    Ok((process, addresses[0].clone()))
}

/// Type-checks the scripts. The compiler finds the packages through a temporary symlink.
fn check_types(root: &Path, modules: &Path) -> TaskResult<()> {
    let link = root.join("node_modules");
    std::os::unix::fs::symlink(modules, &link)
        .map_err(|error| format!("{}: {error}", link.display()))?;
    let mut tsc = Command::new(modules.join(".bin/tsc"));
    let checked = run_command(
        "tsc",
        tsc.arg("--project")
            .arg(root.join("tests/console/tsconfig.json")),
    );
    let removed = std::fs::remove_file(&link);
    checked.and(removed.map_err(|error| format!("{}: {error}", link.display())))
}

fn find_on_path(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let places = std::env::split_paths(&path).map(|directory| directory.join(program));
    places.into_iter().find(|place| place.is_file())
}
