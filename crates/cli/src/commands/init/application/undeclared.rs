//! Finds the databases of a service that are neither mounted nor declared local.

use crate::services::{Account, Application, suitability};
use crate::systemd::Unit;
use sqlrep_user_file::unreplicated::{LOCAL_LIST, Search};
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum number of entries that the search of one directory looks at.
const ENTRIES_MAX: usize = 10_000;

/// Maximum number of databases that an error names.
const NAMED_MAX: usize = 10;

fn search(directory: &Path, application: &Application) -> Result<Vec<PathBuf>, String> {
    let search = Search::new(directory, &application.files).map_err(|error| error.to_string())?;
    let found = search.take(ENTRIES_MAX).flatten();
    Ok(found.map(|relative| directory.join(relative)).collect())
}

/// Fails if `missing` is probably a mistyped path, because other databases are near it.
pub(super) fn check_not_mistyped(
    missing: &Path,
    application: &Application,
    is_managed: impl Fn(&Path) -> bool,
) -> Result<(), String> {
    // Within a state directory, the name of a subdirectory can be mistyped too.
    let mut directories = missing.ancestors().skip(1).enumerate();
    let existing = directories.find(|(_, directory)| directory.exists());
    let Some((_, directory)) = existing.filter(|(up, it)| *up == 0 || is_managed(it)) else {
        return Ok(());
    };
    match search(directory, application)?.first() {
        Some(other) => Err(format!(
            "{} doesn't exist, but the database {} does; correct the path, or list that database \
             in {} if it is to stay local",
            missing.display(),
            other.display(),
            directory.join(LOCAL_LIST).display()
        )),
        None => Ok(()),
    }
}

/// Returns an obstacle for each such database in the directories of the units and of the mounts.
pub(super) fn obstacles(
    application: &Application,
    account: &Account,
    units: &[Unit],
) -> Vec<String> {
    let mut directories = suitability::own_directories(application, units);
    let parents = application.files.iter().filter_map(|it| it.parent());
    directories.extend(parents.filter(|it| it.is_dir()).map(PathBuf::from));
    let mut obstacles = Vec::new();
    let mut found = BTreeSet::new();
    for directory in directories {
        match search(&directory, application) {
            Ok(files) => found.extend(files),
            Err(why) => obstacles.push(why),
        }
    }
    // Services can share a directory, and a file that this one can't write is another's.
    if let Some((user, _)) = account.owner().filter(|(user, _)| *user != 0) {
        let is_foreign = |file: fs::Metadata| file.uid() != user && file.mode() & 0o022 == 0;
        found.retain(|file| !file.metadata().is_ok_and(is_foreign));
    }
    obstacles.extend(found.iter().take(NAMED_MAX).map(|file| {
        format!(
            "{0} wouldn't be replicated; add --service {1} --mount {0}, or list its name in {2} if \
             it is to stay local, or until you have set up another service that it belongs to",
            file.display(),
            application.service,
            file.with_file_name(LOCAL_LIST).display()
        )
    }));
    obstacles
}
