//! `cargo xtask clients`: tests the published rqlite clients against clusters with TLS and
//! authentication, and runs the examples that start a node as a child process.
//!
//! ```text
//!   build sqlrep ─► install the clients ─► in each mode: three nodes ─► run tests/clients
//! ```
//!
//! The tests run against the leader and against a follower.
//!
//! Requires python3, npm, go and curl; the error for a missing tool names the package that provides
//! it. The clients are installed in a temporary directory. Only Go's build cache is kept, in the
//! target directory.

pub(crate) mod access;
pub(crate) mod nodes;
pub(crate) mod packages;

use crate::task::{
    TaskResult, build_sqlrep, exit_code, run_command, target_dir, temporary_directory,
};
use crate::tree::Tree;
use access::Access;
use nodes::Nodes;
use std::path::Path;
use std::process::{Command, ExitCode};

/// Runs all client tests and prints their results.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    let result = run_tests(&tree.root);
    exit_code("clients", result.inspect(|()| println!("clients: ok")))
}

fn run_tests(root: &Path) -> TaskResult<()> {
    let program = build_sqlrep(root)?;
    let directory = temporary_directory()?;
    let scripts_dir = root.join("tests/clients");
    let clients = packages::install(&scripts_dir, directory.path(), &target_dir(root)?)?;
    let access = Access::new(directory.path())?;
    for mode in ["statement", "page"] {
        let nodes = Nodes::start(&program, mode, directory.path(), &access)?;
        for client in &clients {
            let endpoints = nodes.endpoints(&access)?;
            for (endpoint, node) in [
                ("the leader", &endpoints.leader),
                ("a follower", &endpoints.follower),
            ] {
                let what = format!("{}, --mode={mode}, at {endpoint}", client.name);
                let mut command = client.command();
                let command = command.args([node, &endpoints.leader]);
                run_command(&what, command.envs(access.environment()))?;
                println!("  {what}: ok");
            }
        }
        nodes.stop()?;
    }
    run_child_process_examples(root, &program, directory.path())
}

/// Runs the examples that start a node as a child process.
fn run_child_process_examples(root: &Path, program: &Path, directory: &Path) -> TaskResult<()> {
    for (interpreter, example) in [("python3", "child.py"), ("node", "child.mjs")] {
        let mut command = Command::new(interpreter);
        command
            .arg(root.join("examples").join(example))
            .arg(program)
            .arg(directory.join(example));
        run_command(example, &mut command)?;
    }
    Ok(())
}
