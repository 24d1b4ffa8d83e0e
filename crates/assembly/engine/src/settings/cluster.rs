//! The cluster settings, their defaults, their validation and their stored form.
//!
//! They are stored as a JSON object with the keys in the order of the fields, because founding
//! members compare the bytes. A setting that the first release lacked is omitted while it has the
//! value that selects the behavior of that release.
//!
//! Three switches are *safe defaults*: a cluster that lacks their keys gets them after its upgrade.
//! They are therefore also stored if they are off, which records the operator's choice.

use super::initial_data::{Phase, Record};
use super::retention::Retention;
use super::singleton::Instance;
use super::switches::{
    DRIVER_FOREIGN_KEYS, DROP_KEEPS_ROWS, KEY_EXPIRY, WRITERS_WAIT, switch_rules,
};
use crate::NodeError;
use serde::{Deserialize, Serialize};
use sqlrep_core::KeyLimits;
use sqlrep_host::duties::transaction_pages_default;
use sqlrep_service::ConnectionDefaults;
use sqlrep_sql::{Rules, SqlSettings};
use std::collections::BTreeMap;
use std::ops::Not;

pub const DEFAULT_ALIASES: &str = "default_aliases";

/// The settings that are equal on all nodes of a cluster. The default is that of a cluster that the
/// first release has formed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "the switches are independent"
)]
pub struct ClusterSettings {
    /// The database page size in bytes: a power of two from 512 to 65536. Larger pages suit larger
    /// rows.
    pub page_bytes: u32,
    /// Maximum size in bytes of a request's SQL text and parameters. A 64 MB blob takes 128 MB as a
    /// hexadecimal literal. Raising the limit increases memory use on every node accordingly.
    pub request_bytes_max: u64,
    /// Minimum number of log entries for which an idempotency key is kept. A higher value lets
    /// clients retry later. The setting `key_expiry_by_age` overrides it if the keys don't fit.
    #[serde(default = "key_retention_entries")]
    pub key_retention_entries: u64,
    /// Size budget in bytes for idempotency keys and their replies. Keys are kept beyond the
    /// retention period as long as they fit in the budget. If the keys within the retention period
    /// reach four times this size, new keys are temporarily rejected.
    #[serde(default = "key_table_bytes")]
    pub key_table_bytes: u64,
    /// The settings and limits for SQL execution.
    #[serde(flatten)]
    pub sql: SqlSettings,
    /// Memory limit in bytes for SQLite during one write. 0 selects the smallest budget among the
    /// members.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub write_memory_bytes_max: u64,
    /// Whether a connection's transaction that starts with a write waits for the cluster's writer,
    /// instead of running optimistically.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writers_wait: Option<bool>,
    /// Whether Hrana connections enforce foreign keys by default, even if `foreign_keys` is off.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub driver_foreign_keys: bool,
    /// Whether DROP TABLE on a Hrana connection runs without foreign key enforcement by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub driver_drop_keeps_rows: Option<bool>,
    /// Whether the leader expires old idempotency keys from a table that is nearly full.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_expiry_by_age: Option<bool>,
    /// Whether a transaction releases the writer as soon as its commit is proposed.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) pipelined_transactions: bool,
    /// Whether the cluster captures the changes of every transaction for the change feed.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub change_feed: bool,
    /// The number of voters that the leader maintains. With 0, only operators change roles.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub voters: u8,
    /// Whether the cluster may have named databases. It can't be turned off.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub databases: bool,
    /// The names under which dqlite's clients reach the default database, separated by commas.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub default_aliases: String,
    /// The retention of the continuous backup. Nothing expires until the members have chosen it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_retention: Option<Retention>,
    /// The set-up of the applications' services, which `sqlrep init` gives to further machines.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub services: String,
    /// The progress of loading the initial data. Users can neither see nor change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_data: Option<Record>,
    /// The instance of each singleton, by name. Users can't change it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub singletons: BTreeMap<String, Instance>,
    /// The generations that the leadership doesn't follow, because an operator has transferred it
    /// elsewhere. [`Instance`] is also part of a message, so it can't gain a field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overruled: Vec<u64>,
    /// Whether the log may contain replicated users. It is set before the first one, and stays.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub has_users: bool,
}

/// Returns the default, which also applies to clusters formed before idempotency keys existed.
fn key_retention_entries() -> u64 {
    KeyLimits::default().retention_entries
}

fn key_table_bytes() -> u64 {
    KeyLimits::default().table_bytes
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            page_bytes: 4096,
            request_bytes_max: 128 << 20,
            key_retention_entries: key_retention_entries(),
            key_table_bytes: key_table_bytes(),
            sql: SqlSettings::default(),
            write_memory_bytes_max: 0,
            writers_wait: None,
            driver_foreign_keys: false,
            driver_drop_keeps_rows: None,
            key_expiry_by_age: None,
            pipelined_transactions: false,
            change_feed: false,
            voters: 0,
            databases: false,
            default_aliases: String::new(),
            backup_retention: None,
            services: String::new(),
            initial_data: None,
            singletons: BTreeMap::new(),
            overruled: Vec::new(),
            has_users: false,
        }
    }
}

