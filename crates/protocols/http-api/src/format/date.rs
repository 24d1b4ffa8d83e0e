//! Date formatting compatible with rqlite. A value in a column declared as `date`, `datetime` or
//! `timestamp` is rendered as RFC 3339, in UTC unless the value specifies an offset.
//!
//! Strings are parsed with the nine layouts of rqlite's SQLite driver. As in Go, the hour may have
//! one digit, and the seconds may have a fraction in any layout. No time zone conversion is done.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use std::io::Write;
use std::str::FromStr;

/// Output for a string that is not a valid date: Go's zero time.
const ZERO: &[u8] = b"\"0001-01-01T00:00:00Z\"";

/// Largest magnitude that is interpreted as seconds. Larger integers are milliseconds.
const SECONDS_MAX: u64 = 1_000_000_000_000;

/// Parses `text` as a date and writes it as a JSON string.
pub(crate) fn text(out: &mut Vec<u8>, text: &str) {
    match parse(text.strip_suffix('Z').unwrap_or(text)) {
        Some((at, offset)) => write(out, at, offset),
        None => out.extend_from_slice(ZERO),
    }
}

/// Writes a Unix timestamp as a JSON date string. A timestamp after the year 9999, which RFC 3339
/// can't represent, is written as a number.
pub(crate) fn integer(out: &mut Vec<u8>, number: i64) {
    let since_1970 = match number.unsigned_abs() {
        0..=SECONDS_MAX => SignedDuration::from_secs(number),
        _ => SignedDuration::from_millis(number),
    };
    match utc(since_1970) {
        Some(at) => write(out, at, 0),
        None => crate::format::json::integer(out, number),
    }
}

/// Formats a Unix timestamp without quotes. Returns an empty string after the year 9999.
pub(crate) fn rfc3339(unix_ms: u64) -> String {
    let millis = i64::try_from(unix_ms).unwrap_or(i64::MAX);
    let at = utc(SignedDuration::from_millis(millis));
    at.map_or(String::new(), |at| format!("{at}Z"))
}

/// Converts a Unix time to a date. Returns `None` outside the years 0 to 9999.
fn utc(since_1970: SignedDuration) -> Option<DateTime> {
    let at = DateTime::constant(1970, 1, 1, 0, 0, 0, 0).checked_add(since_1970);
    at.ok().filter(|at| at.year() >= 0)
}

/// Parses a date, and returns it with its offset in minutes east of UTC.
fn parse(text: &str) -> Option<(DateTime, i32)> {
    let mut rest = text;
    let (year, month) = (fixed(&mut rest, 4)?, punctuated(&mut rest, '-')?);
    let day = punctuated(&mut rest, '-')?;
    let (mut hour, mut minute, mut second, mut nanos, mut offset) = (0, 0, 0, 0, 0);
    if !rest.is_empty() {
        rest = rest.strip_prefix([' ', 'T'])?;
        let digits = rest.bytes().take(2).take_while(u8::is_ascii_digit).count();
        hour = fixed(&mut rest, digits.max(1))?;
        minute = punctuated(&mut rest, ':')?;
    }
    if !rest.is_empty() {
        second = punctuated(&mut rest, ':')?;
        nanos = fraction(&mut rest);
    }
    if !rest.is_empty() {
        let sign = if rest.starts_with('-') { -1 } else { 1 };
        rest = rest.strip_prefix(['+', '-'])?;
        let (hours, minutes): (i32, i32) = (fixed(&mut rest, 2)?, punctuated(&mut rest, ':')?);
        offset = sign * (hours * 60 + minutes);
        if minutes > 60 || offset.abs() >= 24 * 60 || !rest.is_empty() {
            return None;
        }
    }
    let at = DateTime::new(year, month, day, hour, minute, second, nanos);
    Some((at.ok()?, offset))
}

fn write(out: &mut Vec<u8>, at: DateTime, offset: i32) {
    let sign = if offset < 0 { '-' } else { '+' };
    let (hours, minutes) = (offset.abs() / 60, offset.abs() % 60);
    let written = match offset {
        0 => write!(out, "\"{at}Z\""),
        _ => write!(out, "\"{at}{sign}{hours:02}:{minutes:02}\""),
    };
    written.expect("writing to a Vec can't fail");
}

