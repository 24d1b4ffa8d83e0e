//! Finds the ordinary SQLite files that an operator may believe to be replicated: those in a
//! mount's directory or shortly below it, and those in or below a mounted directory.
//!
//! The search never reads a marker, which the node would report as a copy, and follows no link.

use crate::database::is_database;
use crate::origin;
use crate::paths::{IMPORTED, MOVED, REPLACED, at, open_for_reading};
use glob::Pattern;
use sqlrep_pages_wire::{Marker, directory};
use std::collections::BTreeSet;
use std::fs::{self, DirEntry, ReadDir};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file whose lines are the patterns of the files that are meant to stay local.
pub const LOCAL_LIST: &str = ".sqlrep-local";

/// The pause between two [steps](Watch::step).
pub const INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of entries that one step looks at. The next step continues with the rest.
const STEP_ENTRIES_MAX: usize = 10_000;

/// Maximum numbers of nested directories, including the first. A single mount may be in a home
/// directory, whose deeper databases belong to other programs.
const MOUNTED_DEPTH_MAX: usize = 16;
const DEPTH_MAX: usize = 3;

const LIST_BYTES_MAX: u64 = 64 << 10;

/// Maximum numbers of files that a watch remembers, and that it names.
const FOUND_MAX: usize = 1000;
const NAMED_MAX: usize = 10;

/// The size of a database is a multiple of this.
const PAGE_BYTES_MIN: u64 = 512;

/// The endings of the names that are taken for databases if their files can't be read.
const USUAL_SUFFIXES: [&str; 3] = [".db", ".sqlite", ".sqlite3"];

/// One pass over a directory. Each item stands for one entry, and has the relative path of an
/// unreplicated database if the entry is one.
pub struct Search {
    root: PathBuf,
    is_mounted: bool,
    own: Vec<PathBuf>,
    local: Vec<Pattern>,
    open: Vec<ReadDir>,
}

fn read_patterns(path: &Path) -> io::Result<Vec<Pattern>> {
    if !path.is_file() {
        return Ok(Vec::new());
    }
    let text = sqlrep_access::read_text(path, LIST_BYTES_MAX).map_err(io::Error::other)?;
    let lines = text.split(['\r', '\n']).map(str::trim);
    let parse = |line: &str| {
        let invalid = |error| at(path)(io::Error::other(format!("invalid line {line:?}: {error}")));
        Pattern::new(line.trim_start_matches("./").trim_end_matches('/')).map_err(invalid)
    };
    lines
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(parse)
        .collect()
}

/// A mount may be in its node's data directory, and a FUSE daemon doesn't know where that is.
fn is_in_data_directory(path: &Path) -> bool {
    path.with_file_name("identity").exists() && path.with_file_name("log").join("vote").exists()
}

impl Search {
    /// `own` has further files and directories that belong to sqlrep.
    pub fn new(root: &Path, own: &[PathBuf]) -> io::Result<Self> {
        let root = root.canonicalize().map_err(at(root))?;
        Ok(Self {
            is_mounted: root.join(directory::MARKER).exists(),
            own: own.iter().filter_map(|it| it.canonicalize().ok()).collect(),
            local: read_patterns(&root.join(LOCAL_LIST))?,
            open: vec![fs::read_dir(&root).map_err(at(&root))?],
            root,
        })
    }

    pub const fn is_mounted(&self) -> bool {
        self.is_mounted
    }

    fn examine(&mut self, entry: &DirEntry) -> io::Result<Option<PathBuf>> {
        let path = entry.path();
        let relative = path.strip_prefix(&self.root).unwrap_or(&path);
        let is_own = has_own_name(&path) || self.own.contains(&path);
        if is_own || is_listed(&self.local, &self.root, &path) {
            return Ok(None);
        }
        let kind = entry.file_type()?;
        let depth_max = match self.is_mounted {
            true => MOUNTED_DEPTH_MAX,
            false => DEPTH_MAX,
        };
        if kind.is_dir() && self.open.len() < depth_max && !is_in_data_directory(&path) {
            self.open.push(fs::read_dir(&path)?);
        }
        // In a mounted directory, an export is waiting for its import like any other file.
        let counts_exports = self.is_mounted && self.open.len() == 1;
        let counts = kind.is_file()
            && is_ordinary(&path, entry.metadata()?.len(), counts_exports)?
            && !is_declared_local(&path);
        Ok(counts.then(|| relative.to_owned()))
    }
}

fn has_own_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    [MOVED, IMPORTED, REPLACED]
        .iter()
        .any(|it| name.ends_with(it))
        || name.starts_with(".sqlrep")
        || (name.starts_with('.') && name.ends_with("-fuse"))
}

/// Returns whether one of the patterns in the list of `directory` matches `path`.
fn is_listed(patterns: &[Pattern], directory: &Path, path: &Path) -> bool {
    let relative = path.strip_prefix(directory).unwrap_or(path);
    (patterns.iter()).any(|it| it.matches_path(relative) || Path::new(it.as_str()) == path)
}

