//! The settings as operators see them: names and values as text, which can be changed and compared.

use super::cluster::{ClusterSettings, DEFAULT_ALIASES};
use super::retention::BACKUP_RETENTION;
use super::services::{SERVICES, check_services};
use super::switches::{
    CHANGE_FEED, DATABASES, DRIVER_FOREIGN_KEYS, DROP_KEEPS_ROWS, KEY_EXPIRY, LOCAL_TIME,
    PIPELINED, VOTERS, WRITERS_WAIT, switch_rules,
};
use crate::NodeError;
use serde_json::{Map, Value};
use sqlrep_service::messages::SETTINGS_LIST;
use sqlrep_sql::{Rules, SqlSettings};
use sqlrep_state_machine::SQL_MEMORY_BYTES_MIN;
use std::collections::BTreeMap;
use std::str::FromStr;

const PAGE_BYTES: &str = "page_bytes";
const REQUEST_BYTES: &str = "request_bytes_max";
const KEY_RETENTION: &str = "key_retention_entries";
const KEY_TABLE_BYTES: &str = "key_table_bytes";
pub(super) const WRITE_MEMORY: &str = "write_memory_bytes_max";

/// The settings that are immutable once a cluster is formed. All others can be changed.
const FIXED: [&str; 4] = [
    KEY_RETENTION,
    KEY_TABLE_BYTES,
    PAGE_BYTES,
    "recursive_triggers",
];

/// Maximum length of the list of aliases.
const ALIASES_BYTES_MAX: usize = 4096;