/// Consumes a number with exactly `digits` digits.
fn fixed<T: FromStr>(rest: &mut &str, digits: usize) -> Option<T> {
    let (number, tail) = rest.split_at_checked(digits)?;
    *rest = tail;
    let is_number = number.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| number.parse().ok())?
}

/// Consumes a separator and a two-digit number.
fn punctuated<T: FromStr>(rest: &mut &str, separator: char) -> Option<T> {
    *rest = rest.strip_prefix(separator)?;
    fixed(rest, 2)
}

/// Consumes an optional fraction of a second and returns it in nanoseconds, truncated to nine
/// digits.
fn fraction(rest: &mut &str) -> i32 {
    let Some(tail) = rest.strip_prefix(['.', ',']) else {
        return 0;
    };
    let count = tail.bytes().take_while(u8::is_ascii_digit).count();
    if count == 0 {
        return 0;
    }
    let (digits, tail) = tail.split_at(count);
    *rest = tail;
    let digits = format!("{digits:0<9}");
    digits[..9].parse().expect("nine digits fit in an i32")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rendered(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn strings_are_parsed_with_the_nine_layouts() {
        for (from, to) in [
            ("2004-02-14", "2004-02-14T00:00:00Z"),
            ("2004-02-14 07:15:00", "2004-02-14T07:15:00Z"),
            ("2021-10-22 19:39:32.016087", "2021-10-22T19:39:32.016087Z"),
            ("2004-02-14T07:15", "2004-02-14T07:15:00Z"),
            ("2004-02-14 7:15", "2004-02-14T07:15:00Z"),
            ("2004-02-14T07:15:00Z", "2004-02-14T07:15:00Z"),
            (
                "2004-02-14T07:15:00.1234567891Z",
                "2004-02-14T07:15:00.123456789Z",
            ),
            ("2004-02-14 07:15:00+00:00", "2004-02-14T07:15:00Z"),
            (
                "2004-02-14 07:15:00.500-05:30",
                "2004-02-14T07:15:00.5-05:30",
            ),
            ("2004-02-29", "2004-02-29T00:00:00Z"),
            ("2003-02-29", "0001-01-01T00:00:00Z"),
            ("fiona", "0001-01-01T00:00:00Z"),
            ("", "0001-01-01T00:00:00Z"),
            ("2004-02-14 24:00", "0001-01-01T00:00:00Z"),
            ("2004-02-14 07:15:00 x", "0001-01-01T00:00:00Z"),
            ("2004-02-14 07:15+01:00", "0001-01-01T00:00:00Z"),
            ("9999-12-31 23:59:59", "9999-12-31T23:59:59Z"),
            ("2004-2-14", "0001-01-01T00:00:00Z"),
            ("20\u{e4}4-02-14", "0001-01-01T00:00:00Z"),
        ] {
            assert_eq!(
                rendered(|out| text(out, from)),
                format!("\"{to}\""),
                "{from}"
            );
        }
    }

    #[test]
    fn integers_are_seconds_or_milliseconds() {
        for (number, to) in [
            (0, "\"1970-01-01T00:00:00Z\""),
            (1_092_941_466, "\"2004-08-19T18:51:06Z\""),
            (-1, "\"1969-12-31T23:59:59Z\""),
            (1_092_941_466_123, "\"2004-08-19T18:51:06.123Z\""),
            (951_782_400, "\"2000-02-29T00:00:00Z\""),
            (253_402_300_799, "\"9999-12-31T23:59:59Z\""),
            (253_402_300_800, "253402300800"),
            (i64::MAX, "9223372036854775807"),
            (i64::MIN, "-9223372036854775808"),
        ] {
            assert_eq!(rendered(|out| integer(out, number)), to);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_string_or_integer_can_be_rendered(from in ".*", number in proptest::num::i64::ANY) {
            proptest::prop_assert!(rendered(|out| text(out, &from)).ends_with('"'));
            proptest::prop_assert!(!rendered(|out| integer(out, number)).is_empty());
        }
    }
}
