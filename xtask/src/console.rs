//! `cargo xtask console`: type-checks the scripts of the web console, and runs its end-to-end test
//! in headless Chromium against a three-node cluster.
//!
//! Requires npm and `chromium` on the PATH (Debian: `apt-get install npm chromium`). If a file name
//! is given, a screenshot is saved there.

use crate::cluster::{Cluster, Outcome, build, done, ended, temporary_directory};
use crate::tree::Tree;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

const PACKAGES: [&str; 3] = ["playwright-core@1.64.1", "typescript@5.9", "@types/node@20"];

pub(crate) fn run(tree: &Tree, picture: Option<&str>) -> ExitCode {
    ended("console", story(&tree.root, picture))
}

fn story(root: &Path, picture: Option<&str>) -> Outcome<()> {
    let folder = temporary_directory()?;
    let mut npm = Command::new("npm");
    npm.args(["install", "--silent", "--no-audit", "--no-fund", "--prefix"]);
    done("npm install", npm.arg(folder.path()).args(PACKAGES))?;
    let modules = folder.path().join("node_modules");
    typed(root, &modules)?;
    let chromium = found("chromium").ok_or(
        "chromium was not found on the PATH (Debian: apt-get install chromium)".to_owned(),
    )?;
    let cluster = Cluster::start(&mut Command::new(build(root)?), folder.path())?;
    let mut node = Command::new("node");
    node.arg(root.join("tests/console/story.mjs"))
        .args(&cluster.addresses)
        .args(picture)
        .env("NODE_PATH", &modules)
        .env("CHROMIUM", chromium);
    done("tests/console/story.mjs", &mut node)?;
    cluster.stop()
}

/// Type-checks the scripts. The compiler finds the packages through a temporary symlink.
fn typed(root: &Path, modules: &Path) -> Outcome<()> {
    let link = root.join("node_modules");
    std::os::unix::fs::symlink(modules, &link)
        .map_err(|error| format!("{}: {error}", link.display()))?;
    let mut tsc = Command::new(modules.join(".bin/tsc"));
    let checked = done(
        "tsc",
        tsc.arg("--project")
            .arg(root.join("tests/console/tsconfig.json")),
    );
    let removed = std::fs::remove_file(&link);
    checked.and(removed.map_err(|error| format!("{}: {error}", link.display())))
}

fn found(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let places = std::env::split_paths(&path).map(|folder| folder.join(program));
    places.into_iter().find(|place| place.is_file())
}
