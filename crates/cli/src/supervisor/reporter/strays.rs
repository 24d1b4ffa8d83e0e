//! Finds the ordinary databases that an application writes, wherever they are.
//!
//! The library reports each such write. For a program with its own SQLite, the files that its
//! processes have open or have closed count too. A file is reported from the second step after
//! that, so that a temporary copy isn't, and until it is deleted or declared local.

use super::processes::Processes;
use sqlrep_env::Env;
use sqlrep_user_file::paths::with_suffix;
use sqlrep_user_file::unreplicated::{LOCAL_LIST, is_near, is_undeclared};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum numbers of files that are remembered, and that a problem names.
pub(super) const FOUND_MAX: usize = 1000;
const NAMED_MAX: usize = 10;

pub(super) struct Strays {
    /// The application's paths, whose neighbors are reported in another way.
    mounts: Vec<PathBuf>,
    processes: Processes,
    began: SystemTime,
    /// The files that have been written since the last step.
    candidates: BTreeSet<PathBuf>,
    /// The files of the last step.
    found: BTreeSet<PathBuf>,
    problem: Option<String>,
}

impl Strays {
    pub(super) fn new(pairs: &[[PathBuf; 2]], processes: Processes) -> Self {
        Self {
            mounts: pairs.iter().map(|[_, path]| path.clone()).collect(),
            processes,
            began: UNIX_EPOCH + Duration::from_millis(Env::real().clock.wall().0),
            candidates: BTreeSet::new(),
            found: BTreeSet::new(),
            problem: None,
        }
    }

    pub(super) fn add(&mut self, written: Vec<PathBuf>) {
        self.candidates.extend(written);
    }

    pub(super) fn add_closed(&mut self, mut closed: BTreeSet<PathBuf>) {
        closed.retain(|path| self.has_changed(path));
        self.candidates.append(&mut closed);
    }

    /// SQLite opens a file for writing even if the program only reads it.
    fn has_changed(&self, path: &Path) -> bool {
        [path, &with_suffix(path, "-wal")].iter().any(|file| {
            let found = file.metadata().ok().filter(|it| it.len() > 0);
            found.is_some_and(|it| it.modified().is_ok_and(|at| at >= self.began))
        })
    }

    /// Returns a key for the node and the problem, unless there neither is nor was one.
    pub(super) fn step(&mut self) -> Option<(String, Option<String>)> {
        let open = self.processes.writable_files().into_iter();
        let open = Vec::from_iter(open.filter(|it| !is_in_fuse(it) && self.has_changed(it)));
        let former = std::mem::take(&mut self.found);
        let all = former.iter().cloned().chain(open);
        let all = all.chain(std::mem::take(&mut self.candidates));
        let is_watched = |path: &Path| self.mounts.iter().any(|mount| is_near(mount, path));
        let strays = all.filter(|it| is_stray(it) && !is_watched(it));
        self.found = strays.take(FOUND_MAX).collect();

        let problem = self.describe(&Vec::from_iter(self.found.intersection(&former)));
        let before = std::mem::replace(&mut self.problem, problem);
        if let Some(problem) = self.problem.as_ref().filter(|_| self.problem != before) {
            tracing::warn!("{problem}");
        }
        let key = self.mounts[0].display().to_string();
        (before.is_some() || self.problem.is_some()).then(|| (key, self.problem.clone()))
    }

    fn describe(&self, files: &[&PathBuf]) -> Option<String> {
        let quote = |path: &&PathBuf| format!("{:?}", path.to_string_lossy());
        let mut names = Vec::from_iter(files.iter().take(NAMED_MAX).map(quote));
        names.extend((files.len() > NAMED_MAX).then(|| "and more".to_owned()));
        (!files.is_empty()).then(|| {
            format!(
                "the application of {} writes SQLite files that aren't replicated: {}; add each \
                 with `sqlrep init --service NAME --mount FILE`; to keep a file local, list its \
                 name in {LOCAL_LIST} in its directory",
                self.mounts[0].display(),
                names.join(", ")
            )
        })
    }
}

pub(super) fn is_stray(path: &Path) -> bool {
    !is_in_fuse(path) && is_undeclared(path)
}

/// Returns whether `path` is in the directory of a FUSE daemon, which may be this process.
fn is_in_fuse(path: &Path) -> bool {
    let mut names = path.iter().map(|name| name.to_string_lossy());
    names.any(|name| name.starts_with('.') && name.ends_with("-fuse"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_written_database_is_reported_while_it_lasts_and_is_not_declared() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let [near, far, text] = ["a/near.db", "b/far.db", "b/text"].map(|name| root.join(name));
        for path in [&near, &far] {
            fs::create_dir_all(path.with_file_name("")).unwrap();
            let sqlite = rusqlite::Connection::open(path).unwrap();
            sqlite.execute_batch("CREATE TABLE t (x)").unwrap();
        }
        fs::write(&text, [b'x'; 512]).unwrap();
        let pair = [root.join("marker"), root.join("a/mount.db")];
        let mut strays = Strays::new(&[pair], Processes::OfUnits(Vec::new()));
        strays.add(vec![near, far.clone(), text, root.join("deleted")]);
        assert_eq!(strays.step(), None);
        let problem = strays.step().unwrap().1.unwrap();
        assert!(problem.contains(&format!(": {far:?};")), "{problem}");

        fs::write(far.with_file_name(LOCAL_LIST), "far.db").unwrap();
        assert_eq!(strays.step().unwrap().1, None);
        assert_eq!(strays.step(), None);
    }
}
