//! The backup of a cluster's settings and replicated users.
//!
//! `DESTINATION/configuration/CLUSTER/` has snapshots of a small SQLite file, whose TXID is a log
//! index. The newest one counts, so a late upload of a former leader has no effect. Each cluster
//! has its own path, so the configuration changes hands together with the default database.
//!
//! The file has the tables `settings (name, value)`, as `sqlrep settings` prints them, and
//! `users (name, record)`, as in the catalog.

use crate::databases::Pages;
use crate::databases::manifest_file::{PAGE_BYTES, download};
use crate::{BackupError, FileId, Level, Origin, Plan, Store, Txid, Writer};
use bytes::Bytes;
use rusqlite::{Connection, MAIN_DB};
use sqlrep_env::Clock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The format version, which is the file's `user_version`.
const VERSION: i64 = 1;

const SCHEMA: &str = "\
CREATE TABLE settings (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE users (name TEXT PRIMARY KEY, record BLOB NOT NULL) WITHOUT ROWID;";

/// The setting that a cluster has once all of its members run release 0.1.8 or later.
const RETENTION: &str = "backup_retention";

/// The settings that a cluster gets with that upgrade, and that a new cluster has from the start.
const SAFE_DEFAULTS: [&str; 3] = [
    "driver_drop_keeps_rows",
    "key_expiry_by_age",
    "writers_wait",
];

/// What a cluster replicates besides its databases.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The values of `sqlrep settings`.
    pub settings: BTreeMap<String, String>,
    /// The record of each user.
    pub users: BTreeMap<String, Bytes>,
}

impl Configuration {
    /// Removes an unset retention, with which release 0.1.7 couldn't restore the backup.
    #[must_use]
    pub fn without_unset_retention(mut self) -> Self {
        self.settings
            .retain(|name, value| name != RETENTION || !value.is_empty());
        self
    }

    /// Returns what a new cluster restores. If the backup is from before an upgrade to 0.1.8, the
    /// new cluster keeps its safe defaults, as the old one would have got them.
    #[must_use]
    pub fn upgraded(mut self) -> Self {
        if !self.settings.contains_key(RETENTION) {
            self.settings
                .retain(|name, _| !SAFE_DEFAULTS.contains(&name.as_str()));
        }
        self
    }

    fn encode(&self) -> rusqlite::Result<Arc<[u8]>> {
        let mut sqlite = Connection::open_in_memory()?;
        sqlite.execute_batch(&format!(
            "PRAGMA page_size = {PAGE_BYTES}; PRAGMA user_version = {VERSION}; BEGIN; {SCHEMA}"
        ))?;
        for setting in &self.settings {
            sqlite.execute("INSERT INTO settings VALUES (?, ?)", setting)?;
        }
        let mut insert = sqlite.prepare("INSERT INTO users VALUES (?, ?)")?;
        for (name, record) in &self.users {
            insert.execute((name, &**record))?;
        }
        drop(insert);
        sqlite.execute_batch("COMMIT")?;
        Ok(Arc::from(&*sqlite.serialize(MAIN_DB)?))
    }

    fn decode(image: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let mut sqlite = Connection::open_in_memory()?;
        sqlite.deserialize_read_exact(MAIN_DB, image, image.len(), true)?;
        let version: i64 = sqlite.pragma_query_value(None, "user_version", |row| row.get(0))?;
        if version != VERSION {
            return Err(format!(
                "it has format {version}, but this release reads format {VERSION}"
            )
            .into());
        }
        let mut settings = sqlite.prepare("SELECT name, value FROM settings")?;
        let settings = settings.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let mut users = sqlite.prepare("SELECT name, record FROM users")?;
        let users = users.query_map([], |row| {
            Ok((row.get(0)?, row.get::<_, Vec<u8>>(1)?.into()))
        })?;
        Ok(Self {
            settings: settings.collect::<Result<_, _>>()?,
            users: users.collect::<Result<_, _>>()?,
        })
    }
}

/// The files with the configuration of one cluster.
pub struct ConfigurationFiles(pub(crate) Arc<dyn Store>);

impl ConfigurationFiles {
    /// Returns `None` if `root` is an application's own store, which holds only one backup.
    #[must_use]
    pub fn of(root: &dyn Store, cluster: u64) -> Option<Self> {
        root.below(&format!("configuration/{cluster:016x}"))
            .map(Self)
    }

    /// Returns the log indexes of the files in ascending order.
    pub async fn list(&self) -> Result<Vec<u64>, BackupError> {
        Ok((self.0.list(Level::SNAPSHOTS).await?.iter())
            .map(|file| file.id.max.0)
            .collect())
    }

