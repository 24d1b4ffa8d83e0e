//! The cluster settings as they are stored and replicated: [`ClusterSettings`], plus the settings
//! that were added after that struct was released.
//!
//! Applications build `ClusterSettings` as a struct literal, so it can't gain fields. An added
//! setting is omitted from the JSON if it is zero or false. That value selects the behavior of
//! earlier releases, which ignore the setting, so it is also the value in an upgraded cluster.

use super::cluster::{ClusterSettings, Difference, differences, unknown_setting};
use super::initial_data::{Phase, Record};
use super::retention::{BACKUP_RETENTION, Retention};
use super::singleton::Instance;
use crate::NodeError;
use serde::{Deserialize, Serialize};
use sqlrep_replica::SQL_MEMORY_BYTES_MIN;
use sqlrep_service::ConnectionDefaults;
use sqlrep_sql::Rules;
use std::collections::BTreeMap;
use std::ops::{Deref, Not};

const WRITE_MEMORY: &str = "write_memory_bytes_max";
const FOREIGN_KEYS: &str = "foreign_keys";
const WRITERS_WAIT: &str = "writers_wait";
const DRIVER_FOREIGN_KEYS: &str = "driver_foreign_keys";
const DROP_KEEPS_ROWS: &str = "driver_drop_keeps_rows";
pub(crate) const KEY_EXPIRY: &str = "key_expiry_by_age";
const PIPELINED: &str = "pipelined_transactions";
const CHANGE_FEED: &str = "change_feed";
pub(crate) const LOCAL_TIME: &str = "local_time";
const VOTERS: &str = "voters";
pub(crate) const DATABASES: &str = "databases";
pub(crate) const DEFAULT_ALIASES: &str = "default_aliases";

/// Maximum length of the list of aliases.
const ALIASES_BYTES_MAX: usize = 4096;

/// Settings by name, in the form that `/status` shows.
pub(crate) type Values = BTreeMap<String, String>;

/// The changeable settings that select a behavior, as opposed to a limit.
pub(crate) const SWITCHES: [&str; 10] = [
    FOREIGN_KEYS,
    WRITERS_WAIT,
    DRIVER_FOREIGN_KEYS,
    PIPELINED,
    CHANGE_FEED,
    VOTERS,
    DATABASES,
    DROP_KEEPS_ROWS,
    KEY_EXPIRY,
    LOCAL_TIME,
];

/// Returns the rules that every member must support before `name`, which is one of the
/// [`SWITCHES`], can change.
pub(crate) fn switch_rules(name: &str) -> Rules {
    match name {
        CHANGE_FEED => Rules::V7,
        VOTERS | DATABASES => Rules::V8,
        DROP_KEEPS_ROWS => Rules::V9,
        KEY_EXPIRY => Rules::V10,
        // Earlier releases stop if the zone differs from the one that they were started with.
        LOCAL_TIME => Rules::V11,
        _ => Rules::V6,
    }
}

/// All cluster settings. The default is that of a cluster formed by the previous release.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "the switches are independent"
)]
pub(crate) struct StoredSettings {
    #[serde(flatten)]
    base: ClusterSettings,
    /// Memory limit in bytes for SQLite during one write. 0 selects the smallest budget among the
    /// members.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) write_memory_bytes_max: u64,
    /// Whether a connection's transaction that starts with a write waits for the cluster's writer,
    /// instead of running optimistically.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) writers_wait: bool,
    /// Whether Hrana connections enforce foreign keys by default, even if `foreign_keys` is off.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) driver_foreign_keys: bool,
    /// Whether DROP TABLE on a Hrana connection runs without foreign key enforcement by default.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) driver_drop_keeps_rows: bool,
    /// Whether the leader expires old idempotency keys from a table that is nearly full.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) key_expiry_by_age: bool,
    /// Whether a transaction releases the writer as soon as its commit is proposed.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) pipelined_transactions: bool,
    /// Whether the cluster captures the changes of every transaction for the change feed.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) change_feed: bool,
    /// The number of voters that the leader maintains. With 0, only operators change roles.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) voters: u8,
    /// Whether the cluster may have named databases. It can't be turned off.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) databases: bool,
    /// The names under which dqlite's clients reach the default database, separated by commas.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) default_aliases: String,
    /// The retention of the continuous backup. Nothing expires until the members have chosen it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backup_retention: Option<Retention>,
    /// The progress of loading the initial data. Users can neither see nor change it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) initial_data: Option<Record>,
    /// The instance of each singleton, by name. Users can't change it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) singletons: BTreeMap<String, Instance>,
    /// The generations that the leadership doesn't follow, because an operator has transferred it
    /// elsewhere. [`Instance`] is also part of a message, so it can't gain a field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) overruled: Vec<u64>,
    /// Whether the log may contain replicated users. It is set before the first one, and stays.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) has_users: bool,
}

fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Deref for StoredSettings {
    type Target = ClusterSettings;

    fn deref(&self) -> &ClusterSettings {
        &self.base
    }
}

impl StoredSettings {
    /// Returns whether clients are waiting for the initial data.
    pub(crate) fn is_loading(&self) -> bool {
        (self.initial_data.as_ref()).is_some_and(|record| record.phase == Phase::Pending)
    }

    /// Returns whether a restored cluster has settings or users that its backup lacks.
    pub(crate) fn is_reconfigured(&self) -> bool {
        (self.initial_data.as_ref()).is_some_and(|record| record.is_reconfigured)
    }

    /// Records a change of a setting or a user, unless it is part of the restore.
    pub(crate) fn mark_reconfigured(&mut self) {
        if let Some(record) = self
            .initial_data
            .as_mut()
            .filter(|it| it.phase == Phase::Loaded)
        {
            record.is_reconfigured = record.candidates.iter().any(|it| it.origin.is_some());
        }
    }

    /// Returns whether `generation` belongs to the current instance of a singleton.
    pub(crate) fn has_generation(&self, generation: u64) -> bool {
        (self.singletons.values()).any(|instance| instance.generation == generation)
    }

    /// Returns the names under which dqlite's clients reach the default database.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = &str> {
        let names = self.default_aliases.split(',').map(str::trim);
        names.filter(|name| !name.is_empty())
    }

    /// Fails if a named database has the name of an alias.
    pub(crate) fn check_aliases_against(
        &self,
        exists: impl Fn(&str) -> bool,
    ) -> Result<(), String> {
        match self.aliases().find(|name| exists(name)) {
            Some(name) => Err(format!(
                "invalid {DEFAULT_ALIASES}: another database has the name {name:?}"
            )),
            None => Ok(()),
        }
    }

    /// Returns the defaults for a cluster that is formed by nodes that are limited to `rules`.
    pub(crate) fn for_new_cluster(rules: Rules) -> Self {
        Self {
            writers_wait: rules >= switch_rules(WRITERS_WAIT),
            driver_foreign_keys: rules >= switch_rules(DRIVER_FOREIGN_KEYS),
            driver_drop_keeps_rows: rules >= switch_rules(DROP_KEEPS_ROWS),
            key_expiry_by_age: rules >= switch_rules(KEY_EXPIRY),
            ..Self::default()
        }
        .with_default_page_limit(rules)
    }

    /// Sets a new cluster's `transaction_pages_max`: 2 GiB with the default page size. Larger pages
    /// get the same size, which fits in the spill file, unless earlier releases allowed more.
    pub(crate) fn with_default_page_limit(mut self, rules: Rules) -> Self {
        let earlier = ClusterSettings::default().sql.transaction_pages_max;
        self.base.sql.transaction_pages_max = match rules >= Rules::V9 {
            true => earlier.max((2 << 30) / self.page_bytes.max(4096)),
            false => earlier,
        };
        self
    }

    /// Returns the initial behavior of a driver's connection.
    pub(crate) fn connection_defaults(&self) -> ConnectionDefaults {
        let foreign_keys = self.driver_foreign_keys || self.sql.foreign_keys;
        let mut defaults = ConnectionDefaults::new(self.writers_wait, foreign_keys);
        defaults.drop_keeps_rows = self.driver_drop_keeps_rows;
        defaults
    }

    /// Returns the name of a setting that is on, and that a release with `rules` would ignore.
    pub(crate) fn unsupported_switch(&self, rules: Rules) -> Option<&'static str> {
        let mut switches = self.added_switches().into_iter();
        switches.find_map(|(name, on)| (on && rules < switch_rules(name)).then_some(name))
    }

    fn added_switches(&self) -> [(&'static str, bool); 8] {
        [
            (WRITERS_WAIT, self.writers_wait),
            (DRIVER_FOREIGN_KEYS, self.driver_foreign_keys),
            (PIPELINED, self.pipelined_transactions),
            (CHANGE_FEED, self.change_feed),
            (VOTERS, self.voters > 0),
            (DATABASES, self.databases),
            (DROP_KEEPS_ROWS, self.driver_drop_keeps_rows),
            (KEY_EXPIRY, self.key_expiry_by_age),
        ]
    }

    pub(crate) fn describe(&self) -> BTreeMap<String, String> {
        let mut all = self.base.describe();
        let value = self.write_memory_bytes_max.to_string();
        all.insert(WRITE_MEMORY.to_owned(), value);
        let switches = self.added_switches();
        all.extend(switches.map(|(name, on)| (name.to_owned(), on.to_string())));
        all.insert(VOTERS.to_owned(), self.voters.to_string());
        all.insert(DEFAULT_ALIASES.to_owned(), self.default_aliases.clone());
        let retention = self.backup_retention.map(|it| it.to_string());
        all.insert(BACKUP_RETENTION.to_owned(), retention.unwrap_or_default());
        all
    }

    /// Returns a copy with the named settings replaced.
    pub(crate) fn with(&self, values: &BTreeMap<String, String>) -> Result<Self, NodeError> {
        let known = self.describe();
        if let Some(name) = values.keys().find(|name| !known.contains_key(*name)) {
            return Err(unknown_setting(name, known.keys()));
        }
        let mut values = values.clone();
        let mut switch = |name, current| match values.remove(name) {
            Some(text) => parse_switch(name, &text),
            None => Ok(current),
        };
        let writers_wait = switch(WRITERS_WAIT, self.writers_wait)?;
        let driver_foreign_keys = switch(DRIVER_FOREIGN_KEYS, self.driver_foreign_keys)?;
        let driver_drop_keeps_rows = switch(DROP_KEEPS_ROWS, self.driver_drop_keeps_rows)?;
        let key_expiry_by_age = switch(KEY_EXPIRY, self.key_expiry_by_age)?;
        let pipelined_transactions = switch(PIPELINED, self.pipelined_transactions)?;
        let change_feed = switch(CHANGE_FEED, self.change_feed)?;
        let databases = switch(DATABASES, self.databases)?;
        if self.databases && !databases {
            return Err(NodeError::refused(format!(
                "{DATABASES} can't be turned off"
            )));
        }
        let write_memory_bytes_max = match values.remove(WRITE_MEMORY) {
            Some(text) => parse_write_memory(&text)?,
            None => self.write_memory_bytes_max,
        };
        let backup_retention = match values.remove(BACKUP_RETENTION) {
            // The output of `describe` is valid input.
            Some(text) if text.is_empty() && self.backup_retention.is_none() => None,
            Some(text) => Some(text.parse()?),
            None => self.backup_retention,
        };
        let (voters, aliases) = (values.remove(VOTERS), values.remove(DEFAULT_ALIASES));
        Ok(Self {
            voters: voters.map_or(Ok(self.voters), |text| parse_voters(&text))?,
            base: self.base.with(&values)?,
            write_memory_bytes_max,
            writers_wait,
            driver_foreign_keys,
            driver_drop_keeps_rows,
            key_expiry_by_age,
            pipelined_transactions,
            change_feed,
            databases,
            default_aliases: aliases.map_or(Ok(self.default_aliases.clone()), check_aliases)?,
            backup_retention,
            initial_data: self.initial_data.clone(),
            singletons: self.singletons.clone(),
            overruled: self.overruled.clone(),
            has_users: self.has_users,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers, booleans and strings serialize to JSON")
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, NodeError> {
        let settings: Self = serde_json::from_slice(bytes)
            .map_err(|error| NodeError::refused(format!("invalid cluster settings: {error}")))?;
        settings.base.check()?;
        Ok(settings)
    }

    /// Returns the settings whose values differ from the cluster's `current` settings.
    pub(crate) fn differences(&self, current: &Self) -> Vec<Difference> {
        differences(self.describe(), &current.describe())
    }

    /// Describes how the encoded settings of `owner` differ from these settings, if they do.
    pub(crate) fn disagreement(&self, owner: &str, theirs: &[u8]) -> Option<String> {
        let differences = match Self::decode(theirs) {
            Ok(theirs) => self.differences(&theirs),
            Err(error) => {
                return Some(format!(
                    "failed to decode the settings of {owner}, which may run a newer release: \
                     {error}"
                ));
            }
        };
        // If several settings differ, prefer to report an immutable one.
        let fixed = differences.iter().find(|one| one.is_fixed());
        let first = fixed.or(differences.first())?;
        let reason = match fixed {
            Some(_) => "it is fixed when a cluster is formed",
            None => "the nodes that form a cluster must have equal settings",
        };
        Some(format!(
            "the cluster setting {} of {owner} is {}, but this node uses {}; {reason}, so start \
             this node with the same value",
            first.name, first.stands, first.asked
        ))
    }
}

fn parse_switch(name: &str, text: &str) -> Result<bool, NodeError> {
    text.parse()
        .map_err(|_| NodeError::refused(format!("invalid {name} {text:?}: expected true or false")))
}

fn check_aliases(text: String) -> Result<String, NodeError> {
    match text.len() <= ALIASES_BYTES_MAX && !text.contains(char::is_control) {
        true => Ok(text),
        false => Err(NodeError::refused(format!(
            "invalid {DEFAULT_ALIASES}: expected names separated by commas, with at most \
             {ALIASES_BYTES_MAX} bytes and no control characters"
        ))),
    }
}

fn parse_voters(text: &str) -> Result<u8, NodeError> {
    match text.parse() {
        Ok(voters @ (0 | 3 | 5 | 7 | 9)) => Ok(voters),
        _ => Err(NodeError::refused(format!(
            "invalid {VOTERS} {text:?}: expected 3, 5, 7 or 9, or 0 to assign the votes by hand"
        ))),
    }
}

fn parse_write_memory(text: &str) -> Result<u64, NodeError> {
    match text.parse() {
        Ok(bytes @ (0 | SQL_MEMORY_BYTES_MIN..)) => Ok(bytes),
        _ => Err(NodeError::refused(format!(
            "invalid {WRITE_MEMORY} {text:?}: expected at least {SQL_MEMORY_BYTES_MIN} bytes, or 0 \
             to derive it from the members' --memory"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_write_memory(text: &str) -> Result<StoredSettings, NodeError> {
        StoredSettings::default().with(&[(WRITE_MEMORY.to_owned(), text.to_owned())].into())
    }

    #[test]
    fn the_added_setting_is_compatible_with_earlier_releases() {
        let (earlier, default) = (ClusterSettings::default(), StoredSettings::default());
        assert_eq!(default.encode(), earlier.encode());
        assert_eq!(StoredSettings::decode(&earlier.encode()).unwrap(), default);
        let changed = with_write_memory("67108864").unwrap();
        assert_eq!(changed.describe()[WRITE_MEMORY], "67108864");
        assert_eq!(StoredSettings::decode(&changed.encode()).unwrap(), changed);
        assert_eq!(ClusterSettings::decode(&changed.encode()).unwrap(), earlier);
        assert_eq!(changed.with(&BTreeMap::new()).unwrap(), changed);
        let message = changed.disagreement("the cluster", &earlier.encode());
        assert!(message.unwrap().contains(WRITE_MEMORY));
    }

    #[test]
    fn only_a_new_cluster_has_the_new_connection_defaults() {
        let defaults = |settings: &StoredSettings| {
            let defaults = settings.connection_defaults();
            (defaults.writers_wait, defaults.foreign_keys)
        };
        let upgraded = StoredSettings::decode(&ClusterSettings::default().encode()).unwrap();
        assert_eq!(defaults(&upgraded), (false, false));
        assert_eq!(StoredSettings::for_new_cluster(Rules::V5), upgraded);
        let new = StoredSettings::for_new_cluster(Rules::default());
        assert_eq!(defaults(&new), (true, true));
        let previous = StoredSettings::for_new_cluster(Rules::V8);
        let keeps = [&new, &previous].map(|one| one.connection_defaults().drop_keeps_rows);
        assert_eq!(keeps, [true, false]);
        assert!(!new.pipelined_transactions && !new.change_feed && !new.sql.foreign_keys);
        let enforced = upgraded.with(&[(FOREIGN_KEYS.to_owned(), "true".to_owned())].into());
        assert_eq!(defaults(&enforced.unwrap()), (false, true));
        // Founding members compare the bytes, so these nodes can form a cluster together.
        let off = |name| match name {
            VOTERS => "0",
            LOCAL_TIME => "UTC",
            _ => "false",
        };
        let off = SWITCHES.map(|name| (name.to_owned(), off(name).to_owned()));
        let new = new.with_default_page_limit(Rules::V5);
        assert_eq!(new.with(&off.into()).unwrap().encode(), upgraded.encode());
    }

    #[test]
    fn each_switch_is_changed_by_name_and_round_trips() {
        let default = StoredSettings::default();
        for name in SWITCHES {
            let with = |text: &str| default.with(&[(name.to_owned(), text.to_owned())].into());
            let on = with(match name {
                VOTERS => "3",
                LOCAL_TIME => "JST-9",
                _ => "true",
            })
            .unwrap();
            assert_eq!(StoredSettings::decode(&on.encode()).unwrap(), on);
            let differences = on.differences(&default);
            assert_eq!(differences.len(), 1);
            assert_eq!(differences[0].name, name);
            assert!(with("yes").unwrap_err().to_string().contains(name));
        }
        let unknown = default.with(&[("writer_wait".to_owned(), "true".to_owned())].into());
        assert!(unknown.unwrap_err().to_string().contains(WRITERS_WAIT));
    }

    #[test]
    fn a_singleton_has_a_stable_record_that_a_change_of_a_setting_keeps() {
        let record = r#","singletons":{"a":{"generation":1,"holder":2,"node":"3","lease_ms":4}}}"#;
        let mut bytes = StoredSettings::default().encode();
        bytes.pop();
        bytes.extend(record.bytes());
        let settings = StoredSettings::decode(&bytes).unwrap();
        assert!(settings.has_generation(1) && !settings.has_generation(2));
        assert_eq!(settings.with(&Values::new()).unwrap().encode(), bytes);
        bytes.pop();
        bytes.extend(br#","overruled":[1]}"#);
        let settings = StoredSettings::decode(&bytes).unwrap();
        assert_eq!(settings.overruled, [1]);
        assert_eq!(settings.with(&Values::new()).unwrap().encode(), bytes);
    }

    #[test]
    fn the_backup_retention_is_stored_in_milliseconds_and_cannot_be_unset() {
        let values = |text: &str| Values::from([(BACKUP_RETENTION.to_owned(), text.to_owned())]);
        let settings = StoredSettings::default().with(&values("1m30s")).unwrap();
        assert!(
            settings
                .encode()
                .ends_with(br#","backup_retention":90000}"#)
        );
        assert_eq!(
            StoredSettings::decode(&settings.encode()).unwrap(),
            settings
        );
        assert_eq!(settings.describe()[BACKUP_RETENTION], "90s");
        assert!(settings.with(&values("")).is_err());
    }

    #[test]
    fn an_invalid_write_memory_is_rejected_by_name() {
        for text in ["1", "8388607", "-1", "64MiB", ""] {
            let error = with_write_memory(text).unwrap_err().to_string();
            assert!(error.contains(WRITE_MEMORY), "{error}");
        }
        assert_eq!(with_write_memory("0").unwrap(), StoredSettings::default());
    }
}
