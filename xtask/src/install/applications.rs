//! The applications of `cargo xtask embedding` that keep their own database library.
//!
//! They get no lock file, so they are built with the versions that a new user would get.

use super::{create_directory, read_file, users_cargo, write_file};
use crate::task::{TaskResult, output_of, run_command};
use crate::tree::Tree;
use std::path::Path;
use std::process::Command;

/// The packages outside the workspace.
const PROJECTS: [&str; 2] = ["examples/notes", "tests/libraries"];

/// Builds and tests the projects in `directory`. `manifest_end` selects the packaged crates.
pub(super) fn test(
    tree: &Tree,
    directory: &Path,
    target: &Path,
    manifest_end: &str,
) -> TaskResult<()> {
    create_directory(directory)?;
    for project in PROJECTS {
        copy_project(tree, project, directory)?;
    }
    let workspace = "[workspace]\nresolver = \"3\"\nmembers = [\"notes\", \"libraries\"]\n";
    write_file(
        &directory.join("Cargo.toml"),
        &format!("{workspace}{manifest_end}{}", adapter_patch(tree)),
    )?;
    let cargo = |subcommand| users_cargo(tree, subcommand, directory, target);
    run_command(
        "resolving the applications",
        &mut cargo("generate-lockfile"),
    )?;
    check_pins(&tree.root.join("Cargo.lock"), &directory.join("Cargo.lock"))?;

    run_command(
        "building the applications",
        cargo("build").arg("--all-targets"),
    )?;
    let lints = ["--all-targets", "--", "-D", "warnings"];
    run_command("linting the applications", cargo("clippy").args(lints))?;
    let mut notes = Command::new(tree.root.join("tests/libraries/notes.py"));
    output_of(
        "the example notes",
        notes.arg(target.join("debug/examples/notes")),
    )?;
    println!("embedding notes: ok");
    let mut tests = cargo("test");
    tests.args(["--test=libraries", "--", "--test-threads=1"]);
    run_command("the tests of rusqlite, sqlx and Diesel", &mut tests)
}

/// Returns the line of `[patch.crates-io]` that a project with sqlx or Diesel needs.
pub(super) fn adapter_patch(tree: &Tree) -> String {
    let path = tree.root.join("sqlite-adapter");
    format!("libsqlite3-sys = {{ path = {path:?} }}\n")
}

/// Copies a package into `directory`, as a member that depends on the packaged crates.
pub(super) fn copy_project(tree: &Tree, project: &str, directory: &Path) -> TaskResult<()> {
    let (from, name) = (tree.root.join(project), project.rsplit('/').next());
    let to = directory.join(name.unwrap_or(project));
    create_directory(&to)?;
    let mut copy = Command::new("cp");
    copy.arg("-R").arg(from.join("migrations"));
    let sources = tree.rust().filter(|file| file.path.starts_with(project));
    copy.args(sources.map(|file| tree.root.join(&file.path)));
    run_command("cp", copy.arg(&to))?;
    let mut manifest = read_file(&from.join("Cargo.toml"))?.replace("[workspace]", "");
    // Only the root of a workspace can have patches.
    manifest.truncate(manifest.find("[patch.").unwrap_or(manifest.len()));
    for used in tree.crates() {
        let path = format!("path = \"../../{}\"", used.directory);
        manifest = manifest.replace(&path, "version = \"0.1\"");
    }
    write_file(&to.join("Cargo.toml"), &manifest)
}

/// Fails unless the lock file `fresh` has the same packages of openraft as the workspace's.
fn check_pins(workspace: &Path, fresh: &Path) -> TaskResult<()> {
    let expected = openraft_packages(&read_file(workspace)?)?;
    match openraft_packages(&read_file(fresh)?)? {
        found if found == expected => Ok(()),
        found => Err(format!(
            "a new project gets {found:?} instead of {expected:?}; pin them"
        )),
    }
}

fn openraft_packages(lock: &str) -> TaskResult<Vec<String>> {
    let lock: toml::Table = lock
        .parse()
        .map_err(|error| format!("Cargo.lock: {error}"))?;
    let packages = lock.get("package").and_then(toml::Value::as_array);
    let describe = |package: &toml::Value| {
        let (name, version) = (package["name"].as_str()?, package["version"].as_str()?);
        name.starts_with("openraft")
            .then(|| format!("{name} {version}"))
    };
    Ok(packages
        .into_iter()
        .flatten()
        .filter_map(describe)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_pins_every_package_of_openraft() {
        let packages = openraft_packages(include_str!("../../../Cargo.lock")).unwrap();
        assert!(packages.len() >= 4, "{packages:?}");
        let workspace: toml::Table = include_str!("../../../Cargo.toml").parse().unwrap();
        let core = include_str!("../../../crates/core/Cargo.toml");
        for package in packages {
            let (name, version) = package.split_once(' ').unwrap();
            assert!(core.contains(&format!("\n{name}.workspace")), "{name}");
            let requirement = workspace["workspace"]["dependencies"][name].to_string();
            assert!(requirement.contains(&format!("\"={version}\"")), "{name}");
        }
    }
}
