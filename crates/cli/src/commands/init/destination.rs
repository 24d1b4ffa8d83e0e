//! Looks at a backup's destination, so that a mistake is reported before any file is written.

use super::files::absolute;
use super::names::SECRET;
use crate::commands::backups::{node_variables, variable};
use crate::commands::node::{FirstStart, FormError};
use crate::output::terminal;
use crate::services::Catalog;
use sqlrep_backup::configuration::ConfigurationFiles;
use sqlrep_backup::databases::read_manifest;
use sqlrep_backup::rotation::{self, KeyUse};
use sqlrep_backup::{BackupError, BackupKey, Destination, Owner, Provenance, Store, list_files};
use sqlrep_env::Env;
use sqlrep_node::SERVICES;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The home of the service's user, in which the node looks for `.aws` and `.ssh`.
const SERVICE_HOME: &str = "/var/lib/sqlrep";

const WAIT_MAX: Duration = Duration::from_secs(5);

/// Validates a URL, or makes a path absolute.
pub(super) fn normalize(flag: &str, url: &str) -> Result<String, String> {
    Destination::parse(url, &variable).map_err(|error| format!("{flag}: {error}"))?;
    match url.contains(':') {
        true => Ok(url.to_owned()),
        false => absolute(Path::new(url)),
    }
}

fn variables_of_node(is_service: bool) -> Result<impl Fn(&str) -> Option<String>, String> {
    let of_node = node_variables(is_service)?;
    let home = move |name: &str| (is_service && name == "HOME").then(|| SERVICE_HOME.to_owned());
    Ok(move |name: &str| of_node(name).or_else(|| home(name)))
}

fn open(
    url: &str,
    key: Option<&str>,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<Arc<dyn Store>, BackupError> {
    let key = key.map(|key| BackupKey::parse(key, "")).transpose()?;
    let destination = Destination::parse(url, lookup)?;
    destination.with_key(key.as_ref()).open()
}

/// Adds the services that the backup at `url` records to `known`, or else returns a note.
pub(super) fn add_services(
    url: &str,
    key: Option<&str>,
    is_service: bool,
    known: &mut Catalog,
) -> Result<Option<String>, String> {
    let lookup = variables_of_node(is_service)?;
    let read = async {
        let store = open(url, key, &lookup)?;
        let files = match Provenance::read(&store).await?.owner {
            Some(Owner::Cluster(cluster)) => ConfigurationFiles::of(&*store, cluster),
            _ => None,
        };
        match files {
            Some(files) => files.read(&Env::real().clock).await,
            None => Ok(None),
        }
    };
    let why = match runtime()?.block_on(async { tokio::time::timeout(WAIT_MAX, read).await }) {
        Ok(Ok(saved)) => {
            let text = saved.and_then(|mut it| it.settings.remove(SERVICES));
            known.merge(Catalog::decode(&text.unwrap_or_default())?.entries());
            return Ok(None);
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no result within {WAIT_MAX:?}"),
    };
    Ok(Some(format!(
        "If the cluster's services have changed, run sqlrep init again once this node is running, \
         and before you start them.\nThe backup didn't say: {why}"
    )))
}

/// Checks that a restore has a backup, that a new cluster has none, and that `key` decrypts it. The
/// node repeats this, so a destination that can't be reached is only a warning.
pub(super) fn check(
    first: &FirstStart,
    backup: Option<&str>,
    key: Option<&str>,
    is_service: bool,
) -> Result<(), String> {
    let url = match (first, backup) {
        (FirstStart::Restore(url), _) => &**url,
        (_, Some(url)) => url,
        _ => return Ok(()),
    };
    let lookup = variables_of_node(is_service)?;
    let is_join = matches!(first, FirstStart::Join(_));
    let inspect = async {
        let store = open(url, key, &lookup)?;
        if first.is_new_cluster() {
            return Ok(match list_files(&*store).await?.is_empty() {
                true => Ok(()),
                false => Err(FormError::HasBackup(store.name()).to_string()),
            });
        }
        if Provenance::read(&store).await?.owner.is_none() && !is_join {
            return Ok(Err(format!("{} has no backup to restore", store.name())));
        }
        // During a rotation, the list of databases can have a newer key than the default database.
        read_manifest(&*store, None, Env::real().clock).await?;
        Ok(Ok(()))
    };
    let why = match runtime()?.block_on(async { tokio::time::timeout(WAIT_MAX, inspect).await }) {
        Ok(Ok(result)) => return result,
        Ok(Err(error @ BackupError::Key { .. })) => {
            return Err(format!(
                "{error}. If the key has been rotated, use the current {SECRET}"
            ));
        }
        // A node can join without its backup, and then reports that itself.
        _ if is_join => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no result within {WAIT_MAX:?}"),
    };
    terminal::note(&format!(
        "warning: failed to read the backup's destination, which the node needs for its first start: {why}\n"
    ));
    Ok(())
}

/// Returns what the backup at `url` needs each of the identities in `keys` for.
pub(super) fn key_uses(url: &str, keys: &str, is_service: bool) -> Result<Vec<KeyUse>, String> {
    let of_node = node_variables(is_service)?;
    let lookup = |name: &str| of_node(name).or_else(|| variable(name));
    let uses = runtime()?.block_on(async {
        let store = open(url, Some(keys), &lookup)?;
        rotation::key_uses(&store, Env::real().clock).await
    });
    uses.map_err(|error| error.to_string())
}

fn runtime() -> Result<Runtime, String> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())
}