/// Returns whether the list of a directory above `path` names it, or a directory in between.
fn is_declared_local(path: &Path) -> bool {
    path.ancestors().skip(1).any(|directory| {
        // A list that can't be read declares nothing, so its files are reported.
        let patterns = read_patterns(&directory.join(LOCAL_LIST)).unwrap_or_default();
        let mut below = path.ancestors().take_while(|it| *it != directory);
        below.any(|it| is_listed(&patterns, directory, it))
    })
}

/// Returns whether the regular file at `path`, which has this size, is a database of a program.
fn is_ordinary(path: &Path, bytes: u64, counts_exports: bool) -> io::Result<bool> {
    if bytes == 0 || !bytes.is_multiple_of(PAGE_BYTES_MIN) || Marker::guard_path(path).exists() {
        return Ok(false);
    }
    Ok(match open_for_reading(path) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            let name = path.to_string_lossy();
            USUAL_SUFFIXES.iter().any(|it| name.ends_with(it))
        }
        file => is_database(&mut file?)? && (counts_exports || origin::of(path).is_none()),
    })
}

/// Returns whether `path` is an ordinary database that isn't declared local.
pub fn is_undeclared(path: &Path) -> bool {
    let found = path.symlink_metadata().ok().filter(fs::Metadata::is_file);
    found.is_some_and(|found| is_ordinary(path, found.len(), false).unwrap_or(false))
        && !has_own_name(path)
        && !is_declared_local(path)
}

/// Returns whether the [`Watch`] of `mount` reaches `path`.
pub fn is_near(mount: &Path, path: &Path) -> bool {
    let root = mount.with_file_name("").canonicalize();
    root.is_ok_and(|root| path.ancestors().take(DEPTH_MAX + 1).any(|it| it == root))
}

impl Iterator for Search {
    type Item = Option<PathBuf>;

    fn next(&mut self) -> Option<Self::Item> {
        let Some(entry) = self.open.last_mut()?.next() else {
            self.open.pop();
            return Some(None);
        };
        // Applications delete files at any time, and have private directories.
        let found = entry.and_then(|entry| self.examine(&entry));
        Some(
            found
                .inspect_err(|error| tracing::debug!(%error, "failed to examine a file"))
                .unwrap_or(None),
        )
    }
}

/// Searches one directory again and again. A file counts once two passes have found it, so that a
/// temporary copy doesn't.
pub struct Watch {
    root: PathBuf,
    own: Vec<PathBuf>,
    search: Option<Search>,
    /// The files of the last pass, and of the one in progress.
    found: [BTreeSet<PathBuf>; 2],
    problem: Option<String>,
}

impl Watch {
    /// Returns one watch for each directory that has one of the `mounts`.
    pub fn of<'a>(mounts: impl Iterator<Item = &'a Path>, own: &[PathBuf]) -> Vec<Self> {
        Self::in_directories(mounts.filter_map(Path::parent), own)
    }

    /// Returns one watch for each of the `directories`.
    pub fn in_directories<'a>(
        directories: impl Iterator<Item = &'a Path>,
        own: &[PathBuf],
    ) -> Vec<Self> {
        let roots = BTreeSet::from_iter(directories);
        // A nested directory has its own watch, and its own list of local files.
        let own = Vec::from_iter(roots.iter().map(PathBuf::from).chain(own.iter().cloned()));
        let watch = |root: &Path| Self {
            root: root.to_owned(),
            own: own.clone(),
            search: None,
            found: Default::default(),
            problem: None,
        };
        roots.into_iter().map(watch).collect()
    }

    /// Continues the search, and logs a new result. Returns the directory and its problem, unless
    /// there neither is nor was one.
    pub fn step(&mut self) -> Option<(String, Option<String>)> {
        let before = self.problem.clone();
        if let Err(error) = self.advance() {
            self.problem = Some(format!(
                "failed to look for unreplicated databases: {error}"
            ));
        }
        if let Some(problem) = self.problem.as_ref().filter(|_| self.problem != before) {
            tracing::warn!("{problem}");
        }
        (before.is_some() || self.problem.is_some())
            .then(|| (self.root.display().to_string(), self.problem.clone()))
    }

    fn advance(&mut self) -> io::Result<()> {
        let search = match &mut self.search {
            Some(search) => search,
            none => none.insert(Search::new(&self.root, &self.own)?),
        };
        let [last, current] = &mut self.found;
        for path in search.take(STEP_ENTRIES_MAX).flatten() {
            if current.insert(path) && current.len() > FOUND_MAX {
                current.pop_last();
            }
        }
        if let Some(search) = self.search.take_if(|it| it.open.is_empty()) {
            self.problem = describe(&search, &Vec::from_iter(current.intersection(last)));
            *last = std::mem::take(current);
        }
        Ok(())
    }
}

