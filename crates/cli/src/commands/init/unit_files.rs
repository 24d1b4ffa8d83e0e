//! Writes and deletes the units and drop-ins that `sqlrep init` installs.

use super::files::{self, failed};
use sqlrep_user_file::paths::remove_if_exists;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const UNITS: &str = "/etc/systemd/system";

/// Returns the path of a unit or drop-in that the administrator has installed.
pub(super) fn path_of(name: &str) -> PathBuf {
    Path::new(UNITS).join(name)
}

pub(super) fn install(name: &str, text: &str) -> Result<(), String> {
    let file = path_of(name);
    fs::create_dir_all(file.with_file_name("")).map_err(failed(&file))?;
    files::replace_public(&file, text)
}

/// Deletes a file if it exists, and the directory of a drop-in if that leaves it empty.
pub(super) fn uninstall(name: &str) -> Result<(), String> {
    remove_if_exists(&path_of(name)).map_err(|error| format!("failed to delete {error}"))?;
    let Some((directory, _)) = name.split_once('/') else {
        return Ok(());
    };
    let directory = path_of(directory);
    match fs::remove_dir(&directory) {
        Err(error)
            if [ErrorKind::NotFound, ErrorKind::DirectoryNotEmpty].contains(&error.kind()) =>
        {
            Ok(())
        }
        removed => removed.map_err(failed(&directory)),
    }
}
