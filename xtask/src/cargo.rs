//! Runs cargo from a program that cargo itself started.
//!
//! Cargo passes package information to such a program in environment variables. Some build scripts,
//! such as ring's, declare a dependency on those variables. If they were inherited, every nested
//! cargo call would rebuild all users of ring, and the next call from a shell would rebuild them
//! again.

use crate::task::TaskResult;
use crate::tree::Tree;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Prefixes of the variables that cargo sets. All other variables belong to the user and are kept.
const CARGO_PREFIXES: [&str; 2] = ["CARGO_MANIFEST_", "CARGO_PKG_"];

/// Returns a cargo command that runs in `directory`, with the environment that it would have in a
/// shell.
pub(crate) fn cargo(directory: &Path) -> Command {
    without_package_variables(env!("CARGO"), directory)
}

/// Like [`cargo`], but for another program that may run cargo.
pub(crate) fn without_package_variables(program: &str, directory: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(directory);
    // A suite would otherwise pass without some of its tests.
    command.env_remove("SQLREP_TEST_SET");
    for (name, _) in std::env::vars_os() {
        let name_text = name.to_string_lossy();
        if CARGO_PREFIXES
            .iter()
            .any(|prefix| name_text.starts_with(prefix))
        {
            command.env_remove(&name);
        }
    }
    command
}

/// Returns the output of `cargo metadata` for the workspace, without its dependencies.
pub(crate) fn workspace_metadata(root: &Path) -> TaskResult<Value> {
    read_metadata(root, &["--no-deps"])
}

/// Returns the output of `cargo metadata` for the workspace and its dependencies.
pub(crate) fn metadata(root: &Path) -> TaskResult<Value> {
    read_metadata(root, &[])
}

/// Returns the directory with the source code of a dependency.
pub(crate) fn package_directory(root: &Path, name: &str) -> TaskResult<PathBuf> {
    let metadata = metadata(root)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    packages
        .find(|package| package["name"] == name)
        .and_then(|package| Path::new(package["manifest_path"].as_str()?).parent())
        .map(Path::to_owned)
        .ok_or_else(|| format!("{name} isn't a dependency"))
}

fn read_metadata(root: &Path, options: &[&str]) -> TaskResult<Value> {
    let output = cargo(root)
        .args(["metadata", "--format-version=1", "--locked"])
        .args(options)
        .output()
        .map_err(|error| format!("failed to run cargo metadata: {error}"))?;
    serde_json::from_slice(&output.stdout)
        .map_err(|error| format!("invalid output of cargo metadata: {error}"))
}

/// Returns cargo options that compile the project's own crates as quickly as possible, and leave
/// the profile of third-party packages unchanged, so that their artifacts can be reused.
///
/// The unusual number of codegen units gives the project's crates different artifact names than in
/// any regular build. Cargo identifies a workspace member by its relative path, so a build of a
/// copy of the project would otherwise overwrite the artifacts of the original.
pub(crate) fn throwaway_build_options(tree: &Tree) -> Vec<String> {
    let settings = ["opt-level=0", "debug=false", "codegen-units=255"];
    let options = |name: &str| {
        let prefix = if name == "sqlrep" { "" } else { "sqlrep-" };
        settings.map(|setting| format!("--config=profile.dev.package.{prefix}{name}.{setting}"))
    };
    tree.crates()
        .into_iter()
        .map(|one| one.name)
        .flat_map(options)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_variables_are_removed() {
        // Cargo sets these variables for tests too.
        assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
        let cargo = cargo(Path::new("."));
        let removed: Vec<_> = cargo
            .get_envs()
            .filter(|(_, value)| value.is_none())
            .collect();
        for name in ["CARGO_MANIFEST_DIR", "CARGO_PKG_NAME", "SQLREP_TEST_SET"] {
            assert!(
                removed.iter().any(|(removed, _)| *removed == name),
                "{name}"
            );
        }
    }
}