fn describe(search: &Search, files: &[&PathBuf]) -> Option<String> {
    let quote = |path: &&PathBuf| format!("{:?}", path.to_string_lossy());
    let mut names = Vec::from_iter(files.iter().take(NAMED_MAX).map(quote));
    names.extend((files.len() > NAMED_MAX).then(|| "and more".to_owned()));
    let (root, names) = (search.root.display(), names.join(", "));
    let remedy = match search.is_mounted {
        true => {
            "stop their program, import them with `sqlrep db import DIRECTORY`, and start it \
                 under `sqlrep run`; a file in a subdirectory, or of a program with its own \
                 SQLite, needs a mount of its own"
        }
        false => {
            "correct the path of the mount, or give each file its own with --mount-database, or \
             for a service with `sqlrep init --service NAME --mount FILE`"
        }
    };
    (!files.is_empty()).then(|| {
        format!(
            "SQLite files in {root} aren't replicated: {names}; {remedy}; to keep a file local, \
             list it in {root}/{LOCAL_LIST}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_file_format::header::MAGIC;

    fn create(root: &Path, name: &str) {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, [MAGIC, &[0; 496]].concat()).unwrap();
    }

    fn found(root: &Path) -> String {
        let paths = Search::new(root, &[root.join("data")]).unwrap().flatten();
        let names = BTreeSet::from_iter(paths.map(|it| it.display().to_string()));
        Vec::from_iter(names).join(" ")
    }

    #[test]
    fn only_the_databases_of_applications_count() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let own = [
            "a.before-sqlrep",
            "a.before-export",
            ".a.1.sqlrep-original",
            ".a-fuse/original",
            "data/main.db",
            "node/tmp/export",
        ];
        for name in ["a", "é.db", "sub/b", "sub/2/c", "sub/2/3/d"]
            .iter()
            .chain(&own)
        {
            create(root, name);
        }
        fs::create_dir(root.join("node/log")).unwrap();
        for name in ["other.db", "node/identity", "node/log/vote"] {
            fs::write(root.join(name), [1; 512]).unwrap();
        }
        std::os::unix::fs::symlink(root, root.join("loop")).unwrap();
        assert_eq!(found(root), "a sub/2/c sub/b é.db");
        fs::write(root.join(directory::MARKER), "").unwrap();
        assert_eq!(found(root), "a sub/2/3/d sub/2/c sub/b é.db");

        let list = "\u{feff}é.* \r\n# a\r\n\r\n./sub/";
        let wide = Vec::from_iter(list.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [list.as_bytes(), &wide] {
            fs::write(root.join(LOCAL_LIST), bytes).unwrap();
            assert_eq!(found(root), "a");
        }
        fs::write(root.join(LOCAL_LIST), "[").unwrap();
        assert!(Search::new(root, &[]).is_err_and(|it| it.to_string().contains("invalid line")));
    }

    #[test]
    fn a_file_is_declared_local_in_any_directory_above_it() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let path = root.join("cache/app/a.db");
        assert!(!is_undeclared(&path));
        create(root, "cache/app/a.db");
        assert!(is_undeclared(&path));
        for (list, line) in [
            ("cache/app", "*.db"),
            ("cache", "app/"),
            ("", "cache/app/a.db"),
        ] {
            let list = root.join(list).join(LOCAL_LIST);
            fs::write(&list, line).unwrap();
            assert!(!is_undeclared(&path), "{line}");
            assert_eq!(found(root), "");
            fs::write(&list, "other").unwrap();
            assert!(is_undeclared(&path), "{line}");
        }
    }

    #[test]
    fn only_the_nearest_mount_reports_a_file() {
        let directory = tempfile::tempdir().unwrap();
        create(directory.path(), "sub/a");
        let mounts = ["mount", "sub/mount"].map(|name| directory.path().join(name));
        let watches = Watch::of(mounts.iter().map(PathBuf::as_path), &[]);
        let reports = |mut watch: Watch| watch.step().or_else(|| watch.step()).is_some();
        assert_eq!(
            Vec::from_iter(watches.into_iter().map(reports)),
            [false, true]
        );
    }

    #[test]
    fn a_lasting_file_in_a_large_directory_is_reported_after_several_steps() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        for number in 0..STEP_ENTRIES_MAX {
            fs::write(root.join(number.to_string()), "").unwrap();
        }
        create(root, "a");
        let mut watch = Watch::of([&*root.join("mount")].into_iter(), &[]).remove(0);
        let mut step = |()| {
            watch
                .step()
                .map(|(_, it)| it.is_some_and(|it| it.contains("\"a\"")))
        };
        assert_eq!([(); 4].map(&mut step), [None, None, None, Some(true)]);
        fs::remove_file(root.join("a")).unwrap();
        assert_eq!([(); 3].map(step), [Some(true), Some(false), None]);
    }
}
