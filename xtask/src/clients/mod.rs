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

use crate::cluster::{Outcome, build, done, ended, target, temporary_directory};
use crate::tree::Tree;
use access::Access;
use nodes::Nodes;
use std::path::Path;
use std::process::{Command, ExitCode};

/// Runs all client tests and prints their results.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    let stories = stories(&tree.root);
    ended("clients", stories.inspect(|()| println!("clients: ok")))
}

fn stories(root: &Path) -> Outcome<()> {
    let program = build(root)?;
    let folder = temporary_directory()?;
    let stories = root.join("tests/clients");
    let clients = packages::install(&stories, folder.path(), &target(root)?)?;
    let access = Access::new(folder.path())?;
    for mode in ["statement", "page"] {
        let nodes = Nodes::start(&program, mode, folder.path(), &access)?;
        for client in &clients {
            let places = nodes.places(&access)?;
            for (place, node) in [
                ("the leader", &places.leader),
                ("a follower", &places.follower),
            ] {
                let what = format!("{}, --mode={mode}, at {place}", client.name);
                let mut story = client.story();
                let story = story.args([node, &places.leader]);
                done(&what, story.envs(access.environment()))?;
                println!("  {what}: ok");
            }
        }
        nodes.stop()?;
    }
    children(root, &program, folder.path())
}

/// Runs the examples that start a node as a child process.
fn children(root: &Path, program: &Path, folder: &Path) -> Outcome<()> {
    for (interpreter, example) in [("python3", "child.py"), ("node", "child.mjs")] {
        let mut command = Command::new(interpreter);
        command
            .arg(root.join("examples").join(example))
            .arg(program)
            .arg(folder.join(example));
        done(example, &mut command)?;
    }
    Ok(())
}
