//! The value types of a node's settings, other than addresses, durations and sizes.

use crate::flags::text::from_text;
use crate::flags::units::{Size, deserialize_number_or_text, setting_name};
use clap::ValueEnum;
use serde::{Deserialize, Deserializer, de};
use sqlrep_core::NodeId;
use sqlrep_server::MemoryLimit;
use std::str::FromStr;

/// The default port for clients, as in rqlite.
pub(crate) const HTTP_PORT: u16 = 4001;

/// The default port for other nodes, as in rqlite.
pub(crate) const RAFT_PORT: u16 = 4002;

/// The replication mode of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    /// Replicate SQL statements, which every node executes
    Statement,
    /// Replicate changed pages; only the leader executes SQL
    Page,
}

impl Mode {
    /// Converts to the equivalent type of `sqlrep-node`, which doesn't depend on clap.
    pub(crate) fn to_node_mode(self) -> sqlrep_node::Mode {
        match self {
            Self::Statement => sqlrep_node::Mode::Statement,
            Self::Page => sqlrep_node::Mode::Page,
        }
    }
}

/// A set of heartbeat and election timeouts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Profile {
    /// For hosts with a shared disk or network; failover takes about 1.5 s
    Standard,
    /// For dedicated hosts with fast disks; failover takes up to 0.5 s
    Fast,
    /// For round trips of up to 150 ms or fsyncs of up to 2 s; failover takes up to 4 s
    Wide,
}

impl From<Profile> for sqlrep_node::Profile {
    fn from(profile: Profile) -> Self {
        match profile {
            Profile::Standard => Self::Standard,
            Profile::Fast => Self::Fast,
            Profile::Wide => Self::Wide,
        }
    }
}

/// The kind of DNS lookup that discovers the nodes to join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DiscoMode {
    /// Use all addresses of a host name, with one port
    Dns,
    /// Use the SRV records of a service
    DnsSrv,
}

/// The value of `--memory`, and its size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Memory(pub(super) MemoryLimit, pub(super) u64);

impl FromStr for Memory {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Size(bytes) = text.parse()?;
        let limit = MemoryLimit::new(bytes).map_err(|error| error.to_string())?;
        Ok(Self(limit, bytes))
    }
}

impl<'de> Deserialize<'de> for Memory {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = deserialize_number_or_text(deserializer)?;
        text.parse().map_err(de::Error::custom)
    }
}

pub(crate) fn parse_node_id(text: &str) -> Result<NodeId, String> {
    NodeId::named(text).map_err(|error| error.to_string())
}

/// Reads a node ID from the configuration file, with the same errors as [`parse_node_id`].
pub(crate) fn deserialize_node_id<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<NodeId>, D::Error> {
    let text = deserialize_number_or_text(deserializer)?;
    // A negative number must not be accepted as a name, so it is rejected like an empty ID.
    let text = if text.starts_with('-') { "" } else { &text };
    parse_node_id(text).map(Some).map_err(de::Error::custom)
}

/// One `NAME=VALUE` of `--setting`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Setting {
    pub(crate) name: String,
    pub(crate) value: String,
}

from_text!(Setting);

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        let is_word = |text: &str| !text.is_empty() && text.chars().all(is_allowed);
        match text.split_once('=') {
            Some((name, value)) if is_word(name) && is_word(value) => Ok(Self {
                name: setting_name(name),
                value: value.to_owned(),
            }),
            _ => Err(format!(
                "invalid setting {text:?}: expected NAME=VALUE, such as foreign_keys=true"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_takes_units_and_has_a_minimum() {
        for (text, bytes) in [
            ("268435456", 256 << 20),
            ("256MiB", 256 << 20),
            ("256M", 256 << 20),
            ("256 mib", 256 << 20),
            ("300MB", 300_000_000),
            ("2g", 2 << 30),
        ] {
            assert_eq!(
                text.parse(),
                Ok(Memory(MemoryLimit::new(bytes).unwrap(), bytes)),
                "{text}"
            );
        }
        for wrong in [
            "",
            "MiB",
            "-1",
            "1.5GiB",
            "256MiBs",
            "99999999999999999999",
            "99999999999GiB",
        ] {
            let error = wrong.parse::<Memory>().unwrap_err();
            assert!(error.contains("256MiB"), "{error}");
        }
        let error = "64MiB".parse::<Memory>().unwrap_err();
        assert!(error.contains("needs 128MiB"), "{error}");
    }

    #[test]
    fn a_setting_may_be_spelled_like_its_flag() {
        assert_eq!(
            "step-budget=1".parse::<Setting>().unwrap().name,
            "steps_max"
        );
    }
}