impl ClusterSettings {
    /// Returns the defaults for a cluster that is formed by nodes that are limited to `rules`.
    pub fn for_new_cluster(rules: Rules) -> Self {
        let is_supported = |name| rules >= switch_rules(name);
        let settings = Self {
            writers_wait: is_supported(WRITERS_WAIT).then_some(true),
            driver_foreign_keys: is_supported(DRIVER_FOREIGN_KEYS),
            driver_drop_keeps_rows: is_supported(DROP_KEEPS_ROWS).then_some(true),
            key_expiry_by_age: is_supported(KEY_EXPIRY).then_some(true),
            ..Self::default()
        };
        settings.with_default_page_limit(rules)
    }

    /// Sets a new cluster's `transaction_pages_max` for its page size.
    pub fn with_default_page_limit(mut self, rules: Rules) -> Self {
        self.sql.transaction_pages_max = if rules >= Rules::V9 {
            transaction_pages_default(self.page_bytes)
        } else {
            SqlSettings::default().transaction_pages_max
        };
        self
    }

    /// Returns a copy in which the safe defaults are on, unless an operator has turned them off.
    /// Foreign keys aren't among them, because dormant cascades would begin to delete rows.
    pub fn with_safe_defaults(&self) -> Self {
        Self {
            writers_wait: self.writers_wait.or(Some(true)),
            driver_drop_keeps_rows: self.driver_drop_keeps_rows.or(Some(true)),
            key_expiry_by_age: self.key_expiry_by_age.or(Some(true)),
            ..self.clone()
        }
    }

    pub fn writers_wait(&self) -> bool {
        self.writers_wait == Some(true)
    }

    pub(crate) fn drop_keeps_rows(&self) -> bool {
        self.driver_drop_keeps_rows == Some(true)
    }

    pub fn expires_keys_by_age(&self) -> bool {
        self.key_expiry_by_age == Some(true)
    }

    /// Returns whether clients are waiting for the initial data.
    pub fn is_loading(&self) -> bool {
        (self.initial_data.as_ref()).is_some_and(|record| record.phase == Phase::Pending)
    }

    /// Returns whether a restored cluster has settings or users that its backup lacks.
    pub fn is_reconfigured(&self) -> bool {
        (self.initial_data.as_ref()).is_some_and(|record| record.is_reconfigured)
    }

    /// Records a change of a setting or a user, unless it is part of the restore.
    pub fn mark_reconfigured(&mut self) {
        if let Some(record) = self
            .initial_data
            .as_mut()
            .filter(|it| it.phase == Phase::Loaded)
        {
            record.is_reconfigured = record.candidates.iter().any(|it| it.origin.is_some());
        }
    }

    /// Returns whether `generation` belongs to the current instance of a singleton.
    pub fn has_generation(&self, generation: u64) -> bool {
        (self.singletons.values()).any(|instance| instance.generation == generation)
    }

    /// Returns the names under which dqlite's clients reach the default database.
    pub fn aliases(&self) -> impl Iterator<Item = &str> {
        let names = self.default_aliases.split(',').map(str::trim);
        names.filter(|name| !name.is_empty())
    }

    /// Fails if a named database has the name of an alias.
    pub fn check_aliases_against(&self, exists: impl Fn(&str) -> bool) -> Result<(), String> {
        match self.aliases().find(|name| exists(name)) {
            Some(name) => Err(format!(
                "invalid {DEFAULT_ALIASES}: another database has the name {name:?}"
            )),
            None => Ok(()),
        }
    }

    /// Returns the initial behavior of a driver's connection.
    pub fn connection_defaults(&self) -> ConnectionDefaults {
        let foreign_keys = self.driver_foreign_keys || self.sql.foreign_keys;
        let mut defaults = ConnectionDefaults::new(self.writers_wait(), foreign_keys);
        defaults.drop_keeps_rows = self.drop_keeps_rows();
        defaults
    }

    /// Returns the retention limits for idempotency keys.
    #[must_use]
    pub fn keys(&self) -> KeyLimits {
        KeyLimits {
            retention_entries: self.key_retention_entries,
            table_bytes: self.key_table_bytes,
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers, booleans and strings serialize to JSON")
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, NodeError> {
        let settings: Self = serde_json::from_slice(bytes)
            .map_err(|error| NodeError::rejected(format!("invalid cluster settings: {error}")))?;
        settings.check()?;
        Ok(settings)
    }

    pub(super) fn check(&self) -> Result<(), NodeError> {
        if sqlrep_store::PageSize::new(self.page_bytes).is_none() {
            let what = format!(
                "invalid page_bytes {}: expected a power of two from 512 to 65536",
                self.page_bytes
            );
            return Err(NodeError::rejected(what));
        }
        let bytes = self.request_bytes_max;
        if !(1024..=256 << 20).contains(&bytes) {
            let what = format!(
                "invalid request_bytes_max {bytes}: expected a value from 1024 to 268435456"
            );
            return Err(NodeError::rejected(what));
        }
        let bytes = self.key_table_bytes;
        if !(64 << 10..=256 << 20).contains(&bytes) {
            let what = format!(
                "invalid key_table_bytes {bytes}: expected a value from 65536 to 268435456"
            );
            return Err(NodeError::rejected(what));
        }
        self.sql
            .check()
            .map_err(|error| NodeError::rejected(error.to_string()))
    }
}
