//! `cargo xtask embedding`: uses the packaged crates from projects outside the workspace.
//!
//! Each README becomes a project with exactly its program and dependencies. One more project has
//! the tests of `sqlrep-host`, which kill nodes, empty directories and retry writes, and its
//! example with an own transport and state machine. `applications` has the remaining projects.

use super::{applications, create_directory, read_file, unpack, users_cargo, write_file};
use crate::task::{TaskResult, exit_code, output_of, run_command, target_dir, temporary_directory};
use crate::tree::Tree;
use std::path::Path;
use std::process::{Command, ExitCode};

/// The crates with a README, and what its program prints in two runs.
const READMES: [(&str, [&str; 2]); 4] = [
    ("core", ["hello!", "hello!!"]),
    ("statement-sm", ["notes: Integer(3)", "notes: Integer(6)"]),
    ("transport-tcp", ["", ""]),
    ("wal-sm", ["notes: Integer(3)", "notes: Integer(6)"]),
];

/// The packages and features that the key-value store must not get.
const UNWANTED: [&str; 5] = [
    "hickory",
    "jsonwebtoken",
    "libsqlite3-sys",
    "password-hash",
    "preserve_order",
];

/// The feature of `cc` lets cargo reuse the C libraries of the workspace's tests.
const TEST_DEPENDENCIES: &str = r#"[dependencies]
async-trait = "0.1"
bytes = "1"
serde_json = "1"
sqlrep-core = "0.1"
sqlrep-host = { version = "0.1", features = ["sql"] }
sqlrep-launcher = "0.1"
sqlrep-sql = "0.1"
sqlrep-statement-sm = "0.1"
sqlrep-wal-sm = "0.1"
tempfile = "3"
tokio = { version = "1", features = ["io-util", "macros", "net", "rt-multi-thread"] }
tracing = "0.1"

[build-dependencies]
cc = { version = "1", features = ["parallel"] }
"#;

pub(crate) fn run(tree: &Tree) -> ExitCode {
    exit_code("embedding", test(tree))
}

fn test(tree: &Tree) -> TaskResult<()> {
    let (directory, target) = (temporary_directory()?, target_dir(&tree.root)?);
    let projects = directory.path().join("projects");
    let manifest_end = unpack(&tree.root, &target, directory.path())?;
    write_projects(tree, &projects, &manifest_end)?;
    let cargo = |subcommand| users_cargo(tree, subcommand, &projects, &target);

    // Selected alone, the key-value store doesn't get the features of the other projects.
    let store = "--package=uses-core";
    let mut list = cargo("tree");
    let packages = output_of("cargo tree", list.args([store, "--format={p} {f}"]))?;
    if let Some(found) = UNWANTED.iter().find(|name| packages.contains(*name)) {
        return Err(format!("the key-value store depends on {found}"));
    }
    run_command("checking the key-value store", cargo("check").arg(store))?;
    run_command("building the READMEs' programs", &mut cargo("build"))?;
    for (name, outputs) in READMES {
        let name = format!("uses-{name}");
        let mut program = Command::new(target.join("debug").join(&name));
        for expected in outputs {
            let found = output_of(&name, program.current_dir(projects.join(&name)))?;
            if found.trim() != expected {
                return Err(format!("{name} printed {found:?} instead of {expected:?}"));
            }
        }
        println!("embedding {name}: ok");
    }
    let tests = ["--test=host", "--example=own_parts"];
    run_command("the tests of sqlrep-host", cargo("test").args(tests))?;
    let applications = directory.path().join("applications");
    applications::test(tree, &applications, &target, &manifest_end)
}

fn write_projects(tree: &Tree, projects: &Path, manifest_end: &str) -> TaskResult<()> {
    let write = |path: &str, text: &str| {
        let path = projects.join(path);
        create_directory(path.parent().unwrap_or(projects))?;
        write_file(&path, text)
    };
    let write_manifest = |name: &str, dependencies: &str| {
        let package = format!("[package]\nname = \"uses-{name}\"\nedition = \"2024\"\n");
        write(
            &format!("uses-{name}/Cargo.toml"),
            &(package + dependencies),
        )
    };
    let workspace = "[workspace]\nresolver = \"3\"\nmembers = [\"uses-*\"]\n";
    write("Cargo.toml", &format!("{workspace}{manifest_end}"))?;
    write("Cargo.lock", &read_file(&tree.root.join("Cargo.lock"))?)?;
    for (name, _) in READMES {
        let readme = read_file(&tree.root.join(format!("crates/{name}/README.md")))?;
        let block = |language: &str| {
            let block = readme
                .split("```")
                .find_map(|block| block.strip_prefix(language));
            block.ok_or_else(|| format!("the README of {name} has no {language} block"))
        };
        let mut dependencies = block("toml")?.to_owned();
        for used in tree.crates() {
            let path = format!("path = \"../sqlrep/crates/{used}\"");
            dependencies = dependencies.replace(&path, "version = \"0.1\"");
        }
        write_manifest(name, &dependencies)?;
        write(&format!("uses-{name}/src/main.rs"), block("rust")?)?;
    }
    write_manifest("host", TEST_DEPENDENCIES)?;
    for file in tree.rust() {
        if let Some(path) = file.path.strip_prefix("crates/host/")
            && (path.starts_with("tests/") || path.starts_with("examples/own_parts/"))
        {
            write(&format!("uses-host/{path}"), &file.text)?;
        }
    }
    Ok(())
}
