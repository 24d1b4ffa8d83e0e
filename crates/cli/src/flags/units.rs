//! The types of all duration and size settings, in flags, environment variables and the
//! configuration file. `sqlrep-env` defines their syntax, to which this module adds days and words.

use crate::flags::text::from_text;
use serde::{Deserialize, Deserializer, de};
use sqlrep_env::parse_size;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

/// Parses a duration such as `1m30s`, `7d` or `2 days`. The HTTP API and the files of other
/// programs keep Go's syntax, which has neither days nor words.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    sqlrep_env::parse_duration(text).or_else(|_| {
        sum_terms(text).ok_or_else(|| {
            format!(
                "invalid duration {text:?}: expected numbers with units, such as 500us, 1.5s, \
                 1m30s, 72h, 7d or '2 days'"
            )
        })
    })
}

fn sum_terms(mut text: &str) -> Option<Duration> {
    let is_numeric = |c: char| c == '.' || c.is_ascii_digit();
    let mut sum = Duration::ZERO;
    loop {
        let (number, rest) = text.split_at(text.find(|c| !is_numeric(c))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        let (unit, factor) = match unit.trim() {
            "w" | "week" | "weeks" => ("h", 7 * 24),
            "d" | "day" | "days" => ("h", 24),
            "hour" | "hours" => ("h", 1),
            "min" | "mins" | "minute" | "minutes" => ("m", 1),
            "sec" | "secs" | "second" | "seconds" => ("s", 1),
            unit => (unit, 1),
        };
        let term = sqlrep_env::parse_duration(&format!("{number}{unit}")).ok()?;
        (sum, text) = (sum.checked_add(term.checked_mul(factor)?)?, rest);
        if text.is_empty() {
            return Some(sum);
        }
    }
}

fn parse_up_to(text: &str, hours_max: u32) -> Result<Duration, String> {
    let duration = parse_duration(text)?;
    if duration > HOUR * hours_max {
        return Err(format!(
            "invalid duration {text:?}: expected at most {hours_max}h"
        ));
    }
    Ok(duration)
}

/// An interval or timeout. Its upper limit only ensures that adding it to a clock can't overflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Period(pub(crate) Duration);

impl FromStr for Period {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_up_to(text, u32::MAX).map(Self)
    }
}

/// Formats the period in Go's syntax, which the nodes accept.
impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0.as_secs(), self.0.subsec_nanos()) {
            (seconds @ 1.., 0) if seconds.is_multiple_of(3600) => write!(f, "{}h", seconds / 3600),
            (seconds, 0) => write!(f, "{seconds}s"),
            (seconds, nanos) => write!(f, "{seconds}s{nanos}ns"),
        }
    }
}

from_text!(Period);

/// A delay that is added to writes or uploads. More than an hour is rejected as a mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Delay(pub(crate) Duration);

impl FromStr for Delay {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_up_to(text, 1).map(Self)
    }
}

from_text!(Delay);

/// A number of bytes that fits in `T`. In the configuration file, it may be an integer or a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size<T = u64>(pub(crate) T);

impl<T: TryFrom<u64>> FromStr for Size<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bytes = parse_size(text).map_err(|error| error.to_string())?;
        let too_large = |_| format!("invalid size {text:?}: too large for this setting");
        T::try_from(bytes).map(Self).map_err(too_large)
    }
}

impl<'de, T: TryFrom<u64>> Deserialize<'de> for Size<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_number_or_text(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}

/// Reads an integer or a string from the configuration file, and returns it in the text form that a
/// flag would use.
pub(crate) fn deserialize_number_or_text<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<String, D::Error> {
    struct Visitor;

    impl de::Visitor<'_> for Visitor {
        type Value = String;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an integer or a string")
        }

        fn visit_i64<E>(self, number: i64) -> Result<String, E> {
            Ok(number.to_string())
        }

        fn visit_u64<E>(self, number: u64) -> Result<String, E> {
            Ok(number.to_string())
        }

        fn visit_str<E>(self, text: &str) -> Result<String, E> {
            Ok(text.to_owned())
        }
    }

    deserializer.deserialize_any(Visitor)
}

/// Returns the name of a cluster setting, which may be spelled like its flag of `sqlrep node`.
pub(crate) fn setting_name(name: &str) -> String {
    match &*name.replace('-', "_") {
        "page_size" => "page_bytes",
        "request_limit" => "request_bytes_max",
        "step_budget" => "steps_max",
        "transaction_limit" => "transaction_pages_max",
        name => name,
    }
    .to_owned()
}

/// If the cluster setting `name` counts bytes, converts a size such as `64MiB` to a plain number.
/// Any other value is returned unchanged, and is validated by the node.
pub(crate) fn normalize_setting(name: &str, value: &str) -> String {
    if name == sqlrep_node::BACKUP_RETENTION
        && let Ok(period) = value.parse::<Period>()
    {
        return period.to_string();
    }
    match parse_size(value) {
        Ok(bytes) if name.split('_').any(|word| word == "bytes") => bytes.to_string(),
        _ => value.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn periods_go_up_to_years() {
        for (text, seconds) in [
            ("0h", 0),
            ("30s", 30),
            ("10m", 600),
            ("1.5h", 5400),
            ("72h", 259_200),
            ("3d", 259_200),
            ("1.5 days", 129_600),
            ("1w1d1s", 691_201),
            ("1 hour 30 minutes", 5400),
            ("4294967295h", 3600 * u64::from(u32::MAX)),
        ] {
            let period: Period = text.parse().unwrap();
            assert_eq!(period.0, Duration::from_secs(seconds));
        }
        for text in ["", "5", "h", "d", "1d5", "1 2d", "1 month", "-1d", "-1h"] {
            assert!(text.parse::<Period>().unwrap_err().contains("72h"));
        }
        let error = "99999999999h".parse::<Period>().unwrap_err();
        assert!(error.contains("at most"), "{error}");
    }

    #[test]
    fn delays_need_a_unit_and_go_up_to_an_hour() {
        for (text, micros) in [
            ("500us", 500),
            ("1.5ms", 1500),
            ("4ms", 4000),
            ("1s", 1_000_000),
            ("0ms", 0),
        ] {
            let delay: Delay = text.parse().unwrap();
            assert_eq!(delay.0, Duration::from_micros(micros));
        }
        for text in ["", "4", "ms", "-1ms"] {
            let error = text.parse::<Delay>().unwrap_err();
            assert!(error.contains("500us"), "{error}");
        }
        for text in ["61m", "99999999999999999999us"] {
            let error = text.parse::<Delay>().unwrap_err();
            assert!(error.contains("at most 1h"), "{error}");
        }
    }

    #[test]
    fn a_size_must_fit_its_setting() {
        assert_eq!("8KiB".parse(), Ok(Size(8192_u32)));
        let error = "4GiB".parse::<Size<u32>>().unwrap_err();
        assert!(error.contains("too large"), "{error}");
    }

    #[test]
    fn only_settings_that_count_bytes_take_sizes() {
        assert_eq!(normalize_setting("sql_bytes_max", "1KiB"), "1024");
        assert_eq!(normalize_setting("page_bytes", "big"), "big");
        assert_eq!(normalize_setting("steps_max", "1k"), "1k");
        for (given, sent) in [("30d", "720h"), ("0", "0s"), ("1.5s", "1s500000000ns")] {
            assert_eq!(normalize_setting("backup_retention", given), sent);
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "\\PC{0,20}|[0-9]{1,30}(us|ms|s)") {
            text.parse::<Delay>().ok();
        }
    }
}
