//! Finds the files that an application's processes have open, in `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum number of descriptors that one search looks at. The lowest of each process come first,
/// and a program opens its databases before its many sockets.
const DESCRIPTORS_MAX: usize = 20_000;
const PROCESS_DESCRIPTORS_MAX: usize = 1000;

/// The mode of a descriptor's link has this bit if the descriptor can write.
const WRITABLE: u32 = 0o200;

/// The processes of an application.
pub(crate) enum Processes {
    Descendants,
    /// Those in the control groups of these units.
    OfUnits(Vec<String>),
}

/// Returns the parent of the process that has this directory.
fn parent_of(process: &Path) -> Option<PathBuf> {
    let status = fs::read(process.join("stat")).ok()?;
    let status = String::from_utf8_lossy(&status);
    // The program's name is in parentheses, and may contain any character.
    let parent = status.rsplit_once(") ")?.1.split(' ').nth(1)?;
    Some(process.with_file_name(parent))
}

impl Processes {
    /// Returns whether the process that has this directory in `/proc` is one of them.
    pub(super) fn includes(&self, process: &Path) -> bool {
        match self {
            Self::Descendants => {
                let own = std::process::id().to_string();
                let mut lineage = std::iter::successors(parent_of(process), |it| parent_of(it));
                lineage.any(|it| it.ends_with(&own))
            }
            Self::OfUnits(units) => {
                let groups = fs::read_to_string(process.join("cgroup")).unwrap_or_default();
                let mut names = groups.split(['/', '\n']);
                names.any(|name| units.iter().any(|unit| unit == name))
            }
        }
    }

    /// Returns the paths that are open for writing. It never touches the files themselves, which
    /// may be in this process's own file system. Processes end at any time, so errors mean nothing.
    pub(super) fn writable_files(&self) -> BTreeSet<PathBuf> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let numbered = entries.filter(|it| it.file_name().as_encoded_bytes()[0].is_ascii_digit());
        let processes = numbered.map(|it| it.path()).filter(|it| self.includes(it));
        let descriptors = processes.flat_map(|process| {
            let all = fs::read_dir(process.join("fd")).into_iter().flatten();
            all.flatten().take(PROCESS_DESCRIPTORS_MAX)
        });
        let path_of = |descriptor: fs::DirEntry| {
            let path = fs::read_link(descriptor.path()).ok()?;
            let is_wanted =
                path.is_absolute() && descriptor.metadata().ok()?.mode() & WRITABLE != 0;
            is_wanted.then_some(path)
        };
        let descriptors = descriptors.take(DESCRIPTORS_MAX);
        descriptors.filter_map(path_of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::process::Command;

    #[test]
    fn only_the_writable_files_of_descendants_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let [written, read] = ["written", "read"].map(|name| root.join(name));
        fs::write(&read, "").unwrap();
        let mut sleep = Command::new("sleep");
        sleep.arg("600").stdin(File::open(&read).unwrap());
        let mut child = sleep
            .stdout(File::create(&written).unwrap())
            .spawn()
            .unwrap();
        let found = Processes::Descendants.writable_files();
        let of_unit = Processes::OfUnits(vec!["none.service".to_owned()]).writable_files();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(found.contains(&written) && !found.contains(&read));
        assert!(of_unit.is_empty());
    }
}