    /// Returns the newest configuration, if there is one.
    pub async fn read(&self, clock: &Arc<dyn Clock>) -> Result<Option<Configuration>, BackupError> {
        let mut newest = self.0.list(Level::SNAPSHOTS).await?.pop();
        while let Some(file) = newest {
            let plan = Plan {
                files: vec![file],
                txid: file.id.max,
            };
            let error = match download(&self.0, plan, clock.clone()).await {
                Ok(image) => {
                    return Configuration::decode(&image)
                        .map(Some)
                        .map_err(|it| self.invalid(&it));
                }
                Err(why) => why.error,
            };
            // A running cluster may have replaced the file.
            newest = self.0.list(Level::SNAPSHOTS).await?.pop();
            if newest.is_none_or(|newest| newest.id == file.id) {
                return Err(error);
            }
        }
        Ok(None)
    }

    /// Stores the configuration as of the log entry `index`, unless that entry has a file.
    pub async fn put(
        &self,
        index: u64,
        configuration: &Configuration,
        unix_ms: i64,
    ) -> Result<(), BackupError> {
        let image = configuration
            .encode()
            .map_err(|error| self.invalid(&error))?;
        let (mut writer, pages) = (
            Writer::after(self.0.clone(), None),
            Pages::changed(None, image),
        );
        match writer
            .put_whole(Txid(index), pages, unix_ms, Origin::default())
            .await
        {
            Err(BackupError::Taken { .. }) => Ok(()),
            result => result,
        }
    }

    /// Deletes the file of the log entry `index`.
    pub async fn delete(&self, index: u64) -> Result<(), BackupError> {
        self.0
            .delete(FileId {
                level: Level::SNAPSHOTS,
                min: Txid(1),
                max: Txid(index),
            })
            .await
    }

    fn invalid(&self, why: &dyn std::fmt::Display) -> BackupError {
        let what = format!("{}: invalid configuration: {why}", self.0.name());
        BackupError::Unknown { what }
    }
}

#[cfg(all(test, feature = "destinations"))]
mod tests {
    use super::*;
    use crate::store::DirectoryStore;
    use crate::{BackupKey, generate_age_key};

    #[test]
    fn only_a_backup_from_before_the_upgrade_gets_the_safe_defaults() {
        let restored = |retention: &str| {
            let settings = [
                (RETENTION, retention),
                ("foreign_keys", "false"),
                ("writers_wait", "false"),
            ];
            let saved = Configuration {
                settings: settings
                    .map(|(name, value)| (name.into(), value.into()))
                    .into(),
                users: BTreeMap::new(),
            };
            Vec::from_iter(
                saved
                    .without_unset_retention()
                    .upgraded()
                    .settings
                    .into_keys(),
            )
        };
        assert_eq!(restored(""), ["foreign_keys"]);
        assert_eq!(restored("1h"), [RETENTION, "foreign_keys", "writers_wait"]);
    }

    #[tokio::test]
    async fn the_newest_configuration_counts_and_needs_the_key() {
        let (directory, clock) = (tempfile::tempdir().unwrap(), sqlrep_env::Env::real().clock);
        let plain = Arc::new(DirectoryStore::new(directory.path().into()));
        let root = BackupKey::parse(&generate_age_key(), "")
            .unwrap()
            .wrap(plain.clone());
        let files = ConfigurationFiles::of(&*root, 0xab).unwrap();
        assert!(files.read(&clock).await.unwrap().is_none());
        let new = Configuration {
            settings: [("a".to_owned(), "1".to_owned())].into(),
            users: (0..1000)
                .map(|at| (at.to_string(), Bytes::from("record")))
                .collect(),
        };
        files.put(9, &new, 1).await.unwrap();
        files.put(9, &new, 2).await.unwrap();
        files.put(7, &Configuration::default(), 3).await.unwrap();
        assert!(files.read(&clock).await.unwrap() == Some(new));
        let path = "configuration/00000000000000ab/ltx/9/0000000000000001-0000000000000009.ltx";
        assert!(directory.path().join(path).exists());
        let without_key = ConfigurationFiles::of(&*plain, 0xab)
            .unwrap()
            .read(&clock)
            .await;
        assert!(matches!(without_key, Err(BackupError::Key { .. })));
    }

    #[test]
    fn a_newer_format_is_rejected() {
        let mut image = Configuration::default().encode().unwrap().to_vec();
        image[63] = 2;
        assert!(
            Configuration::decode(&image)
                .err()
                .unwrap()
                .to_string()
                .contains("format 2")
        );
    }
}
