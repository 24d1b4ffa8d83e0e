//! Directories of databases. Each database is stored at the entry's destination, followed by the
//! database's path relative to the directory.

use super::section::Section;
use crate::destination::Destination;
use crate::destination::settings::Settings;
use crate::environment::Variables;
use crate::error::{BackupError, local, settings};
use glob::Pattern;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fmt, fs};

/// The rules that select the databases of a directory.
#[derive(Clone)]
pub struct DatabaseDirectory {
    /// Whether databases that are created later are replicated too.
    pub watch: bool,
    pattern: Pattern,
    is_recursive: bool,
    destination: Settings,
}

impl fmt::Debug for DatabaseDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DatabaseDirectory")
            .field("pattern", &self.pattern())
            .finish_non_exhaustive()
    }
}

impl DatabaseDirectory {
    /// Reads the settings of a directory. They are an error in the entry of a single database.
    pub(super) fn read(
        section: &mut Section,
        is_directory: bool,
        destination: &Settings,
    ) -> Result<Option<Self>, BackupError> {
        let expected = "a pattern for file names, such as *.db, without / or \\";
        let pattern = section.value("pattern", expected, parse_pattern)?;
        let is_recursive = section.flag("recursive")? == Some(true);
        let watch = section.flag("watch")? == Some(true);
        match pattern {
            Some(pattern) if is_directory => Ok(Some(Self {
                watch,
                pattern,
                is_recursive,
                destination: destination.clone(),
            })),
            None if is_directory => Err(settings("dir requires a pattern, such as \"*.db\"")),
            None if !is_recursive && !watch => Ok(None),
            _ => Err(settings(
                "pattern, recursive and watch require dir instead of path",
            )),
        }
    }

    /// Returns the pattern that file names must match.
    #[must_use]
    pub fn pattern(&self) -> &str {
        self.pattern.as_str()
    }

    pub(super) fn matches(&self, relative: &Path) -> bool {
        let name = relative.file_name();
        (self.is_recursive || relative.components().count() == 1)
            && name.is_some_and(|name| self.pattern.matches(&name.to_string_lossy()))
    }

    /// Returns the matching files below `root`, as sorted relative paths. No file is opened, and
    /// symbolic links to directories aren't followed.
    ///
    /// # Errors
    ///
    /// Fails if a directory exists but can't be read. The only exception is `lost+found`, which
    /// only root can read.
    pub fn files(&self, root: &Path) -> Result<Vec<PathBuf>, BackupError> {
        let (mut files, mut pending) = (Vec::new(), vec![PathBuf::new()]);
        while let Some(relative) = pending.pop() {
            let directory = root.join(&relative);
            let entries = match fs::read_dir(&directory) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(_) if relative.ends_with("lost+found") => continue,
                entries => entries.map_err(local(&directory))?,
            };
            for entry in entries {
                let entry = entry.map_err(local(&directory))?;
                let path = relative.join(entry.file_name());
                if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                    pending.extend(self.is_recursive.then_some(path));
                } else if self.matches(&path) {
                    files.push(path);
                }
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    pub(super) fn destination(
        &self,
        relative: &Path,
        variables: Variables<'_>,
    ) -> Result<Destination, BackupError> {
        let Some(relative) = relative.to_str() else {
            let shown = relative.display();
            return Err(settings(format!("the name {shown} is not valid UTF-8")));
        };
        let mut destination = self.destination.clone();
        // Litestream normalizes the joined path, which removes a leading `./`.
        let path = match destination.take("path").as_deref() {
            None | Some(".") => relative.to_owned(),
            Some(base) => format!("{}/{relative}", base.trim_end_matches('/')),
        };
        destination.put("path", path.trim_start_matches("./").to_owned());
        Destination::of(destination, variables)
    }
}

/// Parses a pattern in Go's syntax, in which `^` negates a class and `**` is the same as `*`.
fn parse_pattern(text: &str) -> Option<Pattern> {
    if text.contains(['/', '\\']) {
        return None;
    }
    let mut letters: Vec<char> = text.replace("[^", "[!").chars().collect();
    letters.dedup_by(|one, other| (*one, *other) == ('*', '*'));
    Pattern::new(&String::from_iter(letters)).ok()
}
