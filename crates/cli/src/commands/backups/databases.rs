//! `sqlrep databases` and `sqlrep status DB`: the databases in a Litestream configuration file, and
//! the state of their backups.

use super::arguments::{ConfigArguments, DatabasesArguments};
use super::key::KeyArgument;
use super::{block_on, discovery, machine, report_error, resolve};
use crate::exit::Exit;
use crate::output::readable::Units;
use crate::output::table::plain;
use crate::output::terminal::{self, escape_control};
use comfy_table::{Table, presets};
use serde_json::{Value, json};
use sqlrep_backup::{BackupError, Database, Monitor, Txid, list_files, redact_url};
use std::path::Path;

/// Lists the databases with their backup destinations.
pub(crate) fn run(arguments: &DatabasesArguments) -> Exit {
    let databases = match configured_databases(&arguments.config, None) {
        Ok(databases) => databases,
        Err(error) => return report_error(&error),
    };
    let rows = databases.iter().map(|database| {
        let replica = database.place.to_string();
        [
            ("path", json!(database.path.to_string_lossy())),
            ("replica", json!(replica)),
        ]
    });
    print_rows(&rows.collect::<Vec<_>>(), arguments.json)
}

/// Prints the backup status of `database`, or of all databases in the configuration file.
pub(crate) fn status(
    config: &ConfigArguments,
    key: &KeyArgument,
    database: Option<&Path>,
    as_json: bool,
) -> Exit {
    let mut databases = match configured_databases(config, database) {
        Ok(databases) => databases,
        Err(error) => return report_error(&error),
    };
    let rows = block_on(async {
        let key = key.read()?;
        for database in &mut databases {
            database.place = database.place.clone().with_key(key.as_ref());
        }
        let all = databases.iter().map(status_row);
        Ok(futures_util::future::join_all(all).await)
    });
    match rows {
        Ok(rows) => print_rows(&rows, as_json),
        Err(exit) => exit,
    }
}

/// Returns all databases in the configuration file, or just the one whose path is `only`.
fn configured_databases(
    config: &ConfigArguments,
    only: Option<&Path>,
) -> Result<Vec<Database>, BackupError> {
    let config = resolve::config(config)?.unwrap_or_default();
    let databases = match only {
        Some(path) => Vec::from_iter(config.find(path, &machine::variable)?),
        None => {
            let all = discovery::find_all(&config.entries)?.into_iter();
            let all = all.flat_map(|(_, databases)| databases);
            all.map(|entry| entry.database).collect()
        }
    };
    // A directory of databases may be empty.
    if databases.is_empty() && (only.is_some() || config.entries.is_empty()) {
        let which = only.map_or("any database".to_owned(), |only| {
            redact_url(&only.to_string_lossy())
        });
        let what = format!(
            "no configuration file lists {which}; specify a file with --config, or list the \
             databases of a cluster with sqlrep db list"
        );
        return Err(BackupError::Settings { what });
    }
    Ok(databases)
}

type Row<const COLUMNS: usize> = [(&'static str, Value); COLUMNS];

/// Returns the status row of a database. The status values are the same as Litestream's, and the
/// transaction ID is the newest one in the backup.
async fn status_row(database: &Database) -> Row<4> {
    let path = &database.path;
    let (state, newest) = match check_replica(database).await {
        _ if !path.exists() => ("no database".to_owned(), None),
        Ok(checked) => checked,
        Err(error) => (format!("error: {error}"), None),
    };
    [
        ("database", json!(path.to_string_lossy())),
        ("status", json!(state)),
        ("txid", json!(newest.map(|newest| newest.to_string()))),
        ("wal_size", json!(wal_bytes(path))),
    ]
}

/// Returns the size of a database's WAL, or 0 if there is none.
pub(super) fn wal_bytes(database: &Path) -> u64 {
    // SQLite keeps the WAL next to the target of a symbolic link.
    let Ok(target) = database.canonicalize() else {
        return 0;
    };
    let mut wal = target.into_os_string();
    wal.push("-wal");
    std::fs::metadata(wal).map_or(0, |wal| wal.len())
}

/// Returns the status of the backup and its newest transaction. The status is `ok` only if the
/// backup can be restored.
async fn check_replica(database: &Database) -> Result<(String, Option<Txid>), BackupError> {
    let store = database.place.open()?;
    let newest = list_files(&*store)
        .await?
        .iter()
        .map(|file| file.id.max)
        .max();
    let state = match Monitor::new(store).check(Txid(0)).await? {
        Some(damage) => format!("error: {damage}"),
        None if newest.is_none() => "not initialized".to_owned(),
        None => "ok".to_owned(),
    };
    Ok((state, newest))
}

fn print_rows<const COLUMNS: usize>(rows: &[Row<COLUMNS>], as_json: bool) -> Exit {
    if as_json {
        let objects = rows.iter().cloned().map(|row| {
            let object = row.map(|(name, value)| (name.to_owned(), value));
            Value::Object(object.into_iter().collect())
        });
        return terminal::print_result(Ok::<_, String>(format!(
            "{:#}\n",
            objects.collect::<Value>()
        )));
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if let Some(first) = rows.first() {
        table.set_header(first.iter().map(|(name, _)| *name));
    }
    for row in rows {
        table.add_row(row.iter().map(|(name, value)| match value {
            Value::Null => "-".to_owned(),
            Value::String(text) => escape_control(text),
            other => match other.as_u64() {
                Some(bytes) if *name == "wal_size" => Units::of_stdout().cell(bytes),
                _ => other.to_string(),
            },
        }));
    }
    terminal::print_result(Ok::<_, String>(plain(&table)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlrep_backup::{Destination, Levels};
    use std::fs;

    #[tokio::test]
    async fn a_backup_without_its_first_transaction_is_not_ok() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database {
            path: directory.path().join("app.db"),
            place: Destination::parse(directory.path().to_str().unwrap(), &|_| None).unwrap(),
            sync_interval: None,
            levels: Levels::default(),
        };
        fs::write(&database.path, []).unwrap();
        assert_eq!(status_row(&database).await[1].1, "not initialized");
        let level = directory.path().join("ltx/0");
        fs::create_dir_all(&level).unwrap();
        fs::write(level.join(format!("{0}-{0}.ltx", Txid(3))), []).unwrap();
        let status = status_row(&database).await[1].1.to_string();
        assert!(
            status.contains("error: ") && status.contains("missing"),
            "{status}"
        );
    }
}
