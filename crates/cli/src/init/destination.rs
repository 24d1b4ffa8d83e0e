//! Looks at a backup's destination, so that a mistake is reported before any file is written.

use super::config::{absolute, read_file};
use crate::node::{FirstStart, FormError};
use crate::replicas::variable;
use crate::terminal;
use sqlrep_backup::{BackupError, BackupKey, Destination, Provenance, list_files};
use std::path::Path;
use std::time::Duration;

/// The variables of the systemd service.
const SERVICE_VARIABLES: &str = "/etc/sqlrep.env";

const WAIT_MAX: Duration = Duration::from_secs(5);

/// Validates a URL, or makes a path absolute.
pub(super) fn normalize(flag: &str, url: &str) -> Result<String, String> {
    Destination::parse(url, &variable).map_err(|error| format!("{flag}: {error}"))?;
    match url.contains(':') {
        true => Ok(url.to_owned()),
        false => absolute(Path::new(url)),
    }
}

/// Checks that a restore has a backup that `key` decrypts, and that a new cluster has none. The
/// node repeats this, so a destination that can't be reached is only a warning.
pub(super) fn check(
    first: &FirstStart,
    backup: Option<&str>,
    key: Option<&str>,
    is_service: bool,
) -> Result<(), String> {
    let (url, must_exist) = match (first, backup) {
        (FirstStart::Restore(url), _) => (&**url, true),
        (FirstStart::Form, Some(url)) => (url, false),
        _ => return Ok(()),
    };
    let has_file = is_service && Path::new(SERVICE_VARIABLES).exists();
    let file = has_file
        .then(|| read_file(SERVICE_VARIABLES))
        .transpose()?
        .unwrap_or_default();
    let lookup = |name: &str| {
        let value = file
            .lines()
            .rev()
            .find_map(|line| line.trim().strip_prefix(name)?.strip_prefix('='));
        value
            .map(|it| it.trim_matches(['"', '\'']).to_owned())
            .or_else(|| variable(name))
    };
    let inspect = async {
        let key = key.map(|key| BackupKey::parse(key, "")).transpose()?;
        let store = Destination::parse(url, &lookup)?
            .with_key(key.as_ref())
            .open()?;
        Ok(match must_exist {
            true if Provenance::read(&store).await?.owner.is_none() => {
                Err(format!("{} has no backup to restore", store.name()))
            }
            false if !list_files(&*store).await?.is_empty() => {
                Err(FormError::HasBackup(store.name()).to_string())
            }
            _ => Ok(()),
        })
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let why = match runtime.block_on(async { tokio::time::timeout(WAIT_MAX, inspect).await }) {
        Ok(Ok(result)) => return result,
        Ok(Err(error @ BackupError::Key { .. })) => return Err(error.to_string()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no result within {WAIT_MAX:?}"),
    };
    terminal::note(&format!(
        "warning: failed to read the backup's destination, which the node needs for its first start: {why}\n"
    ));
    Ok(())
}
