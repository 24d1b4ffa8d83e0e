//! `cargo xtask install`: packages the crates and installs the binary as a user would.
//!
//! ```text
//!   cargo package ─► unpack elsewhere ─► build and run a program that depends on the packages
//!   cargo install --path crates/cli ─► sqlrep cluster ─► a write and a read ─► Ctrl-C
//! ```
//!
//! `cargo xtask install --git` tests only the binary, and installs the last commit from the
//! repository's `file://` URL instead.
//!
//! All builds use the dev profile and the project's target directory. Cargo reuses a third-party
//! package from `cargo test` unless dev-dependencies changed its features or those of its
//! dependencies.

mod applications;
mod projects;
pub(crate) mod readmes;
pub(crate) mod released;

use crate::cargo::{cargo, throwaway_build_options, workspace_metadata};
use crate::cluster::Cluster;
use crate::task::{TaskResult, exit_code, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// The time zone in which both programs run. Their new clusters take it for `'localtime'`.
const ZONE: &str = "EST5EDT,M3.2.0,M11.1.0";

/// The manifest of the embedding program. Versions come from the project's lock file.
///
/// The program has no build script. It enables the same feature of `cc` as the build of the tests,
/// so that the C libraries, SQLite above all, are not compiled again.
const MANIFEST: &str = r#"[package]
name = "embedding"
version = "0.0.0"
edition = "2024"

[dependencies]
sqlrep = "0.1"
tempfile = "3"
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[dev-dependencies]
sqlrep-extension = "0.1"

[build-dependencies]
cc = { version = "1", features = ["parallel"] }

[workspace]
"#;

const PROGRAM: &str = include_str!("install/embedding.rs");

/// A second program, which checks that the packaged extension can build its library. `register`
/// calls the program's SQLite, which is linked only if a crate that contains it is used.
const EXTENSION_PROGRAM: &str = "use sqlrep as _;
fn main() {
    assert!(!sqlrep_extension::LIBRARY.is_empty());
    sqlrep_extension::register().unwrap();
}";

/// Tests the packaged crates, and the binary that `cargo install --path` installs.
pub(crate) fn run(tree: &Tree) -> ExitCode {
    let test = || {
        let (directory, target) = (temporary_directory()?, target_dir(&tree.root)?);
        check_single_binary(&tree.root)?;
        embed(tree, &target, directory.path())?;
        println!("install crates: ok");
        install(tree, &target, directory.path(), ["--path", "crates/cli"])?;
        println!("install binary: ok");
        Ok(())
    };
    exit_code("install", test())
}

/// Tests the binary that `cargo install --git` installs from the last commit.
pub(crate) fn run_git(tree: &Tree) -> ExitCode {
    let test = || {
        let (directory, target) = (temporary_directory()?, target_dir(&tree.root)?);
        invalidate_other_commits(&tree.root, &target)?;
        let url = format!("file://{}", tree.root.display());
        install(tree, &target, directory.path(), ["--git", &url])?;
        println!("install --git: ok");
        Ok(())
    };
    exit_code("install", test())
}

/// Checks that `sqlrep` is the only binary. Otherwise `cargo install --git` needs a package name.
fn check_single_binary(root: &Path) -> TaskResult<()> {
    let metadata = workspace_metadata(root)?;
    let packages = metadata["packages"].as_array().into_iter().flatten();
    let binaries: Vec<&str> = packages
        .filter_map(|package| package["targets"].as_array())
        .flatten()
        .filter(|target| target["kind"][0] == "bin")
        .filter_map(|target| target["name"].as_str())
        .collect();
    match binaries[..] {
        ["sqlrep"] => Ok(()),
        _ => Err(format!(
            "sqlrep must be the only binary, but there are {binaries:?}"
        )),
    }
}

/// Returns a cargo command for `subcommand` that runs in `directory` as a user would run it, except
/// that it builds quickly and in the project's target directory.
fn users_cargo(tree: &Tree, subcommand: &str, directory: &Path, target: &Path) -> Command {
    let mut cargo = cargo(directory);
    cargo
        .args([subcommand, "--quiet"])
        .args(throwaway_build_options(tree))
        .env("CARGO_TARGET_DIR", target)
        .env_remove("LIBSQLITE3_FLAGS");
    cargo
}

/// Packages all crates, unpacks them in `directory`, and returns the end of a manifest for them.
fn unpack(root: &Path, target: &Path, directory: &Path) -> TaskResult<String> {
    let mut package = cargo(root);
    package
        .args(["package", "--workspace", "--no-verify", "--locked"])
        // The simulation isn't published, and depends on a crate that isn't either.
        .args(["--exclude", "sqlrep-sim"])
        .args(["--allow-dirty", "--quiet"])
        .env("CARGO_TARGET_DIR", target);
    run_command("cargo package", &mut package)?;
    let crates = directory.join("crates");
    create_directory(&crates)?;
    let mut manifest = profiles(root)?;
    manifest.push_str("\n[patch.crates-io]\n");
    for archive in package_files(root, target)? {
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(&archive).arg("-C").arg(&crates);
        run_command("tar", &mut tar)?;
        let stem = archive.file_stem().and_then(|stem| stem.to_str());
        let (name, _) = stem
            .and_then(|stem| stem.rsplit_once('-'))
            .ok_or_else(|| format!("the file name {} contains no version", archive.display()))?;
        let path = crates.join(archive.file_stem().unwrap_or_default());
        writeln!(manifest, "{name} = {{ path = {path:?} }}")
            .expect("writing to a String cannot fail");
    }
    Ok(manifest)
}

/// Builds and runs a program that embeds a node from the packaged crates.
fn embed(tree: &Tree, target: &Path, directory: &Path) -> TaskResult<()> {
    let (root, program) = (&tree.root, directory.join("embedding"));
    create_directory(&program.join("src"))?;
    let manifest = MANIFEST.to_owned() + &unpack(root, target, directory)?;
    write_file(&program.join("Cargo.toml"), &manifest)?;
    write_file(&program.join("src/main.rs"), PROGRAM)?;
    let lock = fs::copy(root.join("Cargo.lock"), program.join("Cargo.lock"));
    lock.map_err(|error| format!("Cargo.lock: {error}"))?;
    let mut run = users_cargo(tree, "run", &program, target);
    run_command("a program that embeds sqlrep", run.env("TZ", ZONE))?;
    create_directory(&program.join("examples"))?;
    write_file(&program.join("examples/extension.rs"), EXTENSION_PROGRAM)?;
    run.args(["--example", "extension"]);
    run_command("a program that uses sqlrep-extension", &mut run)
}

/// Returns the project's profile tables, so that the dependencies built for the tests are reused.
fn profiles(root: &Path) -> TaskResult<String> {
    let manifest = read_file(&root.join("Cargo.toml"))?;
    let manifest: toml::Table = manifest
        .parse()
        .map_err(|error| format!("Cargo.toml: {error}"))?;
    let profiles = manifest.get("profile").cloned();
    let table = toml::Table::from_iter(profiles.map(|profiles| ("profile".to_owned(), profiles)));
    toml::to_string(&table).map_err(|error| format!("profiles: {error}"))
}

/// Returns the `.crate` files of the current version.
fn package_files(root: &Path, target: &Path) -> TaskResult<Vec<PathBuf>> {
    let manifest = read_file(&root.join("Cargo.toml"))?;
    let manifest: toml::Table = manifest
        .parse()
        .map_err(|error| format!("Cargo.toml: {error}"))?;
    let version = manifest["workspace"]["package"]["version"].as_str();
    let end = format!("-{}.crate", version.unwrap_or_default());
    let directory = target.join("package");
    let entries =
        fs::read_dir(&directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    let ours = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with("sqlrep-") && name.ends_with(&end))
    };
    let mut package_files: Vec<PathBuf> = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(ours)
        .collect();
    package_files.sort();
    Ok(package_files)
}

