//! `cargo xtask planted`: verifies that the tests catch deliberately planted bugs.
//!
//! ```text
//!   copy the project to target/planted ─► every test passes ─► for each bug:
//!     apply the patch ─► build ─► its test fails ─► revert the patch
//! ```
//!
//! A test that has never failed proves little. Each patch in `xtask/planted` introduces a typical
//! bug of a replicated database, and is paired with the fastest test that must catch it. A patch
//! that no longer applies or compiles is an error, and must be updated together with the code that
//! it touches.
//!
//! The copy shares the project's target directory, so third-party dependencies that `cargo test`
//! has built are reused.

mod bugs;
mod copy;
mod patch;

use crate::cargo::{cargo, throwaway_build_options, workspace_metadata};
use crate::task::target_dir;
use crate::tree::Tree;
use bugs::{BUGS, Test};
use copy::Copy;
use patch::Patch;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Output};

fn path_of(bug: &str) -> String {
    format!("xtask/planted/{bug}.patch")
}

fn read(root: &Path, bug: &str) -> Result<Patch, String> {
    let path = root.join(path_of(bug));
    let text = std::fs::read_to_string(&path)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    Patch::parse(&text).map_err(|error| format!("{}: {error}", path_of(bug)))
}

/// Checks that every patch applies, that its test exists, and that both are listed in [`BUGS`].
pub(crate) fn check(tree: &Tree) -> Vec<String> {
    let mut problems = Vec::new();
    for (bug, test) in BUGS {
        let fits = read(&tree.root, bug).and_then(|patch| {
            let changed = patch.changed(|path| tree.text(path).map(str::to_owned));
            let fits = changed.map(drop);
            fits.map_err(|error| format!("{}: {error}", path_of(bug)))
        });
        problems.extend(fits.err());
        let name = test.name.rsplit("::").next().unwrap_or(test.name);
        let function = format!("fn {name}(");
        if !tree.rust().any(|file| file.text.contains(&function)) {
            problems.push(format!(
                "the test {name}, which must catch {bug}, does not exist"
            ));
        }
    }
    problems.extend(unlisted(&tree.root));
    problems.extend(alias_declarations(&tree.root).err());
    problems
}

/// Reports the patch files that are not listed in [`BUGS`].
fn unlisted(root: &Path) -> Vec<String> {
    let directory = root.join("xtask/planted");
    let Ok(entries) = std::fs::read_dir(&directory) else {
        return vec![format!("failed to list {}", directory.display())];
    };
    let names = entries.flatten().map(|entry| entry.file_name());
    let listed: BTreeSet<String> = BUGS.iter().map(|(bug, _)| format!("{bug}.patch")).collect();
    let unlisted = names.filter(|name| !listed.contains(&*name.to_string_lossy()));
    unlisted
        .map(|name| {
            format!(
                "xtask/planted/{} is not listed in xtask/src/planted/bugs.rs",
                name.display()
            )
        })
        .collect()
}

