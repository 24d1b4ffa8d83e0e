//! The public cluster settings, their defaults and their validation.

use crate::NodeError;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sqlrep_core::KeyLimits;
use sqlrep_service::messages::SETTINGS_LIST;
use sqlrep_sql::SqlSettings;
use std::collections::BTreeMap;

/// The settings that are equal on all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
}

/// Returns the default, which also applies to clusters formed before idempotency keys existed.
fn key_retention_entries() -> u64 {
    KeyLimits::default().retention_entries
}

fn key_table_bytes() -> u64 {
    KeyLimits::default().table_bytes
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self {
            page_bytes: 4096,
            request_bytes_max: 128 << 20,
            key_retention_entries: key_retention_entries(),
            key_table_bytes: key_table_bytes(),
            sql: SqlSettings::default(),
        }
    }
}

/// The settings that are immutable once a cluster is formed. All others can be changed.
const FIXED: [&str; 4] = [
    "key_retention_entries",
    "key_table_bytes",
    "page_bytes",
    "recursive_triggers",
];

/// A setting whose requested value differs from the cluster's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The name of the setting.
    pub name: String,
    /// The requested value.
    pub asked: String,
    /// The cluster's current value.
    pub stands: String,
}

impl Difference {
    /// Returns whether the setting is immutable once a cluster is formed.
    #[must_use]
    pub fn is_fixed(&self) -> bool {
        FIXED.contains(&self.name.as_str())
    }
}

impl ClusterSettings {
    fn object(&self) -> Map<String, Value> {
        let Ok(Value::Object(mut object)) = serde_json::to_value(self) else {
            unreachable!("a struct of numbers, booleans and strings serializes to a JSON object")
        };
        // Serialization omits `local_time` if it has its default value.
        object
            .entry("local_time")
            .or_insert_with(|| self.sql.local_time.to_string().into());
        object
    }

    /// Returns all settings as names and displayable values.
    #[must_use]
    pub fn describe(&self) -> BTreeMap<String, String> {
        let display = |(name, value): (String, Value)| match value {
            Value::String(text) => (name, text),
            value => (name, value.to_string()),
        };
        self.object().into_iter().map(display).collect()
    }

    /// Returns a copy with the named settings replaced.
    ///
    /// # Errors
    ///
    /// Fails if a name is unknown or a value is invalid.
    pub fn with(&self, values: &BTreeMap<String, String>) -> Result<Self, NodeError> {
        let mut object = self.object();
        for (name, text) in values {
            if !object.contains_key(name) {
                return Err(unknown_setting(name, object.keys()));
            }
            let value: Value = match object.get(name) {
                Some(Value::String(_)) => text.clone().into(),
                _ => serde_json::from_str(text).map_err(|_| {
                    NodeError::refused(format!(
                        "invalid {name} {text:?}: expected a number, true or false"
                    ))
                })?,
            };
            object.insert(name.clone(), value);
        }
        let settings = Self::from_object(object)?;
        settings.check()?;
        Ok(settings)
    }

    fn from_object(object: Map<String, Value>) -> Result<Self, NodeError> {
        serde_json::from_value(Value::Object(object))
            .map_err(|error| NodeError::refused(format!("invalid cluster settings: {error}")))
    }

    pub(crate) fn check(&self) -> Result<(), NodeError> {
        if sqlrep_store::PageSize::new(self.page_bytes).is_none() {
            let what = format!(
                "invalid page_bytes {}: expected a power of two from 512 to 65536",
                self.page_bytes
            );
            return Err(NodeError::refused(what));
        }
        let bytes = self.request_bytes_max;
        if !(1024..=256 << 20).contains(&bytes) {
            let what = format!(
                "invalid request_bytes_max {bytes}: expected a value from 1024 to 268435456"
            );
            return Err(NodeError::refused(what));
        }
        let bytes = self.key_table_bytes;
        if !(64 << 10..=256 << 20).contains(&bytes) {
            let what = format!(
                "invalid key_table_bytes {bytes}: expected a value from 65536 to 268435456"
            );
            return Err(NodeError::refused(what));
        }
        self.sql
            .check()
            .map_err(|error| NodeError::refused(error.to_string()))
    }

    /// Returns the retention limits for idempotency keys.
    #[must_use]
    pub fn keys(&self) -> KeyLimits {
        KeyLimits {
            retention_entries: self.key_retention_entries,
            table_bytes: self.key_table_bytes,
        }
    }

    /// Encodes the settings as JSON.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers, booleans and strings serialize to JSON")
    }

    /// Decodes settings from JSON.
    ///
    /// # Errors
    ///
    /// Fails if the input does not contain valid settings for this release.
    pub fn decode(bytes: &[u8]) -> Result<Self, NodeError> {
        let settings: Self = serde_json::from_slice(bytes)
            .map_err(|error| NodeError::refused(format!("invalid cluster settings: {error}")))?;
        settings.check()?;
        Ok(settings)
    }

    /// Returns whether a node with these settings is compatible with `others`, meaning that they
    /// differ only in settings that can be changed.
    pub(crate) fn allows(&self, others: &Self) -> bool {
        !self.differences(others).iter().any(Difference::is_fixed)
    }

    /// Returns the settings that differ from the cluster's `current` settings.
    #[must_use]
    pub fn differences(&self, current: &Self) -> Vec<Difference> {
        differences(self.describe(), &current.describe())
    }
}

