//! The project's text files, loaded once for all checks.

use std::fs;
use std::path::{Path, PathBuf};

/// One text file.
pub(crate) struct SourceFile {
    /// The path relative to the project root, with `/` as the separator.
    pub(crate) path: String,
    /// The contents.
    pub(crate) text: String,
}

/// The project's sources, manifests and documents.
pub(crate) struct Tree {
    /// The project's root directory.
    pub(crate) root: PathBuf,
    /// Every `.rs`, `.toml` and `.md` file outside target and hidden directories, sorted by
    /// path.
    pub(crate) files: Vec<SourceFile>,
}

impl Tree {
    /// Reads the project that this program was built from.
    pub(crate) fn read() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"))
            .parent()
            .expect("xtask is a subdirectory of the project");
        Self::read_at(root)
    }

    /// Reads the checkout in `root`.
    pub(crate) fn read_at(root: &Path) -> Self {
        let mut files = Vec::new();
        read_directory(root, root, &[".rs", ".toml", ".md"], &mut files);
        files.sort_by(|a, b| a.path.cmp(&b.path));
        assert!(
            !files.is_empty(),
            "no source files were found in the project"
        );
        Self {
            root: root.to_path_buf(),
            files,
        }
    }

    /// Reads every file in `deploy/`.
    pub(crate) fn deployment_files(&self) -> Vec<SourceFile> {
        let mut files = Vec::new();
        read_directory(&self.root, &self.root.join("deploy"), &[""], &mut files);
        files
    }

    /// Returns the Rust source files.
    pub(crate) fn rust(&self) -> impl Iterator<Item = &SourceFile> {
        self.files.iter().filter(|file| file.path.ends_with(".rs"))
    }

    /// Returns the contents of one file.
    pub(crate) fn text(&self, path: &str) -> Option<&str> {
        self.files
            .iter()
            .find(|file| file.path == path)
            .map(|file| file.text.as_str())
    }

    /// Returns the names of the directories in `crates/`.
    pub(crate) fn crates(&self) -> Vec<Crate<'_>> {
        let manifests = self
            .files
            .iter()
            .filter(|file| file.path.starts_with("crates/"));
        let directories = manifests.filter_map(|file| file.path.strip_suffix("/Cargo.toml"));
        directories.filter_map(Crate::at).collect()
    }
}

/// A crate of the product.
#[derive(Clone, Copy)]
pub(crate) struct Crate<'a> {
    /// The name of its package, without `sqlrep-`.
    pub(crate) name: &'a str,
    /// Its directory, relative to the root.
    pub(crate) directory: &'a str,
}

impl<'a> Crate<'a> {
    fn at(directory: &'a str) -> Option<Self> {
        let (_, name) = directory.rsplit_once('/')?;
        Some(Self { name, directory })
    }
}

/// Returns whether `name` is that of one of cargo's target directories, as in `.gitignore`.
pub(crate) fn is_build_output(name: &str) -> bool {
    name == "target" || name.starts_with("target-")
}

fn read_directory(root: &Path, directory: &Path, endings: &[&str], files: &mut Vec<SourceFile>) {
    let entries = fs::read_dir(directory).expect("failed to list a project directory");
    for entry in entries {
        let path = entry.expect("failed to read a directory entry").path();
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        if path.is_dir() {
            if !is_build_output(&name) && !name.starts_with('.') {
                read_directory(root, &path, endings, files);
            }
        } else if endings.iter().any(|end| name.ends_with(end)) {
            let text = fs::read_to_string(&path).expect("failed to read a source file as UTF-8");
            let relative = path
                .strip_prefix(root)
                .expect("the path is inside the project root");
            let path = relative.to_string_lossy().replace('\\', "/");
            files.push(SourceFile { path, text });
        }
    }
}
