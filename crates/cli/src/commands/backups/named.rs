//! Finds and lists the named databases in a cluster's backup.

use super::arguments::ReplicaAddress;
use super::time::time;
use crate::output::readable::Units;
use crate::output::table::plain;
use crate::output::terminal::{self, escape_control};
use comfy_table::{Table, presets};
use serde_json::{Value, json};
use sqlrep_backup::databases::{
    Listed, database_path, database_store, find_database, find_manifest, read_manifest,
};
use sqlrep_backup::{BackupError, Destination, Goal, Plan, Store};
use sqlrep_env::Env;
use sqlrep_service::catalog::{Allowance, DEFAULT_DATABASE};
use std::sync::Arc;

/// The backup of one database.
pub(super) struct Selected {
    root: Arc<dyn Store>,
    pub(super) store: Arc<dyn Store>,
    /// `None` for the default database.
    listed: Option<Listed>,
}

/// Returns the name of the named database that `address` selects, if any.
pub(super) fn name(address: &ReplicaAddress) -> Option<&str> {
    (address.database.as_deref()).filter(|name| *name != DEFAULT_DATABASE)
}

/// Returns the backup of the database that `address` names, as of a time in Unix milliseconds.
pub(super) async fn select(
    place: &Destination,
    address: &ReplicaAddress,
    before_ms: Option<i64>,
) -> Result<Selected, BackupError> {
    let root = place.open()?;
    let Some(name) = name(address) else {
        let (store, listed) = (root.clone(), None);
        return Ok(Selected {
            root,
            store,
            listed,
        });
    };
    let listed = find_database(&*root, name, before_ms, Env::real().clock).await?;
    Ok(Selected {
        store: database_store(&*root, listed.id)?,
        listed: Some(listed),
        root,
    })
}

impl Selected {
    pub(super) const fn is_default(&self) -> bool {
        self.listed.is_none()
    }

    /// Plans a restore. Returns `None` if the database is empty.
    pub(super) async fn plan(&self, goal: Goal) -> Result<Option<Plan>, BackupError> {
        match &self.listed {
            Some(listed)
                if Allowance::decode(listed.bytes_max) == Allowance::Reservation
                    && listed.upload.is_none() =>
            {
                let what = "at that time, the name was only reserved for an import; select the \
                            deleted database with an earlier --timestamp";
                Err(BackupError::Unknown { what: what.into() })
            }
            Some(listed) => Ok(listed.plan(&*self.root, goal).await?.map(|(_, plan)| plan)),
            None => Plan::find(&self.store, goal).await.map(Some),
        }
    }

    /// Tells a user who has named no database that the restored one isn't the only one.
    pub(super) async fn mention_others(&self, address: &ReplicaAddress) {
        // Credentials may be limited to the default database's files.
        if address.database.is_none() && matches!(find_manifest(&*self.root).await, Ok(Some(_))) {
            terminal::note(
                "note: this is the default database of a cluster with several; see --database and \
                 `sqlrep backups --list-databases`\n",
            );
        }
    }
}

/// Describes the databases of the newest manifest.
pub(super) async fn list(place: &Destination, as_json: bool) -> Result<String, BackupError> {
    let root = place.open()?;
    let manifest = read_manifest(&*root, None, Env::real().clock).await?;
    let manifest = manifest.unwrap_or_default();
    if let Err(error) = manifest.check_complete(&*root) {
        terminal::note(&format!("warning: {error}\n"));
    }
    let mut rows = Vec::from_iter(manifest.databases.into_values());
    rows.sort_by_cached_key(|row| (!row.is_live(), row.name.clone(), row.deleted_ms));
    let bytes = |row: &Listed| {
        row.upload.map_or(0, |it| {
            u64::from(it.pages) * u64::from(it.page_size.bytes())
        })
    };
    let changed = |row: &Listed| row.upload.map(|upload| time(upload.unix_ms));
    let deleted = |row: &Listed| row.deleted_ms.or(row.purged_ms).map(time);
    if as_json {
        let object = |row: &Listed| {
            json!({
                "name": row.name,
                "path": database_path(row.id),
                "size": bytes(row),
                "uploaded": changed(row),
                "deleted": deleted(row),
            })
        };
        return Ok(format!(
            "{:#}\n",
            rows.iter().map(object).collect::<Value>()
        ));
    }
    let mut table = Table::new();
    (table.load_style(presets::NOTHING))
        .set_header(["name", "path", "size", "uploaded", "deleted"]);
    let units = Units::of_stdout();
    for row in &rows {
        table.add_row([
            escape_control(&row.name),
            database_path(row.id),
            units.cell(bytes(row)),
            changed(row).unwrap_or_else(|| "-".to_owned()),
            deleted(row).unwrap_or_default(),
        ]);
    }
    Ok(plain(&table))
}
