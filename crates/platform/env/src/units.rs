//! Parsers for the durations and sizes in flags, configuration files and query parameters.

use std::fmt;
use std::time::Duration;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// Duration units in nanoseconds. Go accepts both the micro sign and the Greek letter mu.
const DURATION_UNITS: [(&str, u128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", NANOS_PER_SECOND),
    ("m", 60 * NANOS_PER_SECOND),
    ("h", 3_600 * NANOS_PER_SECOND),
];

/// Number of significant digits after the decimal point. Further digits are ignored.
const FRACTION_DIGITS_MAX: usize = 18;

/// The error returned by [`parse_duration`] and [`parse_size`]. Its message describes the expected
/// syntax.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseUnitError {
    quantity: &'static str,
    text: String,
    expected: &'static str,
}

impl fmt::Display for ParseUnitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (quantity, text, expected) = (self.quantity, &self.text, self.expected);
        write!(f, "invalid {quantity} {text:?}: expected {expected}")
    }
}

impl std::error::Error for ParseUnitError {}

/// Parses a duration such as `500us`, `1.5s` or `1m30s`.
///
/// The syntax is Go's without the sign, because rqlite and Litestream use it: one or more decimal
/// numbers, each followed by `ns`, `us`, `ms`, `s`, `m` or `h`. Only `0` needs no unit. Fractions
/// of a nanosecond are truncated.
///
/// # Errors
///
/// Fails if the syntax is invalid or the value doesn't fit in a [`Duration`].
pub fn parse_duration(text: &str) -> Result<Duration, ParseUnitError> {
    sum_terms(text).ok_or_else(|| ParseUnitError {
        quantity: "duration",
        text: text.to_owned(),
        expected: "numbers followed by ns, us, ms, s, m or h, such as 500us, 1.5s, 1m30s or 72h",
    })
}

fn sum_terms(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (mut nanos, mut rest) = split_term(text)?;
    while !rest.is_empty() {
        let (term, after) = split_term(rest)?;
        (nanos, rest) = (nanos.checked_add(term)?, after);
    }
    let seconds = u64::try_from(nanos / NANOS_PER_SECOND).ok()?;
    let subsecond = u32::try_from(nanos % NANOS_PER_SECOND).ok()?;
    Some(Duration::new(seconds, subsecond))
}

/// Parses one number with its unit. Returns the value in nanoseconds and the remaining text.
fn split_term(text: &str) -> Option<(u128, &str)> {
    let (whole, rest) = split_digits(text);
    let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), split_digits);
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let end = rest.find(|c: char| c == '.' || c.is_ascii_digit());
    let (unit, rest) = rest.split_at(end.unwrap_or(rest.len()));
    let (_, unit) = DURATION_UNITS.iter().find(|(name, _)| *name == unit)?;
    let whole: u128 = match whole {
        "" => 0,
        digits => digits.parse().ok()?,
    };
    let (mut numerator, mut denominator) = (0, 1);
    for digit in fraction.bytes().take(FRACTION_DIGITS_MAX) {
        numerator = numerator * 10 + u128::from(digit - b'0');
        denominator *= 10;
    }
    let nanos = whole.checked_mul(*unit)?;
    Some((nanos.checked_add(numerator * unit / denominator)?, rest))
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Parses a size such as `4096`, `64MiB` or `2 GB` into a number of bytes.
///
/// Units are case-insensitive. `KiB`, `MiB`, `GiB` and `TiB`, or just their first letters, are
/// powers of 1024. `KB`, `MB`, `GB` and `TB` are powers of 1000.
///
/// # Errors
///
/// Fails if the syntax is invalid or the value doesn't fit in a `u64`.
pub fn parse_size(text: &str) -> Result<u64, ParseUnitError> {
    scale_size(text).ok_or_else(|| ParseUnitError {
        quantity: "size",
        text: text.to_owned(),
        expected: "a whole number of bytes with an optional unit, such as 4096, 256MiB or 2GiB",
    })
}

fn scale_size(text: &str) -> Option<u64> {
    // Rust's integer syntax allows a plus sign, so a plain number of bytes may have one.
    let (number, unit) = split_digits(text.strip_prefix('+').unwrap_or(text));
    let unit: u64 = match unit.trim_start().to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kib" => 1 << 10,
        "m" | "mib" => 1 << 20,
        "g" | "gib" => 1 << 30,
        "t" | "tib" => 1 << 40,
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn durations_use_go_syntax() {
        for (text, nanos) in [
            ("0", 0),
            ("0h", 0),
            ("500us", 500_000),
            ("1.5s", 1_500_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("1m30s", 90_000_000_000),
            ("1.5h30m", 7_200_000_000_000),
            ("1h2m3s4ms5us6ns", 3_723_004_005_006),
        ] {
            let expected = Duration::from_nanos(nanos);
            assert_eq!(parse_duration(text), Ok(expected), "{text}");
        }
        let millennia = Duration::from_secs(3600 * 99_999_999);
        assert_eq!(parse_duration("99999999h"), Ok(millennia));
    }

    #[test]
    fn invalid_durations_are_rejected_with_examples() {
        let huge = format!("{}h", "9".repeat(30));
        for text in ["", "5", "h", "7d", "-1s", "4 ms", "1S", "1.2.3s", &huge] {
            let error = parse_duration(text).unwrap_err().to_string();
            assert!(error.contains("1m30s"), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_take_binary_and_decimal_units() {
        for (text, bytes) in [
            ("0", 0),
            ("+512", 512),
            ("4KiB", 4096),
            ("64MiB", 64 << 20),
            ("256 m", 256 << 20),
            ("300MB", 300_000_000),
            ("1TiB", 1 << 40),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "1.5GiB", "1MiBs", "99999999999GiB"] {
            let error = parse_size(text).unwrap_err().to_string();
            assert!(error.contains("256MiB"), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in "\\PC{0,20}|([0-9.]{1,45}(ns|ms|h|GiB)){1,3}") {
            parse_duration(&text).ok();
            parse_size(&text).ok();
        }
    }
}
