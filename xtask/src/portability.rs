//! Checks for two ways in which a commit can break the builds for other platforms. Unlike
//! `cargo xtask cross`, they take a second and need no further Rust target.

use crate::cargo::package_directory;
use crate::task::{TaskResult, run_command};
use crate::toolchain::require_tool;
use crate::tree::Tree;
use std::env::{self, consts::ARCH};
use std::path::Path;
use std::process::Command;

/// The packages that don't compile on every supported platform.
const PLATFORM_SPECIFIC: [&str; 2] = ["fuser", "rexpect"];

/// Reports dependencies that only some platforms have. On Linux, nothing else notices if common
/// code uses such a dependency.
pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let manifests = tree
        .files
        .iter()
        .filter(|file| file.path.ends_with("Cargo.toml"));
    manifests
        .flat_map(|file| check_manifest(&file.path, &file.text))
        .collect()
}

fn check_manifest(path: &str, text: &str) -> Vec<String> {
    let manifest: toml::Table = match text.parse() {
        Ok(manifest) => manifest,
        Err(error) => return vec![format!("{path}: {error}")],
    };
    let targets = manifest.get("target").into_iter().flat_map(entries);
    targets
        // Every supported platform is a Unix.
        .filter(|(condition, _)| *condition != "cfg(unix)")
        .flat_map(|(_, kinds)| entries(kinds))
        .flat_map(|(_, packages)| entries(packages))
        .filter(|(name, _)| !PLATFORM_SPECIFIC.contains(&name.as_str()))
        .map(|(name, _)| {
            format!(
                "{path}: depend on {name} on all targets, or list it in {} if that can't compile",
                file!()
            )
        })
        .collect()
}

fn entries(table: &toml::Value) -> impl Iterator<Item = (&String, &toml::Value)> {
    table.as_table().into_iter().flatten()
}

/// Compiles sqlite-vec with musl's headers, and with the flags from `.cargo/config.toml`.
pub(crate) fn compile_for_musl(root: &Path) -> TaskResult<()> {
    require_tool("musl-gcc", "musl-tools")?;
    let mut compiler = Command::new("musl-gcc");
    for name in [
        "TARGET_CFLAGS",
        &format!("CFLAGS_{ARCH}_unknown_linux_musl"),
    ] {
        compiler.args(env::var(name).unwrap_or_default().split_whitespace());
    }
    compiler
        .args(["-fsyntax-only", "-DSQLITE_CORE", "sqlite-vec.c"])
        .current_dir(package_directory(root, "sqlite-vec")?);
    run_command("compiling sqlite-vec for musl", &mut compiler)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_packages_may_depend_on_the_platform() {
        for (table, problems) in [
            ("dependencies", 0),
            ("target.'cfg(unix)'.dependencies", 0),
            ("target.'cfg(target_os = \"linux\")'.dependencies", 1),
            ("target.x86_64-unknown-linux-gnu.dev-dependencies", 1),
        ] {
            let found = check_manifest("a", &format!("[{table}]\nfuser = '1'\nrustix = '1'"));
            assert_eq!(found.len(), problems, "{table}");
            assert!(found.iter().all(|problem| problem.contains("rustix")));
        }
    }
}
