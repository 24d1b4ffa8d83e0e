//! A copy of the project in which bugs are planted. Unchanged files are not rewritten, so that
//! cargo rebuilds only what changed.

use super::patch::Patch;
use crate::tree::is_build_output;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Hidden directories that a build needs.
const HIDDEN: [&str; 1] = [".cargo"];

/// A copy of the project, and the location of the original.
pub(super) struct Copy {
    from: PathBuf,
    to: PathBuf,
    /// Text that is appended to files of the copy, by relative path.
    suffixes: BTreeMap<PathBuf, String>,
}

fn describe_error(path: &Path, error: &std::io::Error) -> String {
    format!("{}: {error}", path.display())
}

impl Copy {
    /// Synchronizes the directory `to` with the project in `from`, and appends `suffixes` to the
    /// copies of the files that they name.
    pub(super) fn of(
        from: &Path,
        to: &Path,
        suffixes: BTreeMap<PathBuf, String>,
    ) -> Result<Self, String> {
        let copy = Self {
            from: from.to_path_buf(),
            to: to.to_path_buf(),
            suffixes,
        };
        copy.sync_directory(Path::new(""))?;
        Ok(copy)
    }

    pub(super) fn directory(&self) -> &Path {
        &self.to
    }

    fn sync_directory(&self, below: &Path) -> Result<(), String> {
        let to = self.to.join(below);
        fs::create_dir_all(&to).map_err(|error| describe_error(&to, &error))?;
        let wanted = names(&self.from.join(below))?;
        let wanted: BTreeSet<_> = wanted.into_iter().filter(|name| is_copied(name)).collect();
        for gone in names(&to)?.difference(&wanted) {
            remove(&to.join(gone))?;
        }
        for name in wanted {
            let path = below.join(name);
            if self.from.join(&path).is_dir() {
                self.sync_directory(&path)?;
            } else {
                self.file(&path)?;
            }
        }
        Ok(())
    }

    fn file(&self, path: &Path) -> Result<(), String> {
        let from = self.from.join(path);
        let mut bytes = fs::read(&from).map_err(|error| describe_error(&from, &error))?;
        bytes.extend(self.suffixes.get(path).map_or("", String::as_str).bytes());
        self.write(path, &bytes)?;
        // Cargo's runner must stay executable.
        let metadata = fs::metadata(&from).map_err(|error| describe_error(&from, &error))?;
        let to = self.to.join(path);
        fs::set_permissions(&to, metadata.permissions())
            .map_err(|error| describe_error(&to, &error))
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> Result<(), String> {
        let to = self.to.join(path);
        if fs::read(&to).is_ok_and(|there| there == bytes) {
            return Ok(());
        }
        fs::write(&to, bytes).map_err(|error| describe_error(&to, &error))
    }

    /// Applies a patch to the copy.
    pub(super) fn patch(&self, patch: &Patch) -> Result<(), String> {
        let text = |path: &str| fs::read_to_string(self.to.join(path)).ok();
        for (path, text) in patch.changed(text)? {
            self.write(Path::new(path), text.as_bytes())?;
        }
        Ok(())
    }

    /// Reverts a patch, and removes any files that its test left behind.
    pub(super) fn restore(&self, patch: &Patch) -> Result<(), String> {
        patch
            .paths()
            .try_for_each(|path| self.file(Path::new(path)))?;
        self.sync_directory(Path::new(""))
    }
}

/// Returns whether an entry is copied. Build output and version control data are not.
fn is_copied(name: &str) -> bool {
    !is_build_output(name) && (!name.starts_with('.') || HIDDEN.contains(&name))
}

fn names(directory: &Path) -> Result<BTreeSet<String>, String> {
    let entries = fs::read_dir(directory).map_err(|error| describe_error(directory, &error))?;
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    Ok(entries.flatten().map(name).collect())
}

fn remove(path: &Path) -> Result<(), String> {
    let removed = if path.is_dir() {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    removed.map_err(|error| describe_error(path, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_stay_executable() {
        let to = tempfile::tempdir().unwrap();
        let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.cargo");
        Copy::of(&from, to.path(), BTreeMap::new()).unwrap();
        let permissions = |path: &Path| fs::metadata(path.join("runner")).unwrap().permissions();
        assert_eq!(permissions(to.path()), permissions(&from));
    }

    #[test]
    fn copy_is_patched_restored_and_cleaned() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        let put = |path: &Path, text: &str| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        put(&from.join("a/b.rs"), "old\n");
        put(&from.join(".git/x"), "");
        put(&from.join("target/x"), "");
        put(&from.join("target-musl/x"), "");
        put(&from.join("a/targets.rs"), "");
        put(&from.join("a/Cargo.toml"), "first\n");
        let suffixes = BTreeMap::from([("a/Cargo.toml".into(), "second\n".to_owned())]);
        let copy = Copy::of(&from, &to, suffixes).unwrap();
        assert_eq!(names(&to).unwrap(), BTreeSet::from(["a".to_owned()]));
        let text = || fs::read_to_string(to.join("a/b.rs")).unwrap();
        let bug = Patch::parse("--- a/a/b.rs\n+++ b/a/b.rs\n@@\n-old\n+new\n").unwrap();
        copy.patch(&bug).unwrap();
        assert_eq!(text(), "new\n");
        put(&to.join("a/left.txt"), "by a test");
        copy.restore(&bug).unwrap();
        assert_eq!(text(), "old\n");
        assert_eq!(names(&to.join("a")).unwrap().len(), 3);
        let manifest = fs::read_to_string(to.join("a/Cargo.toml")).unwrap();
        assert_eq!(manifest, "first\nsecond\n");
    }
}