/// Forces a rebuild of the project's crates if another commit was installed last. Cargo would
/// otherwise reuse the artifacts of that commit.
fn invalidate_other_commits(root: &Path, target: &Path) -> TaskResult<()> {
    let mut git = Command::new("git");
    let output = git.args(["rev-parse", "HEAD"]).current_dir(root).output();
    let commit = output
        .map_err(|error| format!("failed to run git rev-parse: {error}"))?
        .stdout;
    let note = target.join("installed-commit");
    let is_this = fs::read(&note).is_ok_and(|before| before == commit);
    let built = target.join("debug/.fingerprint");
    if !is_this && built.exists() {
        let built =
            fs::read_dir(&built).map_err(|error| format!("{}: {error}", built.display()))?;
        for entry in built.flatten() {
            if entry.file_name().to_string_lossy().starts_with("sqlrep-") {
                let path = entry.path();
                fs::remove_dir_all(&path)
                    .map_err(|error| format!("{}: {error}", path.display()))?;
            }
        }
    }
    fs::write(&note, commit).map_err(|error| format!("{}: {error}", note.display()))
}

/// Installs the binary from `source`, then starts a cluster with it and runs a write and a read.
fn install(tree: &Tree, target: &Path, directory: &Path, source: [&str; 2]) -> TaskResult<()> {
    let own = directory.join("root");
    let mut install = users_cargo(tree, "install", &tree.root, target);
    install
        .args(["--debug", "--locked"])
        .args(source)
        .arg("--root")
        .arg(&own);
    run_command("cargo install", &mut install)?;
    let program = own.join("bin/sqlrep");
    let mut library = Command::new(&program);
    run_command("sqlrep library", library.arg("library").arg(directory))?;
    let cluster = Cluster::start(Command::new(&program).env("TZ", ZONE), directory)?;
    let run_sql = |address: &String, sql: &str| -> TaskResult<String> {
        let response = Command::new(&program)
            .args(["shell", "--format=csv", "--addr"])
            .arg(format!("http://{address}"))
            .args(["-c", sql])
            .output()
            .map_err(|error| format!("failed to run sqlrep shell: {error}"))?;
        match response.status.success() {
            true => Ok(String::from_utf8_lossy(&response.stdout).into_owned()),
            false => Err(format!(
                "{sql}: {}",
                String::from_utf8_lossy(&response.stderr)
            )),
        }
    };
    let [first, .., last] = &cluster.addresses[..] else {
        return Err("sqlrep cluster printed too few addresses".to_owned());
    };
    run_sql(first, "CREATE TABLE t (root, at)")?;
    let noon = "datetime('2024-07-03 12:00', 'localtime')";
    run_sql(last, &format!("INSERT INTO t VALUES (sqrt(16), {noon})"))?;
    let found = run_sql(first, "SELECT * FROM t")?;
    let expected = "root,at\n4.0,2024-07-03 08:00:00\n";
    if found != expected {
        return Err(format!("expected the rows {expected:?}, got {found:?}"));
    }
    cluster.stop()
}

fn create_directory(path: &Path) -> TaskResult<()> {
    fs::create_dir_all(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn read_file(path: &Path) -> TaskResult<String> {
    fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}

fn write_file(path: &Path, text: &str) -> TaskResult<()> {
    fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}
