//! What a command knows from its machine: environment variables, and the backup and credentials
//! that `sqlrep init` has set up.

use super::key::read_key;
use crate::systemd::environment_file;
use sqlrep_access::read_text;
use sqlrep_backup::{BackupError, BackupKey, Destination};
use std::collections::BTreeMap;
use std::path::Path;

/// The variables of the systemd service.
const SERVICE_VARIABLES: &str = "/etc/sqlrep.env";

const BYTES_MAX: u64 = 1 << 20;

fn read(path: &Path) -> Result<String, String> {
    read_text(path, BYTES_MAX).map_err(|error| error.to_string())
}

/// Returns an environment variable, or `None` if it is unset, empty or not valid Unicode.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns a function that looks up the node's environment variables. A service has only those of
/// its file, and none from the shell of this command.
pub(crate) fn node_variables(is_service: bool) -> Result<impl Fn(&str) -> Option<String>, String> {
    let path = Path::new(SERVICE_VARIABLES);
    let file = match is_service && path.exists() {
        true => environment_file::parse(&read(path)?)
            .map_err(|why| format!("invalid credentials in {SERVICE_VARIABLES}: {why}"))?,
        false => BTreeMap::new(),
    };
    Ok(move |name: &str| match is_service {
        true => file.get(name).filter(|value| !value.is_empty()).cloned(),
        false => variable(name),
    })
}

/// Returns the URL and the destination of the backup that the configuration in `directory` names.
/// A `key` replaces the configured one.
pub(super) fn backup(
    directory: &Path,
    is_service: bool,
    key: Option<BackupKey>,
) -> Result<(String, Destination), BackupError> {
    let missing = |why: String| BackupError::Settings {
        what: format!("specify the backup's URL, because this machine's own is unknown: {why}"),
    };
    let path = directory.join("sqlrep.toml");
    let text = read(&path).map_err(missing)?;
    // The parser's full message quotes the line, which may contain a password.
    let config: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        missing(format!("invalid {}: {}", path.display(), error.message()))
    })?;
    let of_node = node_variables(is_service).map_err(missing)?;
    // This command reads the backup itself, so the operator's credentials serve too.
    let variables = |name: &str| of_node(name).or_else(|| variable(name));
    // As in the node, a variable overrides the file.
    let setting =
        |variable, key| variables(variable).or_else(|| Some(config.get(key)?.as_str()?.to_owned()));
    let url = setting("SQLREP_BACKUP", "backup");
    let url = url.ok_or_else(|| missing(format!("{} has no backup", path.display())))?;
    let key = match key {
        Some(key) => Some(key),
        None => {
            let file = setting("SQLREP_BACKUP_KEY", "backup-key");
            read_key(file.as_deref().map(Path::new))?
        }
    };
    let place = Destination::parse(&url, &variables)?.with_key(key.as_ref());
    Ok((url, place))
}
