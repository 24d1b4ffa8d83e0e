//! Resolves a command-line argument to the location of a backup.

use super::arguments::ReplicaAddress;
use sqlrep_backup::{BackupError, Config, Destination, redact_url};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The default path of Litestream's configuration file.
const CONFIG: &str = "/etc/litestream.yml";

/// The location of a backup, and the path of its database if the configuration file has one.
pub(super) struct BackupLocation {
    pub(super) place: Destination,
    pub(super) database: Option<PathBuf>,
}

/// Returns an environment variable, or `None` if it is unset, empty or not valid Unicode.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads the given configuration file, or the default file if that exists.
pub(super) fn config(named: Option<&Path>) -> Result<Option<Config>, BackupError> {
    let path = named.unwrap_or(Path::new(CONFIG));
    let invalid = |what: String| BackupError::Settings {
        what: format!("{}: {what}", redact_url(&path.to_string_lossy())),
    };
    match fs::read_to_string(path) {
        Ok(text) => match Config::parse(&text, &variable) {
            Ok(config) => Ok(Some(config)),
            Err(error) => Err(invalid(error.to_string())),
        },
        Err(error) if named.is_none() && error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(invalid(error.to_string())),
    }
}

/// Resolves a URL, the path of a database in the configuration file, or a backup directory.
pub(super) fn replica(address: &ReplicaAddress) -> Result<BackupLocation, BackupError> {
    let name = &address.replica.0;
    if !Destination::is_url(name) {
        let path = PathBuf::from(name);
        let config = config(address.config.as_deref())?;
        if let Some(database) = config.as_ref().and_then(|config| config.database(&path)) {
            return Ok(BackupLocation {
                place: database.place.clone(),
                database: Some(path),
            });
        }
        if !path.is_dir() {
            let name = redact_url(name);
            let what = format!(
                "{name} is not a URL, a backup directory, or a database in the configuration file"
            );
            return Err(BackupError::Settings { what });
        }
    }
    let place = Destination::parse(name, &variable)?;
    let database = None;
    Ok(BackupLocation { place, database })
}
