//! The cluster setting `backup_retention`.

use crate::NodeError;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The name of the cluster setting for the retention of the continuous backup.
pub const BACKUP_RETENTION: &str = "backup_retention";

/// How far back the continuous backup can be restored, in milliseconds. Zero keeps everything, and
/// is therefore the greatest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Retention(pub u64);

impl Retention {
    pub const FOREVER: Self = Self(0);

    pub fn limited_to(period: Duration) -> Self {
        let milliseconds = period.as_nanos().div_ceil(1_000_000).max(1);
        Self(u64::try_from(milliseconds).unwrap_or(u64::MAX))
    }

    /// Returns the age at which a state expires, if it ever does.
    pub fn period(self) -> Option<Duration> {
        (self != Self::FOREVER).then_some(Duration::from_millis(self.0))
    }
}

impl Ord for Retention {
    fn cmp(&self, other: &Self) -> Ordering {
        let length = |retention: &Self| retention.period().unwrap_or(Duration::MAX);
        length(self).cmp(&length(other))
    }
}

impl PartialOrd for Retention {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl FromStr for Retention {
    type Err = NodeError;

    fn from_str(text: &str) -> Result<Self, NodeError> {
        match sqlrep_env::parse_duration(text) {
            Ok(Duration::ZERO) => Ok(Self::FOREVER),
            Ok(period) => Ok(Self::limited_to(period)),
            Err(_) => Err(NodeError::rejected(format!(
                "invalid {BACKUP_RETENTION} {text:?}: expected a duration such as 720h, or 0s to \
                 keep everything"
            ))),
        }
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("0s"),
            ms if ms.is_multiple_of(3_600_000) => write!(f, "{}h", ms / 3_600_000),
            ms if ms.is_multiple_of(60_000) => write!(f, "{}m", ms / 60_000),
            ms if ms.is_multiple_of(1000) => write!(f, "{}s", ms / 1000),
            ms => write!(f, "{ms}ms"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_round_trip_and_zero_is_the_longest() {
        let texts = ["1ms", "90s", "90m", "720h", "0s"];
        let values = texts.map(|text| text.parse::<Retention>().unwrap());
        assert_eq!(values.map(|value| value.to_string()), texts);
        assert!(values.is_sorted());
        assert_eq!("1ns".parse::<Retention>().unwrap(), values[0]);
        for text in ["", "7", "-1h", "forever"] {
            let error = text.parse::<Retention>().unwrap_err().to_string();
            assert!(error.contains(BACKUP_RETENTION), "{error}");
        }
    }
}