/// Returns the error for a `name` that is not among the `known` settings.
pub(crate) fn unknown_setting<'a>(
    name: &str,
    known: impl Iterator<Item = &'a String>,
) -> NodeError {
    let known = Vec::from_iter(known.map(String::as_str));
    let meant = name
        .trim_start_matches('-')
        .replace('-', "_")
        .to_lowercase();
    let advice = match known.contains(&&*meant) {
        true => format!("write it as {meant}"),
        false => format!("{SETTINGS_LIST} {}", known.join(", ")),
    };
    NodeError::refused(format!("unknown cluster setting {name}; {advice}"))
}

/// Compares two sets of settings by name.
pub(crate) fn differences(
    asked: BTreeMap<String, String>,
    current: &BTreeMap<String, String>,
) -> Vec<Difference> {
    let differs = |(name, asked): (String, String)| {
        let stands = current.get(&name).cloned().unwrap_or_default();
        (asked != stands).then_some(Difference {
            name,
            asked,
            stands,
        })
    };
    asked.into_iter().filter_map(differs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::StoredSettings;
    use proptest::prelude::*;

    fn values(name: &str, value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(name.to_owned(), value.to_owned())])
    }

    #[test]
    fn values_are_replaced_by_name_and_round_trip() {
        let standard = ClusterSettings::default();
        let changed = standard.with(&values("page_bytes", "8192")).unwrap();
        assert_eq!(changed.page_bytes, 8192);
        let changed = changed.with(&values("foreign_keys", "true")).unwrap();
        assert!(changed.sql.foreign_keys);
        assert_eq!(ClusterSettings::decode(&changed.encode()).unwrap(), changed);
        let names: Vec<String> = changed
            .differences(&standard)
            .into_iter()
            .map(|difference| difference.name)
            .collect();
        assert_eq!(names, ["foreign_keys", "page_bytes"]);
    }

    /// A cluster formed before this setting existed uses UTC, and its nodes must still be able to
    /// decode settings that specify UTC.
    #[test]
    fn local_time_is_a_string_and_is_omitted_for_utc() {
        let standard = ClusterSettings::default();
        let written = String::from_utf8(standard.encode()).unwrap();
        assert!(!written.contains("local_time"), "{written}");
        assert_eq!(standard.describe()["local_time"], "UTC");
        let same = standard.with(&values("local_time", "UTC")).unwrap();
        assert_eq!(same.encode(), standard.encode());
        let zone = "CET-1CEST,M3.5.0,M10.5.0/3";
        let changed = standard.with(&values("local_time", zone)).unwrap();
        assert_eq!(ClusterSettings::decode(&changed.encode()).unwrap(), changed);
        let stored = StoredSettings::decode(&changed.encode()).unwrap();
        let message = stored.disagreement("the cluster", &standard.encode());
        let message = message.unwrap();
        assert!(
            message.contains("local_time of the cluster is UTC"),
            "{message}"
        );
        assert!(message.contains(zone), "{message}");
    }

    #[test]
    fn a_disagreement_names_the_setting_and_both_values() {
        let own = StoredSettings::default();
        let message = |theirs: &[u8]| own.disagreement("the node at a:1", theirs);
        assert_eq!(message(&own.encode()), None);
        let theirs = own.with(&values("page_bytes", "8192")).unwrap();
        let what = message(&theirs.encode()).unwrap();
        assert!(
            what.contains("page_bytes of the node at a:1 is 8192"),
            "{what}"
        );
        assert!(what.contains("uses 4096"), "{what}");
        assert!(message(b"{}").unwrap().contains("failed to decode"));
    }

    #[test]
    fn invalid_values_are_rejected_by_name() {
        for (name, value) in [
            ("page_bytes", "4097"),
            ("page_size", "4096"),
            ("foreign_keys", "3"),
            ("foreign_keys", "yes"),
            ("request_bytes_max", "0"),
            ("key_table_bytes", "1"),
            ("key_table_bytes", "268435457"),
            ("key_retention_entries", "-1"),
            ("steps_max", "-1"),
            ("local_time", "Europe/Berlin"),
        ] {
            let error = ClusterSettings::default().with(&values(name, value));
            let text = error.unwrap_err().to_string();
            assert!(text.contains(name) || text.contains("invalid"), "{text}");
        }
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(
            bytes in proptest::collection::vec(any::<u8>(), 0..200),
        ) {
            prop_assert!(ClusterSettings::decode(&bytes).is_err());
        }
    }
}
