//! Which replica a command line means.

use super::arguments::ReplicaAddress;
use sqlrep_backup::{BackupError, Config, Place, redact_url};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Where Litestream looks for its configuration.
const CONFIG: &str = "/etc/litestream.yml";

/// A replica, and its database's file if the configuration names one.
pub(super) struct Found {
    pub(super) place: Place,
    pub(super) database: Option<PathBuf>,
}

/// An environment variable; one that isn't text is none.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Reads the configuration file that is named, or Litestream's own if it is there.
pub(super) fn config(named: Option<&Path>) -> Result<Option<Config>, BackupError> {
    let path = named.unwrap_or(Path::new(CONFIG));
    let told = |what: String| BackupError::Settings {
        what: format!("{}: {what}", redact_url(&path.to_string_lossy())),
    };
    match fs::read_to_string(path) {
        Ok(text) => match Config::parse(&text, &variable) {
            Ok(config) => Ok(Some(config)),
            Err(error) => Err(told(error.to_string())),
        },
        Err(error) if named.is_none() && error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(told(error.to_string())),
    }
}

/// The replica of a URL, of a database that the configuration names, or in a folder.
pub(super) fn replica(address: &ReplicaAddress) -> Result<Found, BackupError> {
    let name = &address.replica.0;
    if !Place::is_url(name) {
        let path = PathBuf::from(name);
        let config = config(address.config.as_deref())?;
        if let Some(database) = config.as_ref().and_then(|config| config.database(&path)) {
            return Ok(Found {
                place: database.place.clone(),
                database: Some(path),
            });
        }
        if !path.is_dir() {
            let name = redact_url(name);
            let what = format!(
                "{name} is no URL, no folder with a replica, and no database of a configuration file"
            );
            return Err(BackupError::Settings { what });
        }
    }
    let place = Place::parse(name, &variable)?;
    let database = None;
    Ok(Found { place, database })
}
