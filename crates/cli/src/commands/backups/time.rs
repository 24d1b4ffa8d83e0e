//! Parses the point in time of a restore or a rewind, and formats the times of a backup.

use crate::flags::units::parse_duration;
use jiff::Timestamp;
use sqlrep_env::Env;

/// Parses a timestamp with a time zone, or a duration followed by `ago`.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, String> {
    parse_at(text, Env::real().clock.wall().0).ok_or_else(|| {
        "expected a time with its zone, such as 2026-01-31T12:00:00Z, or a duration followed by \
         ago, such as '10m ago' or '2 days ago'"
            .to_owned()
    })
}

fn parse_at(text: &str, now_ms: u64) -> Option<Timestamp> {
    let Some(duration) = text.trim().strip_suffix("ago") else {
        return text.parse().ok();
    };
    let ago_ms = u64::try_from(parse_duration(duration.trim()).ok()?.as_millis()).ok()?;
    Timestamp::from_millisecond(now_ms.checked_sub(ago_ms)?.try_into().ok()?).ok()
}

pub(super) fn time(unix_ms: i64) -> String {
    let time = Timestamp::from_millisecond(unix_ms);
    time.map_or_else(|_| "-".to_owned(), |time| format!("{time:.3}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_absolute_or_relative() {
        for (text, expected) in [
            ("10m ago", Some(6_600)),
            ("1h30m ago", Some(1_800)),
            ("1970-01-01T02:00:05+01:00", Some(3_605)),
            ("2 minutes ago", Some(7_080)),
            ("0.0625 days ago", Some(1_800)),
            ("3h ago", None),
            ("10m", None),
            ("ago", None),
            ("-5m ago", None),
            ("1970-01-01 01:00", None),
        ] {
            let parsed = parse_at(text, 7_200_000).map(Timestamp::as_second);
            assert_eq!(parsed, expected, "{text}");
        }
        assert!(parse_time("yesterday").unwrap_err().contains("'10m ago'"));
    }
}
