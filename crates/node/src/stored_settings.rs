//! The cluster settings as they are stored and replicated: [`ClusterSettings`], plus the settings
//! that were added after that struct was released.
//!
//! Applications build `ClusterSettings` as a struct literal, so it can't gain fields. An added
//! setting is omitted from the JSON if it has its default value, and earlier releases ignore it.

use crate::settings::differences;
use crate::{ClusterSettings, Difference, NodeError};
use serde::{Deserialize, Serialize};
use sqlrep_replica::SQL_MEMORY_BYTES_MIN;
use std::collections::BTreeMap;
use std::ops::Deref;

const WRITE_MEMORY: &str = "write_memory_bytes_max";

/// All cluster settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredSettings {
    #[serde(flatten)]
    base: ClusterSettings,
    /// Memory limit in bytes for SQLite during one write. 0 selects the smallest budget among the
    /// members.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) write_memory_bytes_max: u64,
}

const fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl Deref for StoredSettings {
    type Target = ClusterSettings;

    fn deref(&self) -> &ClusterSettings {
        &self.base
    }
}

impl StoredSettings {
    pub(crate) fn describe(&self) -> BTreeMap<String, String> {
        let mut all = self.base.describe();
        let value = self.write_memory_bytes_max.to_string();
        all.insert(WRITE_MEMORY.to_owned(), value);
        all
    }

    /// Returns a copy with the named settings replaced.
    pub(crate) fn with(&self, values: &BTreeMap<String, String>) -> Result<Self, NodeError> {
        let mut values = values.clone();
        let write_memory_bytes_max = match values.remove(WRITE_MEMORY) {
            Some(text) => parse_write_memory(&text)?,
            None => self.write_memory_bytes_max,
        };
        Ok(Self {
            base: self.base.with(&values)?,
            write_memory_bytes_max,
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
        Some(format!(
            "the cluster setting {} of {owner} is {}, but this node uses {}; settings are fixed \
             when a cluster is formed, so start this node with the same value",
            first.name, first.stands, first.asked
        ))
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
    fn an_invalid_write_memory_is_rejected_by_name() {
        for text in ["1", "8388607", "-1", "64MiB", ""] {
            let error = with_write_memory(text).unwrap_err().to_string();
            assert!(error.contains(WRITE_MEMORY), "{error}");
        }
        assert_eq!(with_write_memory("0").unwrap(), StoredSettings::default());
    }
}
