//! Finds the commit of the source code. This module belongs to the build script, and the library
//! includes it only to test it.
//!
//! Git's files are read directly, because `cargo install --git` works without the `git` program,
//! and because that program would also find an unrelated repository in a parent directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The location of this package in sqlrep's repository.
const PACKAGE: &str = "crates/cli";

/// A search for the commit.
#[derive(Default)]
pub(crate) struct Search {
    /// The paths on which the result depends. They all exist, because Cargo runs a build script in
    /// every build if a path that it watches is missing.
    pub(crate) inputs: Vec<PathBuf>,
}

impl Search {
    /// Returns the full hash of the commit for the package in this directory.
    pub(crate) fn find(&mut self, package: &Path) -> Option<String> {
        if let Some(packed) = self.read(package.join(".cargo_vcs_info.json")) {
            let field = |name| packed.split('"').skip_while(|word| *word != name).nth(2);
            return hash(field("sha1")?).filter(|_| field("path_in_vcs") == Some(PACKAGE));
        }
        // `git archive` writes the commit into this file, which also identifies sqlrep's root.
        let root = package.ancestors().nth(2)?;
        let archived = self.read(root.join(".git-archive-commit"))?;
        hash(&archived).or_else(|| self.head(root))
    }

    fn head(&mut self, root: &Path) -> Option<String> {
        let mut own = root.join(".git");
        // In a worktree or a submodule, `.git` is a file.
        if let Some(link) = self.read(own.clone()) {
            own = root.join(link.strip_prefix("gitdir: ")?);
        }
        let common = own.join(self.read(own.join("commondir")).unwrap_or_default());
        if common.join("reftable").is_dir() {
            // Only Git can read this binary format.
            let tables = [&own, &common].map(|directory| directory.join("reftable"));
            self.inputs
                .extend(tables.into_iter().filter(|path| path.exists()));
            let mut git = Command::new("git");
            git.arg("--git-dir").arg(own).args(["rev-parse", "HEAD"]);
            return hash(str::from_utf8(&git.output().ok()?.stdout).ok()?);
        }
        let head = self.read(own.join("HEAD"))?;
        let Some(branch) = head.strip_prefix("ref: ") else {
            return hash(&head);
        };
        let loose = common.join(branch);
        if let Some(commit) = self.read(loose.clone()) {
            return hash(&commit);
        }
        // The next commit creates the branch's file.
        let parent = loose.ancestors().find(|path| path.exists())?;
        self.inputs.push(parent.to_owned());
        let packed = self.read(common.join("packed-refs"))?;
        packed
            .lines()
            .find_map(|line| hash(line.strip_suffix(branch)?))
    }

    fn read(&mut self, path: PathBuf) -> Option<String> {
        let text = fs::read_to_string(&path).ok()?;
        self.inputs.push(path);
        Some(text.trim_end().to_owned())
    }
}

/// Accepts a SHA-1 or SHA-256 hash.
fn hash(text: &str) -> Option<String> {
    let text = text.trim_end();
    let is_hash = matches!(text.len(), 40 | 64) && text.bytes().all(|one| one.is_ascii_hexdigit());
    is_hash.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECKOUT: (&str, &str) = (".git-archive-commit", "$Format:%H$");
    const ON_BRANCH: (&str, &str) = (".git/HEAD", "ref: refs/heads/main");

    /// Returns whether the search finds a commit, which must be `OWN`. The source code is inside an
    /// unrelated repository.
    fn finds(files: &[(&str, &str)]) -> bool {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("sqlrep");
        let (own, other) = ("a".repeat(40), "b".repeat(40));
        fs::create_dir_all(root.join(PACKAGE)).unwrap();
        for (path, text) in files.iter().chain(&[("../.git/HEAD", "OTHER")]) {
            let text = text.replace("OWN", &own).replace("OTHER", &other);
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text + "\n").unwrap();
        }
        let mut search = Search::default();
        let found = search.find(&root.join(PACKAGE));
        assert!(search.inputs.iter().all(|path| path.exists()));
        found.inspect(|found| assert_eq!(*found, own)).is_some()
    }

    #[test]
    fn a_checkout_has_the_commit_of_its_head() {
        assert!(finds(&[CHECKOUT, (".git/HEAD", "OWN")]));
        let outdated = (".git/packed-refs", "OTHER refs/heads/main");
        let loose = (".git/refs/heads/main", "OWN");
        assert!(finds(&[CHECKOUT, ON_BRANCH, outdated, loose]));
        let packed = "OTHER refs/a/refs/heads/main\nOWN refs/heads/main";
        assert!(finds(&[CHECKOUT, ON_BRANCH, (".git/packed-refs", packed)]));
        assert!(finds(&[
            CHECKOUT,
            (".git", "gitdir: ../.git/worktrees/w"),
            ("../.git/worktrees/w/HEAD", "ref: refs/heads/w"),
            ("../.git/worktrees/w/commondir", "../.."),
            ("../.git/refs/heads/w", "OWN"),
        ]));
    }

    #[test]
    fn archives_and_packed_crates_record_their_commit() {
        assert!(finds(&[(CHECKOUT.0, "OWN"), (".git/HEAD", "OTHER")]));
        let path = "crates/cli/.cargo_vcs_info.json";
        let info = r#"{"git": {"sha1": "OWN"}, "path_in_vcs": "crates/cli"}"#;
        assert!(finds(&[(path, info)]));
        assert!(!finds(&[(path, &info.replace("crates", "vendor/crates"))]));
    }

    #[test]
    fn an_unrelated_repository_is_ignored() {
        assert!(!finds(&[CHECKOUT]));
        assert!(!finds(&[(".git/HEAD", "OTHER")]));
    }
}