/// Plants the bugs whose names contain `word`.
pub(crate) fn run(tree: &Tree, word: &str) -> ExitCode {
    let chosen: Vec<_> = BUGS
        .into_iter()
        .filter(|(bug, _)| bug.contains(word))
        .collect();
    match Sandbox::new(tree).and_then(|sandbox| sandbox.plant(&chosen)) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

impl Test {
    /// Returns the name under which the copy declares the test's binary.
    ///
    /// Selecting a test with `--package` would change the features of third-party dependencies and
    /// rebuild them. A name that is unique in the workspace selects one binary without that option.
    fn binary_alias(self) -> String {
        format!("planted-{}-{}", self.package, self.file.unwrap_or("lib"))
    }

    /// Returns the manifest of the test's package and the root source file of its binary.
    fn locate(self, metadata: &Value) -> Option<(&Path, &Path)> {
        let mut packages = metadata["packages"].as_array()?.iter();
        let package = packages.find(|package| package["name"] == self.package)?;
        let mut targets = package["targets"].as_array()?.iter();
        let target = targets.find(|target| match self.file {
            Some(name) => target["kind"][0] == "test" && target["name"] == name,
            None => target["kind"][0] == "lib",
        })?;
        let manifest = package["manifest_path"].as_str()?;
        Some((Path::new(manifest), Path::new(target["src_path"].as_str()?)))
    }
}

/// Returns the `[[test]]` sections that declare the binary aliases, by relative manifest path.
fn alias_declarations(root: &Path) -> Result<BTreeMap<PathBuf, String>, String> {
    let metadata = workspace_metadata(root)?;
    let binaries = BTreeMap::from(BUGS.map(|(_, test)| (test.binary_alias(), test)));
    let mut declarations = BTreeMap::<PathBuf, String>::new();
    for (alias, test) in binaries {
        let relative = test.locate(&metadata).and_then(|(manifest, source)| {
            let source = source.strip_prefix(manifest.parent()?).ok()?;
            Some((manifest.strip_prefix(root).ok()?, source))
        });
        let (manifest, source) = relative.ok_or_else(|| {
            let binary = test.file.unwrap_or("lib");
            format!("{} has no test binary named {binary}", test.package)
        })?;
        let section = format!("\n[[test]]\nname = {alias:?}\npath = {source:?}\n");
        *declarations.entry(manifest.to_owned()).or_default() += &section;
    }
    Ok(declarations)
}

/// A copy of the project in which tests are built and run.
struct Sandbox {
    root: PathBuf,
    copy: Copy,
    target: PathBuf,
    build_options: Vec<String>,
}

/// The result of running a test.
enum TestResult {
    Passed,
    /// Holds the first line of the panic message.
    Failed(String),
}

impl Sandbox {
    fn new(tree: &Tree) -> Result<Self, String> {
        let (root, target) = (&tree.root, target_dir(&tree.root)?);
        Ok(Self {
            root: root.clone(),
            copy: Copy::of(root, &target.join("planted"), alias_declarations(root)?)?,
            target,
            build_options: throwaway_build_options(tree),
        })
    }

    /// Plants each bug in turn, and returns the number of bugs that were not caught.
    fn plant(&self, chosen: &[(&str, Test)]) -> Result<usize, String> {
        let tests = BTreeSet::from_iter(chosen.iter().map(|(_, test)| *test));
        let tests = Vec::from_iter(tests);
        if tests.is_empty() {
            return Err("no planted bug has a matching name".to_owned());
        }
        // One cargo call compiles the test binaries in parallel.
        self.build(&tests)?;
        for test in tests {
            if let TestResult::Failed(why) = self.run(test)? {
                return Err(format!("{} fails without a planted bug: {why}", test.name));
            }
        }
        let mut missed = 0;
        for &(bug, test) in chosen {
            let patch = read(&self.root, bug)?;
            self.copy.patch(&patch)?;
            // The build is a separate step, because a compile error does not catch a bug.
            let result = self.build(&[test]).and_then(|()| self.run(test));
            self.copy.restore(&patch)?;
            match result.map_err(|error| format!("{bug}: {error}"))? {
                TestResult::Failed(why) => println!("{bug}: caught by {}: {why}", test.name),
                TestResult::Passed => {
                    missed += 1;
                    println!("{bug}: MISSED by {}", test.name);
                }
            }
        }
        Ok(missed)
    }

    fn cargo_test(&self, tests: &[Test], arguments: &[&str]) -> Result<Output, String> {
        let binary = |test: &Test| format!("--test={}", test.binary_alias());
        let mut cargo = cargo(self.copy.directory());
        cargo
            .args(["test", "--quiet", "--locked"])
            .args(&self.build_options)
            .args(tests.iter().map(binary).collect::<BTreeSet<_>>())
            .args(arguments)
            .env("CARGO_TARGET_DIR", &self.target)
            // Each patch changes only a few lines. Third-party packages ignore this setting.
            .env("CARGO_INCREMENTAL", "1")
            .env("RUST_BACKTRACE", "0")
            // The first failing case is enough, so skip shrinking.
            .env("PROPTEST_MAX_SHRINK_ITERS", "0");
        cargo
            .output()
            .map_err(|error| format!("failed to run cargo: {error}"))
    }

    fn build(&self, tests: &[Test]) -> Result<(), String> {
        let output = self.cargo_test(tests, &["--no-run"])?;
        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(format!("failed to build the tests:\n{stderr}"));
        }
        Ok(())
    }

    fn run(&self, test: Test) -> Result<TestResult, String> {
        let output = self.cargo_test(&[test], &["--", "--exact", test.name])?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        if output.status.success() && stdout.contains("test result: ok. 1 passed") {
            return Ok(TestResult::Passed);
        }
        let failed = stdout.contains("test result: FAILED. 0 passed; 1 failed");
        // A panic in a task of a node ends the process before the harness reports a result.
        let stderr = String::from_utf8_lossy(&output.stderr);
        let why = reason(if failed { &stdout } else { &stderr });
        why.map(TestResult::Failed)
            .ok_or_else(|| format!("{} neither passed nor failed:\n{stdout}", test.name))
    }
}

/// Returns the first line of the first panic message.
fn reason(output: &str) -> Option<String> {
    let (_, rest) = output.split_once(" panicked at ")?;
    let line = rest.lines().nth(1)?.trim();
    Some(line.chars().take(160).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_the_first_panic_message() {
        let output = "\nthread 'a' (1) panicked at src/a.rs:1:2:\n why \nmore\nthread 'b' panicked at b:1:1:\nother\n";
        assert_eq!(reason(output).as_deref(), Some("why"));
        assert_eq!(reason("test result: FAILED"), None);
    }
}
