//! Durations in the format of Go's standard library, which rqlite's clients send and expect.

use std::time::Duration;

/// Parses a Go duration such as `1h2m3.5s`, with an optional sign.
///
/// A negative duration is returned as zero, because a negative timeout has already expired. Returns
/// `None` if the syntax is invalid or the value exceeds Go's limit of 2^63-1 ns.
#[must_use]
pub fn parse(text: &str) -> Option<Duration> {
    let negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let duration = sqlrep_env::parse_duration(unsigned).ok()?;
    let limit = Duration::from_nanos(i64::MAX.cast_unsigned() + u64::from(negative));
    (duration <= limit).then_some(if negative { Duration::ZERO } else { duration })
}

/// Formats a duration as Go does, for example `1m30.5s`, `12.345ms` or `0s`.
pub(crate) fn text(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let scaled = |unit: u128, name: &str| format!("{}{name}", decimal(nanos, unit));
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => scaled(1_000, "\u{b5}s"),
        1_000_000..1_000_000_000 => scaled(1_000_000, "ms"),
        _ => {
            let minutes = nanos / 60_000_000_000;
            let seconds = decimal(nanos % 60_000_000_000, 1_000_000_000);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// Formats `number / unit` without trailing zeros. `unit` must be a power of ten.
fn decimal(number: u128, unit: u128) -> String {
    let places = unit.ilog10() as usize;
    let fraction = format!("{:0places$}", number % unit);
    match fraction.trim_end_matches('0') {
        "" => (number / unit).to_string(),
        fraction => format!("{}.{fraction}", number / unit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_durations() {
        for (text, nanos) in [
            ("0", 0),
            ("+0", 0),
            ("1s", 1_000_000_000),
            ("1.5s", 1_500_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("1h2m3s4ms5us6ns", 3_723_004_005_006),
            ("7\u{b5}s", 7_000),
            ("7\u{3bc}s", 7_000),
            ("-3s", 0),
            ("0.3333333333333333333h", 1_199_999_999_999),
        ] {
            assert_eq!(parse(text), Some(Duration::from_nanos(nanos)), "{text}");
        }
        for text in [
            "",
            "-",
            "1",
            "s",
            ".s",
            "1x",
            "1s ",
            " 1s",
            "9999999999h",
            "1S",
            "1.2.3s",
            "--1s",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn formats_go_durations() {
        for (nanos, expected) in [
            (0, "0s"),
            (1, "1ns"),
            (1_100, "1.1\u{b5}s"),
            (2_200_000, "2.2ms"),
            (3_300_000_000, "3.3s"),
            (245_000_000_000, "4m5s"),
            (245_001_000_000, "4m5.001s"),
            (18_367_001_000_000, "5h6m7.001s"),
            (480_000_000_001, "8m0.000000001s"),
        ] {
            assert_eq!(text(Duration::from_nanos(nanos)), expected);
        }
    }
}
