//! Writes systemd's files, and runs `systemctl`.

use super::files::{self, failed};
use crate::output::waiting;
use sqlrep_user_file::paths::remove_if_exists;
use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const UNITS: &str = "/etc/systemd/system";

/// Makes the same test as `sd_booted`.
pub(super) fn is_running() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Returns the output of `systemctl`.
pub(super) fn control(words: &[&str]) -> Result<String, String> {
    let output = Command::new("systemctl").args(words).output();
    let output = output.map_err(|error| format!("failed to run systemctl: {error}"))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("systemctl {} failed: {}", words[0], why.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Makes systemd read changed units, if it is running.
pub(super) fn reload() -> Result<(), String> {
    if is_running() {
        control(&["daemon-reload"])?;
    }
    Ok(())
}

/// Makes a running node use its changed configuration. Returns what the operator has to know.
pub(super) fn restart_node(is_service: bool) -> Result<String, String> {
    if !(is_service && is_running()) {
        return Ok("Restart the node.".to_owned());
    }
    waiting::show("restarting the node", || {
        control(&["try-restart", "sqlrep.service"])
    })?;
    Ok("The node was restarted, unless it is stopped.".to_owned())
}

/// Returns one word of a directive, in which no specifier is expanded.
pub(super) fn quote(word: &str) -> String {
    let escaped = word.replace('%', "%%");
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "%+,-./:=@_".contains(letter);
    match escaped.chars().all(is_plain) {
        true => escaped,
        false => format!("\"{}\"", escaped.replace('\\', "\\\\").replace('"', "\\\"")),
    }
}

/// Returns the path of a unit or drop-in that the administrator has installed.
pub(super) fn path_of(name: &str) -> PathBuf {
    Path::new(UNITS).join(name)
}

pub(super) fn install(name: &str, text: &str) -> Result<(), String> {
    let file = path_of(name);
    fs::create_dir_all(file.with_file_name("")).map_err(failed(&file))?;
    files::replace(&file, text)?;
    fs::set_permissions(&file, Permissions::from_mode(0o644)).map_err(failed(&file))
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