/// Settings by name, in the form that `/status` shows.
pub type Values = BTreeMap<String, String>;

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
    /// Returns the settings that operators can see, as names and displayable values.
    #[must_use]
    pub fn describe(&self) -> Values {
        let mut all = Values::new();
        for (name, value) in sql_object(&self.sql) {
            match value {
                Value::String(text) => all.insert(name, text),
                value => all.insert(name, value.to_string()),
            };
        }
        for (name, on) in self.added_switches() {
            all.insert(name.to_owned(), on.to_string());
        }

        let retention = self.backup_retention.map(|it| it.to_string());
        let others = [
            (PAGE_BYTES, self.page_bytes.to_string()),
            (REQUEST_BYTES, self.request_bytes_max.to_string()),
            (KEY_RETENTION, self.key_retention_entries.to_string()),
            (KEY_TABLE_BYTES, self.key_table_bytes.to_string()),
            (WRITE_MEMORY, self.write_memory_bytes_max.to_string()),
            (VOTERS, self.voters.to_string()),
            (DEFAULT_ALIASES, self.default_aliases.clone()),
            (BACKUP_RETENTION, retention.unwrap_or_default()),
            (SERVICES, self.services.clone()),
        ];
        all.extend(others.map(|(name, value)| (name.to_owned(), value)));
        all
    }

    /// Returns the name of a setting that is on, and that a node with `rules` would ignore.
    pub fn unsupported_switch(&self, rules: Rules) -> Option<&'static str> {
        let mut switches = self.added_switches().into_iter();
        switches.find_map(|(name, on)| (on && rules < switch_rules(name)).then_some(name))
    }

    /// Returns whether `name` is a safe default for which the cluster has no value yet.
    pub fn is_undecided(&self, name: &str) -> bool {
        match name {
            WRITERS_WAIT => self.writers_wait.is_none(),
            DROP_KEEPS_ROWS => self.driver_drop_keeps_rows.is_none(),
            KEY_EXPIRY => self.key_expiry_by_age.is_none(),
            _ => false,
        }
    }

    /// Returns whether each switch that the first release lacked is on.
    fn added_switches(&self) -> [(&'static str, bool); 8] {
        [
            (WRITERS_WAIT, self.writers_wait()),
            (DRIVER_FOREIGN_KEYS, self.driver_foreign_keys),
            (PIPELINED, self.pipelined_transactions),
            (CHANGE_FEED, self.change_feed),
            (VOTERS, self.voters > 0),
            (DATABASES, self.databases),
            (DROP_KEEPS_ROWS, self.drop_keeps_rows()),
            (KEY_EXPIRY, self.expires_keys_by_age()),
        ]
    }

    /// Returns a copy with the named settings replaced.
    pub fn with(&self, values: &Values) -> Result<Self, NodeError> {
        let known = self.describe();
        if let Some(name) = values.keys().find(|name| !known.contains_key(*name)) {
            return Err(unknown_setting(name, &known));
        }

        let mut changed = self.clone();
        for (name, text) in values {
            changed.set(name, text)?;
        }

        if self.databases && !changed.databases {
            let what = format!("{DATABASES} can't be turned off");
            return Err(NodeError::rejected(what));
        }
        changed.check()?;
        Ok(changed)
    }

    fn set(&mut self, name: &str, text: &str) -> Result<(), NodeError> {
        match name {
            PAGE_BYTES => self.page_bytes = parse_number(name, text)?,
            REQUEST_BYTES => self.request_bytes_max = parse_number(name, text)?,
            KEY_RETENTION => self.key_retention_entries = parse_number(name, text)?,
            KEY_TABLE_BYTES => self.key_table_bytes = parse_number(name, text)?,
            WRITE_MEMORY => self.write_memory_bytes_max = parse_write_memory(text)?,
            WRITERS_WAIT => self.writers_wait = Some(parse_switch(name, text)?),
            DRIVER_FOREIGN_KEYS => self.driver_foreign_keys = parse_switch(name, text)?,
            DROP_KEEPS_ROWS => self.driver_drop_keeps_rows = Some(parse_switch(name, text)?),
            KEY_EXPIRY => self.key_expiry_by_age = Some(parse_switch(name, text)?),
            PIPELINED => self.pipelined_transactions = parse_switch(name, text)?,
            CHANGE_FEED => self.change_feed = parse_switch(name, text)?,
            VOTERS => self.voters = parse_voters(text)?,
            DATABASES => self.databases = parse_switch(name, text)?,
            DEFAULT_ALIASES => self.default_aliases = check_aliases(text.to_owned())?,
            SERVICES => self.services = check_services(text)?,
            // The output of `describe` is valid input.
            BACKUP_RETENTION if text.is_empty() && self.backup_retention.is_none() => {}
            BACKUP_RETENTION => self.backup_retention = Some(text.parse()?),
            _ => self.sql = with_sql_setting(&self.sql, name, text)?,
        }
        Ok(())
    }

    /// Returns the settings whose values differ from the cluster's `current` settings.
    pub fn differences(&self, current: &Self) -> Vec<Difference> {
        let mut current = current.describe();
        let differs = |(name, asked): (String, String)| {
            let stands = current.remove(&name).unwrap_or_default();
            (asked != stands).then_some(Difference {
                name,
                asked,
                stands,
            })
        };
        self.describe().into_iter().filter_map(differs).collect()
    }

    /// Returns whether a node with these settings is compatible with `others`, meaning that they
    /// differ only in settings that can be changed.
    pub fn allows(&self, others: &Self) -> bool {
        !self.differences(others).iter().any(Difference::is_fixed)
    }

    /// Describes how the encoded settings of `owner` differ from these settings, if they do.
    pub fn disagreement(&self, owner: &str, theirs: &[u8]) -> Option<String> {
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

/// Returns the SQL settings with the types of their values.
fn sql_object(settings: &SqlSettings) -> Map<String, Value> {
    let Ok(Value::Object(mut object)) = serde_json::to_value(settings) else {
        unreachable!("a struct of numbers, booleans and strings serializes to a JSON object")
    };
    // Serialization omits `local_time` if it has its default value.
    object.insert(
        LOCAL_TIME.to_owned(),
        settings.local_time.to_string().into(),
    );
    object
}

fn with_sql_setting(
    settings: &SqlSettings,
    name: &str,
    text: &str,
) -> Result<SqlSettings, NodeError> {
    let mut object = sql_object(settings);
    let value = match object.get(name) {
        Some(Value::String(_)) => Value::from(text),
        Some(Value::Bool(_)) => Value::from(parse_switch(name, text)?),
        _ => Value::from(parse_number::<u64>(name, text)?),
    };
    object.insert(name.to_owned(), value);
    serde_json::from_value(Value::Object(object))
        .map_err(|error| NodeError::rejected(format!("invalid {name} {text:?}: {error}")))
}

/// Returns the error for a `name` that is not among the `known` settings.
fn unknown_setting(name: &str, known: &Values) -> NodeError {
    let known = Vec::from_iter(known.keys().map(String::as_str));
    let meant = name
        .trim_start_matches('-')
        .replace('-', "_")
        .to_lowercase();
    let advice = match known.contains(&&*meant) {
        true => format!("write it as {meant}"),
        false => format!("{SETTINGS_LIST} {}", known.join(", ")),
    };
    NodeError::rejected(format!("unknown cluster setting {name}; {advice}"))
}

fn parse_number<T: FromStr>(name: &str, text: &str) -> Result<T, NodeError> {
    text.parse()
        .map_err(|_| NodeError::rejected(format!("invalid {name} {text:?}: expected a number")))
}

fn parse_switch(name: &str, text: &str) -> Result<bool, NodeError> {
    text.parse().map_err(|_| {
        NodeError::rejected(format!("invalid {name} {text:?}: expected true or false"))
    })
}

fn check_aliases(text: String) -> Result<String, NodeError> {
    match text.len() <= ALIASES_BYTES_MAX && !text.contains(char::is_control) {
        true => Ok(text),
        false => Err(NodeError::rejected(format!(
            "invalid {DEFAULT_ALIASES}: expected names separated by commas, with at most \
             {ALIASES_BYTES_MAX} bytes and no control characters"
        ))),
    }
}

fn parse_voters(text: &str) -> Result<u8, NodeError> {
    match text.parse() {
        Ok(voters @ (0 | 3 | 5 | 7 | 9)) => Ok(voters),
        _ => Err(NodeError::rejected(format!(
            "invalid {VOTERS} {text:?}: expected 3, 5, 7 or 9, or 0 to assign the votes by hand"
        ))),
    }
}

fn parse_write_memory(text: &str) -> Result<u64, NodeError> {
    match text.parse() {
        Ok(bytes @ (0 | SQL_MEMORY_BYTES_MIN..)) => Ok(bytes),
        _ => Err(NodeError::rejected(format!(
            "invalid {WRITE_MEMORY} {text:?}: expected at least {SQL_MEMORY_BYTES_MIN} bytes, or 0 \
             to derive it from the members' --memory"
        ))),
    }
}
