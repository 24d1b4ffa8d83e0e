//! A workspace of users' projects, which depend on the packaged crates.

use super::{create_directory, read_file, write_file};
use crate::task::{TaskResult, output_of};
use crate::tree::Tree;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The crates with a README, and what its program prints in two runs.
const READMES: [(&str, [&str; 2]); 4] = [
    ("core", ["hello!", "hello!!"]),
    ("statement-sm", ["notes: Integer(3)", "notes: Integer(6)"]),
    ("transport-tcp", ["", ""]),
    ("wal-sm", ["notes: Integer(3)", "notes: Integer(6)"]),
];

/// Each subdirectory named `uses-NAME` is a member.
pub(super) struct Projects {
    pub(super) directory: PathBuf,
}

impl Projects {
    /// Creates the workspace with the lock file of `tree`. `manifest_end` selects the crates.
    pub(super) fn create(tree: &Tree, directory: PathBuf, manifest_end: &str) -> TaskResult<Self> {
        let projects = Self { directory };
        let workspace = "[workspace]\nresolver = \"3\"\nmembers = [\"uses-*\"]\n";
        projects.write("Cargo.toml", &format!("{workspace}{manifest_end}"))?;
        projects.write("Cargo.lock", &read_file(&tree.root.join("Cargo.lock"))?)?;
        Ok(projects)
    }

    pub(super) fn write(&self, path: &str, text: &str) -> TaskResult<()> {
        let path = self.directory.join(path);
        create_directory(path.parent().unwrap_or(&self.directory))?;
        write_file(&path, text)
    }

    /// Writes the manifest of the member `uses-NAME`.
    pub(super) fn add(&self, name: &str, dependencies: &str) -> TaskResult<()> {
        let package = format!("[package]\nname = \"uses-{name}\"\nedition = \"2024\"\n");
        self.write(
            &format!("uses-{name}/Cargo.toml"),
            &(package + dependencies),
        )
    }

    /// Adds a member for each README in `sources`, with exactly its program and dependencies.
    pub(super) fn add_readmes(&self, sources: &Tree) -> TaskResult<()> {
        for (name, _) in READMES {
            let readme = read_file(&sources.root.join(format!("crates/{name}/README.md")))?;
            let block = |language: &str| {
                let block = readme
                    .split("```")
                    .find_map(|block| block.strip_prefix(language));
                block.ok_or_else(|| format!("the README of {name} has no {language} block"))
            };
            let mut dependencies = block("toml")?.to_owned();
            for used in sources.crates() {
                let path = format!("path = \"../sqlrep/{}\"", used.directory);
                dependencies = dependencies.replace(&path, "version = \"0.1\"");
            }
            self.add(name, &dependencies)?;
            self.write(&format!("uses-{name}/src/main.rs"), block("rust")?)?;
        }
        Ok(())
    }

    /// Runs the programs of the READMEs, which have been built in `target`.
    pub(super) fn run_readmes(&self, target: &Path) -> TaskResult<()> {
        for (name, outputs) in READMES {
            let name = format!("uses-{name}");
            let mut program = Command::new(target.join("debug").join(&name));
            program.current_dir(self.directory.join(&name));
            for expected in outputs {
                let found = output_of(&name, &mut program)?;
                if found.trim() != expected {
                    return Err(format!("{name} printed {found:?} instead of {expected:?}"));
                }
            }
            println!("{name}: ok");
        }
        Ok(())
    }
}
