//! Resolves a command-line argument to the location of a backup.

use super::arguments::{ConfigArguments, ReplicaAddress, SecretUrl};
use super::machine::{self, variable};
use crate::client::profile::SYSTEM_DIRECTORY;
use sqlrep_access::read_text;
use sqlrep_backup::{BackupError, Config, Destination, redact_url};
use std::path::{Path, PathBuf};

/// The default path of Litestream's configuration file.
const CONFIG: &str = "/etc/litestream.yml";

/// Maximum size of that file. It stops the read if a device or a database is given by mistake.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The location of a backup, and the path of its database if the configuration file has one.
pub(super) struct BackupLocation {
    /// The argument or the configured URL, which may contain a password.
    pub(super) name: String,
    pub(super) place: Destination,
    pub(super) database: Option<PathBuf>,
}

/// Reads the given configuration file, or the default file if that exists.
pub(super) fn config(arguments: &ConfigArguments) -> Result<Option<Config>, BackupError> {
    let path = match &arguments.config {
        Some(path) => path,
        None if matches!(Path::new(CONFIG).try_exists(), Ok(false)) => return Ok(None),
        None => Path::new(CONFIG),
    };
    // A URL is sometimes given by mistake.
    let name = path.to_string_lossy();
    let shown = redact_url(&name);
    let text = read_text(path, FILE_BYTES_MAX).map_err(|error| BackupError::Settings {
        what: error.to_string().replace(&*name, &shown),
    })?;
    let config = if arguments.no_expand_env {
        Config::parse_verbatim(&text, &variable)
    } else {
        Config::parse(&text, &variable)
    };
    config.map(Some).map_err(|error| BackupError::Settings {
        what: format!("{shown}: {error}"),
    })
}

/// Resolves a URL, the path of a database in the configuration file, or a backup directory.
pub(super) fn replica(address: &ReplicaAddress) -> Result<BackupLocation, BackupError> {
    let key = address.key.read()?;
    let Some(SecretUrl(name)) = &address.replica else {
        let system = Path::new(SYSTEM_DIRECTORY);
        let directory = address.dir.as_deref().unwrap_or(system);
        let (name, place) = machine::backup(directory, directory == system, key)?;
        return Ok(BackupLocation {
            name,
            place,
            database: None,
        });
    };
    if !Destination::is_url(name) {
        let path = PathBuf::from(name);
        let config = config(&address.config)?.unwrap_or_default();
        if let Some(database) = config.find(&path, &variable)? {
            return Ok(BackupLocation {
                name: name.clone(),
                place: database.place.with_key(key.as_ref()),
                database: Some(path),
            });
        }
        if !path.is_dir() {
            let name = redact_url(name);
            let mut what = format!(
                "{name} is not a URL, a backup directory, or a database in the configuration file"
            );
            if path.is_file() {
                what.push_str(
                    "; to put a SQLite file or an export into a cluster, use sqlrep load",
                );
            }
            return Err(BackupError::Settings { what });
        }
    }
    let place = Destination::parse(name, &variable)?.with_key(key.as_ref());
    Ok(BackupLocation {
        name: name.clone(),
        place,
        database: None,
    })
}
