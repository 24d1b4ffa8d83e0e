//! `cargo xtask select --since COMMIT`: lists every suite that a change affects, whatever it costs.

use super::{SUITES, git};
use crate::task::{TaskResult, exit_code, output_of};
use crate::tree::Tree;
use std::path::Path;
use std::process::ExitCode;

/// Prints the names to standard output, and the reasons to standard error.
pub(crate) fn print(tree: &Tree, commit: &str) -> ExitCode {
    let printed = find(&tree.root, commit).map(|affected| {
        for (name, path) in &affected {
            eprintln!("{name:13} {path} changed");
        }
        let names = Vec::from_iter(affected.iter().map(|(name, _)| *name));
        println!("{}", names.join(" "));
    });
    exit_code("select", printed)
}

/// Returns each affected suite with a path that affects it. Uncommitted files count too.
fn find(root: &Path, commit: &str) -> TaskResult<Vec<(&'static str, String)>> {
    let diff = [
        "diff",
        "--name-only",
        "--no-renames",
        "--end-of-options",
        commit,
        "--",
    ];
    let untracked = ["ls-files", "--others", "--exclude-standard"];
    let paths = output_of("git diff", git(root).args(diff))?
        + &output_of("git ls-files", git(root).args(untracked))?;
    let affected = SUITES.iter().filter_map(|suite| {
        let path = paths.lines().find(|path| suite.is_affected_by(path))?;
        Some((suite.name, path.to_owned()))
    });
    Ok(affected.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn committed_renamed_and_new_files_count_without_a_budget() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let run = |words: &str| {
            let mut git = git(root);
            git.env("GIT_CONFIG_GLOBAL", "/dev/null");
            git.args(["-c", "user.name=test", "-c", "user.email="]);
            output_of(words, git.args(words.split(' '))).unwrap();
        };
        let create = |path: &str| {
            fs::create_dir_all(root.join(path)).unwrap();
            fs::write(root.join(path).join("file"), path).unwrap();
        };
        let names = |commit| Vec::from_iter(find(root, commit).unwrap().iter().map(|it| it.0));
        run("init");
        for path in ["tests/console", "tests/drivers"] {
            create(path);
            run("add .");
            run("commit -m change");
        }
        assert!(names("HEAD").is_empty());
        assert_eq!(names("HEAD~"), ["lint", "test", "drivers"]);
        run("mv tests/console elsewhere");
        create("tests/dqlite");
        assert_eq!(
            names("HEAD~"),
            ["lint", "test", "console", "dqlite", "drivers"]
        );
        assert!(find(root, "typo").unwrap_err().contains("typo"));
    }
}
